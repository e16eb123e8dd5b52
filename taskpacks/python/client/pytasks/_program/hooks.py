"""What runs when a worker starts and around each call: the hooks of a program, and ours for the libraries that it has
imported. Every worker loads this file when it starts, so it imports little."""

from __future__ import annotations

import sys

from .._base.errors import TaskStopped

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any, Callable, Generator, Iterator, TypeVar

    from .._base.runtime import Call

    Running = Generator[Any, None, None]  # a hook that has reached its yield
    StartHook = TypeVar("StartHook", bound=Callable[[], object])
    TaskHook = TypeVar("TaskHook", bound=Callable[[Call], Iterator[object]])

start_hooks: list[Any] = []
task_hooks: list[Any] = []
started: list[Running] | None = None  # the start hooks that continue when the worker stops; None before it has started


class HookError(Exception):
    """A hook does not follow the rules, or has kept a worker from starting."""

    __module__ = "pytasks"


def on_worker_start(hook: StartHook) -> StartHook:
    """Makes a function run once in each process that runs tasks, after the import and before the first task. It does
    not run when the pack is installed, or in programs that call tasks.

    If the function yields, the rest of it runs when the process ends in an orderly way.
    """
    check(hook, "on_worker_start", 0, "no arguments")
    register(start_hooks, hook)
    if started is not None:  # a task has imported its module
        start(hook, started)
    return hook


def around_task(hook: TaskHook) -> TaskHook:
    """Makes a generator function run around each attempt of every task of its pack. It gets the Call, and the task
    runs at its yield. If the task raises an exception, so does the yield.

        @around_task
        def session(call):
            try:
                yield
            finally:
                Session.remove()

    The hook that is defined first is the outermost. A hook can replace the exception of a task, but catching it does
    not make the task succeed.
    """
    import inspect

    check(hook, "around_task", 1, "one argument, the call")
    if not inspect.isgeneratorfunction(inspect.unwrap(hook)):
        raise TypeError("@around_task: %s needs a yield, where the task runs" % name_of(hook))
    register(task_hooks, hook)
    return hook


def check(hook: Any, decorator: str, count: int, arguments: str) -> None:
    import inspect

    from .._base.signature import signature

    if not callable(hook):
        raise TypeError("@%s is for functions, not for %r" % (decorator, hook))
    if any(is_async(inspect.unwrap(hook)) for is_async in (inspect.iscoroutinefunction, inspect.isasyncgenfunction)):
        raise TypeError("@%s: %s must be a def, not an async def, also for async tasks" % (decorator, name_of(hook)))
    try:
        signature(hook, follow_wrapped=False).bind(*[None] * count)
    except TypeError:
        raise TypeError("@%s: %s must take %s" % (decorator, name_of(hook), arguments)) from None
    except ValueError:
        pass  # a function in C may have no signature


def register(hooks: list[Any], hook: Any) -> None:
    """Adds a hook. If its module is reloaded, or its cell runs again, it replaces its earlier version."""
    for index, other in enumerate(hooks):
        if other == hook or is_new_version(hook, other):
            hooks[index] = hook
            return
    hooks.append(hook)


def is_new_version(hook: Any, other: Any) -> bool:
    name = getattr(hook, "__qualname__", "")
    if not name.isidentifier() or name == "_" or name != getattr(other, "__qualname__", ""):
        return False  # lambdas, closures and methods share their names
    return bool(hook.__module__ == other.__module__)


def name_of(hook: Any) -> str:
    return str(getattr(hook, "__name__", None) or repr(hook))


def defined_in(scope: dict[str, Any], hooks: list[Any]) -> list[Any]:
    """Returns the hooks that have a name in a module or notebook."""
    return [hook for hook in hooks if scope.get(name_of(hook)) is hook]


# ---- What the worker calls ----


def worker_started() -> None:
    """Runs the start hooks. It raises a HookError if one fails."""
    global started
    running: list[Running] = []
    for hook in start_hooks:  # a hook may import a module with more of them
        start(hook, running)
    started = running


