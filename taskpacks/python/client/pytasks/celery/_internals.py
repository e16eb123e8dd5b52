# mypy: disable-error-code="import"
"""Everything for which Celery and kombu have no public interface. Check this file when they have a new release.

The functions for workers import what they need, because programs that only send tasks do not need it."""

import contextlib
import functools
from typing import Any, Callable, ContextManager, Dict, Iterable, Iterator, Optional, Tuple

import celery
from celery import _state
from celery.app import backends
from celery.utils import functional
from kombu import transport

STANDARD_META = ("status", "result", "traceback", "children", "date_done")


def register(schemes: Iterable[str], transport_class: str, backend_class: str) -> None:
    for scheme in schemes:
        transport.TRANSPORT_ALIASES[scheme] = transport_class
        backends.BACKEND_ALIASES[scheme] = backend_class


def declare_once(producer: Any) -> None:
    """Keeps a producer from copying the queue for each message, only to find that it is declared."""
    if "maybe_declare" in vars(producer):
        return
    declare = producer.maybe_declare
    declared: Dict[str, Tuple[Any, Any]] = {}  # the entity and the channel, by name

    def maybe_declare(entity: Any, *args: Any, **options: Any) -> None:
        known, channel = declared.get(getattr(entity, "name", ""), (None, None))
        if known is not entity or channel is not producer.channel:
            declare(entity, *args, **options)
            declared[getattr(entity, "name", "")] = entity, producer.channel

    producer.maybe_declare = maybe_declare


def cached_meta(result: Any) -> Optional[Dict[str, Any]]:
    meta: Optional[Dict[str, Any]] = result._cache
    return meta


def set_meta(result: Any, meta: Dict[str, Any]) -> Any:
    """Completes an AsyncResult, which calls the functions that it has got with then."""
    return result._maybe_set_cache(meta)


def extended_fields(backend: Any, request: Any) -> Dict[str, Any]:
    meta = backend._get_result_meta(None, "PENDING", None, request)
    return {name: value for name, value in meta.items() if name not in STANDARD_META}


def is_lazy(members: Any) -> bool:
    """Reports whether the results of a header come from a generator. Then they need not have the ids with which the
    tasks are sent, and reading them early loses tasks in some versions of Celery."""
    return isinstance(members, functional._regen)


@functools.lru_cache(maxsize=None)
def after_groups(notify: Callable[[Optional[str], Any], None]) -> None:
    """Calls notify with the id and the result of each group that has been sent."""
    apply_async = celery.group.apply_async

    @functools.wraps(apply_async)
    def apply_and_notify(group: Any, *args: Any, **options: Any) -> Any:
        result = apply_async(group, *args, **options)
        notify(options.get("task_id"), result)
        return result

    celery.group.apply_async = apply_and_notify


def has_beat_hooks() -> bool:
    """Reports whether other code has replaced the methods with which beat sends, or may do so when a process starts.
    Sentry's manual connects one function to beat_init and to the start of workers."""
    from celery import beat, signals

    methods = beat.Scheduler.apply_entry, beat.Scheduler.apply_async
    return any(getattr(method, "__globals__", None) is not vars(beat) for method in methods) or any(
        not str(getattr(receiver, "__module__", "")).startswith("pytasks.")
        for receiver in signals.beat_init._live_receivers(None)
    )


def fail_chord(backend: Any, body: Any, error: Exception) -> None:
    """Fails the body of a chord, and calls its errbacks. Newer versions of Celery first revoke a body that is a group.
    It was never sent, so all that would do here is to hide the error from those that wait."""
    if isinstance(body, celery.group):
        result = body.freeze()
        result.revoke, body.freeze = lambda: None, lambda: result
    backend.chord_error_from_stack(body, error)


@contextlib.contextmanager
def as_current_task(app: Any, request: Dict[str, Any]) -> Iterator[None]:
    """Makes a request the parent of the tasks that the block sends."""
    task = app.tasks["celery.accumulate"]
    task.push_request(request, called_directly=False)
    _state._task_stack.push(task)
    try:
        yield
    finally:
        _state._task_stack.pop()
        task.pop_request()


def prepare_worker(app: Any, hostname: str) -> None:
    """Does what a process of Celery's pool does."""
    from celery.app import trace

    trace.setup_worker_optimizations(app, hostname)
    # Each thread gets its own backend. To find its class, Celery reads the entry points of all installed packages.
    extensions = backends.load_extension_class_names
    backends.load_extension_class_names = functools.lru_cache(maxsize=None)(lambda name: list(extensions(name)))
    backends.by_name(loader=app.loader)


def around_replace(block: Callable[[], ContextManager[None]]) -> None:
    """Runs Task.replace in a block. Its messages do not show that they replace a task."""
    replace = celery.Task.replace

    @functools.wraps(replace)
    def replace_in_block(task: Any, sig: Any) -> Any:
        with contextlib.nullcontext() if task.request.is_eager else block():
            return replace(task, sig)

    celery.Task.replace = replace_in_block


def new_request(task: Any, message: Any, hostname: str, on_reject: Callable[[bool], None]) -> Any:
    """Returns an instance of the task's Request class. on_reject gets whether the message goes back to the queue."""
    from celery.utils.imports import symbol_by_name

    return symbol_by_name(task.Request)(
        message, app=task.app, task=task, hostname=hostname, body=message.payload, headers=message.headers,
        decoded=True, on_reject=lambda logger, errors, requeue: on_reject(requeue),
    )


def trace(request: Any) -> Tuple[Optional[str], Any, Tuple[int, Any, Any]]:
    """Runs a task with its signals, hooks and links. Returns its state and its value or exception, and the argument of
    Request.on_success."""
    from celery.app import trace

    args, kwargs, embed = request.body
    fields = {**request.request_dict, "is_eager": False, **(embed or {})}
    app = request.app
    value, info, runtime, text = trace.trace_task(
        request.task, request.id, args, kwargs, fields, app=app, loader=app.loader, hostname=request.hostname
    )
    if info and type(value.exception).__name__ == "ExceptionWithTraceback":
        value.exception = value.exception.exc  # in Celery's pool, pickling unwraps it
    return (info.state, info.retval, (1, value, runtime)) if info else (None, value, (0, text, runtime))


def announce_revoked(request: Any, reason: str) -> None:
    import signal

    is_terminated = reason == "terminated"
    request._announce_revoked(reason, is_terminated, signal.SIGTERM if is_terminated else None, reason == "expired")


def announce_failure(request: Any, error: Exception, is_requeued: Callable[[], bool]) -> None:
    """Tells a Request that its process was lost or killed, and that the task will not run again."""
    backend = request.task.backend
    if isinstance(error, celery.exceptions.TimeLimitExceeded):
        request.on_timeout(False, error.args[0])
        request._context.errbacks = None  # on_failure would call them a second time
    request.on_failure(exception_info(error))
    if is_requeued():  # the Request has left the failure to an attempt that the cluster does not make
        backend.mark_as_failure(request.id, error, request=request._context, store_result=request.store_errors)


def exception_info(error: BaseException) -> Any:
    """Returns what Request.on_failure takes."""
    from billiard.einfo import ExceptionInfo

    try:
        raise error
    except BaseException:
        return ExceptionInfo()