def start(hook: Any, running: list[Running]) -> None:
    try:
        result = hook()
        if hasattr(result, "gi_frame") and next(result, result) is not result:
            running.append(result)
    except (Exception, SystemExit) as err:
        stop(running if running is not started else [])
        raise HookError("the start hook %s has failed: %s: %s" % (name_of(hook), type(err).__name__, err)) from err


def worker_stopping() -> None:
    """Runs the rest of the start hooks, and sends what the libraries have collected."""
    stop_hooks()
    if "sentry_sdk" in sys.modules:
        from .._transport.sentry import flush

        flush()


def stop_hooks() -> None:
    global started
    running, started = started or [], None
    stop(running)


def stop(running: list[Running]) -> None:
    while running:
        try:
            resume(running.pop(), None)
        except Exception:  # there is no task that could fail, and the other hooks must run
            sys.excepthook(*sys.exc_info())


class around:
    """A context manager for a call, to be entered in its own thread or asyncio task.

    is_adapter says that the call belongs to a library such as Celery, for which Sentry and OpenTelemetry have their
    own integrations. is_eager says that it runs in the thread of a unit test, whose connections must stay open."""

    __slots__ = ("call", "is_adapter", "is_eager", "running", "may_release")

    def __init__(self, call: Call, is_adapter: bool = False, is_eager: bool = False) -> None:
        self.call, self.is_adapter, self.is_eager = call, is_adapter, is_eager
        self.running: list[Running] = []
        # An Executor leaves connections alone, as a local pool does: its initializer may have prepared them.
        self.may_release = not is_eager and not (is_adapter and call.type.split(".")[1:2] == ["call"])

    def hooks(self) -> list[Any]:
        """Returns the hooks of the call, the outermost first."""
        hooks: list[Any] = []
        if self.is_eager:
            return task_hooks[:]
        if "opentelemetry.trace" in sys.modules:
            from .._transport.tracing import in_context, in_span

            hooks.append(in_context if self.is_adapter else in_span)
        if "sentry_sdk" in sys.modules and not self.is_adapter:
            from .._transport.sentry import in_scope

            hooks.append(in_scope)
        if self.may_release and "django.db" in sys.modules:
            from .django_connections import fresh_connections

            self.may_release = False  # the hook does it
            hooks.append(fresh_connections)
        return hooks + task_hooks

    def __enter__(self) -> None:
        try:
            for hook in self.hooks():
                generator = hook(self.call)
                if hasattr(generator, "gen"):  # the hook also has @contextlib.contextmanager
                    generator = generator.gen
                if next(generator, generator) is generator:
                    raise HookError("the hook %s has returned before its yield" % name_of(hook))
                self.running.append(generator)
        except BaseException as err:
            self.__exit__(type(err), err, err.__traceback__)
            raise

    def __exit__(self, kind: object, raised: BaseException | None, traceback: TracebackType | None) -> None:
        err = raised
        while self.running:
            try:
                resume(self.running.pop(), err)
            except BaseException as other:
                if isinstance(err, TaskStopped) and isinstance(other, Exception):
                    sys.excepthook(*sys.exc_info())  # the task must still end as a stopped one
                else:
                    err = other
        if self.may_release and "django.db" in sys.modules:  # the call has imported it
            from .django_connections import release

            release()
        if err is not raised and err is not None:
            try:
                raise err
            finally:
                del err  # a cycle through the traceback would keep the call's values in memory


def around_coroutine(coroutine: Any) -> Any:
    """Returns the coroutine that a worker awaits for an async task."""
    if "django.db" not in sys.modules:
        return coroutine
    from .django_connections import in_own_thread

    return in_own_thread(coroutine)


def resume(generator: Running, err: BaseException | None) -> None:
    """Runs the rest of a hook. It raises only exceptions that are not err."""
    traceback = err.__traceback__ if err is not None else None
    try:
        next(generator) if err is None else generator.throw(err)
    except StopIteration:
        return
    except BaseException as other:
        if other is err or isinstance(err, StopIteration) and other.__cause__ is err:  # see PEP 479
            return
        raise
    finally:
        if err is not None:
            err.__traceback__ = traceback  # without the frames of the hook
    generator.close()
    raise HookError("the hook %s has more than one yield" % name_of(generator))


on_worker_start.__module__ = around_task.__module__ = "pytasks"
