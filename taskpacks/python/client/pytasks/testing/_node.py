"""Takes the place of the cluster: checks the options of calls, runs their attempts, and decides about timeouts and
retries.

This follows httpapi/internal/admit and node/executor. A test in node/test/services compares the answers."""

from __future__ import annotations

import contextlib
import contextvars
import os
import re
import threading
import time
import types
from typing import Any, Callable, Iterable, Iterator, NoReturn

from .._api.cluster import Cluster
from .._base import runtime
from .._base.errors import REASONS
from .._base.json_text import loads
from .._base.option_table import FIELDS, LENGTHS, PATTERNS, RANGES
from .._calls.future import FINAL, TaskFuture
from .._calls.submission import Submission, write_object
from .._program import hooks
from .._transport.nodes import Nodes
from .._transport.tracing import TRACEPARENT
from .._values.failures import ClusterError, InvalidCall
from .._values.plain import dump
from ._records import API, RecordedCall, refuse
from ._tasks import RELEASE, EagerPack, Tasks, faults_of, is_exact_by_default
from ._worker import Attempt, Loops, outside_of_loop, running, unnoticed

DEFAULT_ATTEMPTS = 3  # of a retry policy that names no number
ASKED_ATTEMPTS = 10  # of a task without a policy that raises Retry
TIMEOUT_CLASSES = ["TimeoutError", "OSError", "TaskStopped", "Exception", "BaseException"]


def is_text(pattern: str) -> Callable[[Any], object]:
    return lambda value: isinstance(value, str) and re.fullmatch(pattern, value, re.DOTALL)


def is_list(is_item: Callable[[Any], object], most: int) -> Callable[[Any], object]:
    return lambda value: isinstance(value, list) and len(value) <= most and all(map(is_item, value))


is_id = is_text(r"(?!\.\.?\Z)" + PATTERNS["id"])
is_label = is_text(r"[A-Za-z0-9._/-]{1,63}")

FORMS = {  # the client has checked the form of durations, times and sizes
    "retry.on": (
        is_list(is_text(r"[^\W\d][\w.]{0,199}"), LENGTHS["retry.on"]),
        'a list of at most %d exceptions, such as "ConnectionError", or of ' % LENGTHS["retry.on"] + ", ".join(REASONS),
    ),
    "id": (is_id, "1 to 128 characters of A-Z a-z 0-9 . _ : -, and not . or .."),
    "tags": (
        is_list(is_text(".{1,%d}" % LENGTHS["tags[]"]), LENGTHS["tags"]),
        "a list of at most %d strings of 1 to %d characters" % (LENGTHS["tags"], LENGTHS["tags[]"]),
    ),
    "where": (
        lambda value: isinstance(value, dict) and is_list(is_label, 2 * LENGTHS["where"])([*value, *value.values()]),
        'an object of at most %d node labels, such as {"zone": "eu"}: keys and values have 1 to 63 characters of'
        " A-Z a-z 0-9 . _ / -" % LENGTHS["where"],
    ),
    "limit": (
        lambda value: "key" in value,
        'an object with a key, such as {"key": "customer-42", "running": 3}: tasks with the same key share the limit',
    ),
    "limit.key": (
        is_text(r"[^\x00-\x1f\x7f-\x9f]{1,%d}" % LENGTHS["limit.key"]),
        "a string of 1 to %d characters" % LENGTHS["limit.key"],
    ),
    "limit.rate": (is_text(r"\d+/.+"), 'a number of tasks and a period, such as "10/m" or "5/30s"'),
    "after": (is_list(is_id, LENGTHS["after"]), "a list of at most %d ids of tasks" % LENGTHS["after"]),
    "traceparent": (
        is_text(TRACEPARENT.pattern),
        '"00-", 32 hex digits, "-", 16 hex digits, "-" and 2 hex digits, in lower case, and with ids that are not zero',
    ),
}


def option_faults(options: dict[str, Any], spec: dict[str, Any]) -> list[dict[str, str]]:
    """Returns what is wrong with the options of a call, as the API lists it."""
    return [
        {"param": name, "code": "option", "message": "the option %s must be %s." % (name, want)}
        for name, want in broken_rules(options, spec)
    ]


def describe_range(name: str, kind: str, least: float, most: float) -> str:
    if kind == "duration":
        forms = '(1.5) or with a unit ("1.5s")' if name == "timeout" else '(300) or with a unit ("5m")'
        return "a time from %s to %dh, in seconds %s" % (duration_text(least), most // 3600, forms)
    return "%s from %s to %s" % ("a whole number" if kind == "int" else "a number", least, most)


def broken_rules(options: dict[str, Any], spec: dict[str, Any]) -> Iterator[tuple[str, str]]:
    values = dict(options)
    for option, fields in FIELDS.items():
        for field, value in options.get(option, {}).items():
            values["%s.%s" % (option, field)] = value
            if field not in fields:
                known = "%s and %s" % (", ".join(fields[:-1]), fields[-1])
                yield "%s.%s" % (option, field), "left out: %s has %s" % (option, known)
    for name, (kind, least, most) in RANGES.items():
        types = (int,) if kind == "int" else (int, float)
        if name in values and not (type(values[name]) in types and least <= values[name] <= most):
            yield name, describe_range(name, kind, least, most)
    for name, (is_valid, want) in FORMS.items():
        if name in values and not is_valid(values[name]):
            yield name, want
    if "id" in options and options["id"] in options.get("after", ()):
        yield "after", "a list without the task's own id, or the task never starts"
    for name in "expires", "deadline":
        end = options.get(name, spec.get(name, 0) / 1e9)
        if not isinstance(end, str) and 0 < end <= options.get("delay", 0):
            yield name, "later than delay and eta, or the task never starts"


class Policy:
    """The timeout and the retries of a call."""

    def __init__(self, options: dict[str, Any], spec: dict[str, Any]) -> None:
        retry = options.get("retry")
        self.timeout: float = options.get("timeout") or spec.get("timeout", 0) / 1e9  # in seconds; 0 means none
        self.on: list[str] | None = (retry or {}).get("on", spec.get("retry_on"))
        self.attempts: int | None = spec.get("max_attempts") or (None if self.on is None else 1)  # None: no policy
        if retry is not None:
            usual = 1 if self.on == [] else spec.get("max_attempts") or DEFAULT_ATTEMPTS
            self.attempts = retry.get("max_attempts", usual)

    def timeout_error(self) -> dict[str, Any]:
        message = "the attempt took longer than its timeout of " + duration_text(self.timeout)
        return {"type": "Timeout", "message": message, "classes": TIMEOUT_CLASSES}

    def tries_again(self, attempt: int, reason: str, error: dict[str, Any]) -> bool:
        """Reports whether another attempt follows a failure. If the task has asked for one in vain, it says so in the
        error."""
        is_wanted = bool(error.get("retry"))
        is_allowed = is_wanted or self.on is None or {reason, error["type"], *error.get("classes", ())} & set(self.on)
        if error.get("permanent") or not is_allowed:
            return False
        if attempt < (self.attempts or (ASKED_ATTEMPTS if is_wanted else 1)):
            return True
        if is_wanted:
            why = "no attempts are left (max_attempts is %d)" % attempt
            error["message"] = ": ".join(filter(None, [error["message"], why]))
        return False


def duration_text(seconds: float) -> str:
    """Writes a duration as Go does."""
    if seconds < 1:
        return "%gms" % round(seconds * 1000)
    hours, minutes = divmod(int(seconds // 60), 60)
    return ("%dh" % hours if hours else "") + ("%dm" % minutes if hours or minutes else "") + "%gs" % (seconds % 60)


MAX_NESTING = 16  # a task that runs inside so many others leaves its calls to them, because Python's stack is short
MAX_GENERATIONS = 1000  # of tasks that submit each other

active: list[Node] = []  # the eager modes that have started, the innermost last


class Node:
    """The state of one eager mode. The client finds it in Nodes.eager."""

    def __init__(self, runs: bool, hooks: bool) -> None:
        self.runs, self.hooks = runs, hooks
        self.tasks, self.api, self.loops = Tasks(), API(self), Loops()
        self.cluster = EagerCluster(self)
        self.lock = threading.RLock()  # guards records, pending and the status of each record
        self.records: dict[str, RecordedCall] = {}  # by id
        self.pending: dict[str, RecordedCall] = {}  # those that have not started, oldest first
        self.attempts: list[Attempt] = []  # that are running, the innermost last
        self.refused: list[TaskFuture] = []  # the calls of the test itself that were not accepted
        self.context = contextvars.Context()  # as in a worker, tasks do not see the context variables of their caller
        self.has_started_worker = False
        self.locate, self.is_exact = self.tasks.locate, is_exact_by_default

    def start(self) -> None:
        if self in active:
            raise RuntimeError("this eager mode has already started")
        if not active:
            runtime.runtime = Runtime(runtime.runtime)
        active.append(self)
        Nodes.eager = self

    def stop(self, complain: bool) -> None:
        if self not in active:
            return
        try:
            if self.has_started_worker:
                self.has_started_worker = False
                self.context.run(hooks.stop_hooks)
            self.loops.close()
        finally:
            active.remove(self)
            Nodes.eager = active[-1] if active else None
            if not active:
                runtime.runtime = getattr(runtime.runtime, "outer")
        message = unnoticed(self.refused)
        if message and complain:
            raise ClusterError(message)

    def refuse(self, method: str, path: str) -> NoReturn:
        refuse(method, path)

    def current(self) -> Attempt | None:
        """A thread that a task has started has an empty context, but belongs to the task."""
        attempts = self.attempts[-1:]
        return running.get() or (attempts[0] if attempts else None)

    # ---- Accepting calls ----

    def submit(self, request: Submission, look_again: Any) -> TaskFuture:
        future, caller = Future(self.cluster._queue, request, look_again=look_again), self.current()
        for refused in [one for one in request.inputs if not one.is_queued()][:1]:
            future.fail(refused.exception())
            (caller.refused if caller else self.refused).append(future)
            return future
        while True:
            try:
                record = self.accept(future.request, caller.record if caller else None)
                break
            except ClusterError as err:
                if not future.refuse(err.with_traceback(None)):
                    (caller.refused if caller else self.refused).append(future)
                    return future
        future.queued(record.id)
        self.watch([future])
        if self.runs and len(self.attempts) < MAX_NESTING:
            self.run_ready(None if caller is None else record)
        return future

    def accept(self, request: Submission, parent: RecordedCall | None) -> RecordedCall:
        options = loads(request.as_json())
        type, args = options.pop("type"), options.pop("args")
        release = options.pop("release") if str(options.get("release")).startswith((RELEASE, "script+")) else ""
        code = self.tasks.find(type, release)
        faults = [] if request.inputs else faults_of(code.params, args)
        faults = faults or option_faults(options, code.spec)
        if faults:
            raise InvalidCall(faults[0]["message"], "invalid_task", 422, faults)
        record = RecordedCall(self.api, options.get("id") or os.urandom(16).hex(), type, dump(args), options, code)
        if request.inputs:
            record._args, options["inputs"] = write_object(request.args), [future.id for future in request.inputs]
        record._trace = options.get("traceparent") or (parent._trace if parent else "")
        if parent is not None:
            record.parent, record._generation = parent.id, parent._generation + 1
        if record._generation > MAX_GENERATIONS:
            raise ClusterError(
                "Tasks have submitted each other %d times in a row, and pytasks.testing does not wait for delays."
                " Replace %s with define, or end the chain." % (MAX_GENERATIONS, type), "eager", 400,
            )
        with self.lock:
            known = self.records.setdefault(record.id, record)
            if known is record:
                self.pending[record.id] = record
            elif (known.type, known._args) != (type, record._args):
                raise ClusterError("another task has this id; choose another one, or leave it out", "id_taken", 409)
        return known

    def watch(self, futures: Iterable[TaskFuture]) -> None:
        for future in futures:
            with self.lock:
                record = self.records[future.id]
                if record.status not in FINAL:
                    record._futures.append(future)
                    continue
            future.finish(self.api.decode(record._as_json()))

    def future_of(self, record: RecordedCall) -> TaskFuture:
        future = Future(self.cluster._queue, id=record.id)
        self.watch([future])
        return future

    # ---- Running them ----

    def awaited(self, record: RecordedCall) -> list[str]:
        """Returns the ids in the options inputs and after whose tasks have not finished."""
        ids = [*record.options.get("inputs", ()), *record.options.get("after", ())]
        return [id for id in ids if getattr(self.records.get(id), "status", "") not in FINAL]

    def run_ready(self, only: RecordedCall | None = None) -> None:
        """Runs the calls that wait for nothing, also those that become ready meanwhile."""
        if self not in active and self.pending:
            raise ClusterError("The eager mode has ended, so the calls that it has held back do not run.", "eager", 400)
        while True:
            with self.lock:
                ready = (one for one in self.pending.values() if only in (None, one) and not self.awaited(one))
                record = next(ready, None)
                if record is None:
                    return
                del self.pending[record.id]
                record.status = "STARTED"
            try:
                outside_of_loop(lambda: self.run(record))
            except BaseException:  # Ctrl-C, pytest.fail, or a start hook
                self.finish(record, "REVOKED", "cancelled")
                raise

    def fill_inputs(self, record: Any) -> None:
        """Puts the results of a call's inputs into its arguments, or ends the call."""
        inputs = [self.records[id] for id in record.options["inputs"]]
        for one in inputs:
            if one.status != "SUCCESS":
                return self.finish(record, one.status, "input_failed", error=one._error)
        record._args = re.sub(r'\{"\$from":(\d+)\}', lambda found: inputs[int(found[1])]._result, record._args)
        for fault in faults_of(record._code.params, loads(record._args))[:1]:
            self.finish(record, "FAILURE", "input", error={"type": "InputError", "message": fault["message"]})

    def run(self, record: Any) -> None:
        if "inputs" in record.options:
            self.fill_inputs(record)
        if self.hooks and hooks.started is None:
            self.context.run(hooks.worker_started)
            self.has_started_worker = True
        policy = Policy(record.options, record._code.spec)
        while record.status == "STARTED":  # the code may cancel its task
            record.attempts += 1
            attempt, began = Attempt(record, self.api.files, self.loops, self.hooks), time.monotonic()
            self.attempts.append(attempt)
            try:
                result, error = self.context.copy().run(attempt.run)
            finally:
                self.attempts.remove(attempt)
            reason = "error"
            if 0 < policy.timeout < time.monotonic() - began:
                reason, error = "timeout", policy.timeout_error()
            if error is None:
                self.finish(record, "SUCCESS", result=result)
            elif not policy.tries_again(record.attempts, reason, error):
                shown = {key: error[key] for key in ("type", "message", "traceback", "exception") if error.get(key)}
                self.finish(record, "FAILURE", reason, error=shown)

    def finish(
        self, record: RecordedCall, status: str, reason: str = "", result: str = "null", error: Any = None
    ) -> None:
        with self.lock:
            if record.status in FINAL:
                return
            self.pending.pop(record.id, None)
            record.status, record._reason, record._result, record._error = status, reason, result, error
            record._progress = None
            futures, record._futures = record._futures, []
        handler = record.options.get("on_abort", record._code.on_abort)
        if reason in ("timeout", "cancelled") and handler not in (None, "none"):
            type = handler if isinstance(handler, str) else self.locate(handler)[0]
            self.accept(Submission.of({"type": type, "args": loads(record._args), "on_abort": "none"}), record)
        self.watch(futures)


class Future(TaskFuture):
    """A future that raises an error where that of a cluster would wait forever."""

    def _waiting(self) -> Any:
        node = self.queue.nodes.node
        if not self.done():
            node.run_ready()
        if not self.done() and self.id in node.pending:
            raise ClusterError(
                "The task waits for %s, which has not finished, and nothing else can run."
                % node.awaited(node.records[self.id])[0], "eager", 400,
            )
        return contextlib.nullcontext()


class EagerCluster(Cluster):
    """What every Cluster stands for in eager mode."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node
        self._own_queue = types.SimpleNamespace(
            nodes=node.api, watcher=types.SimpleNamespace(add=node.watch, held={}, open=lambda: None),
            submitter=types.SimpleNamespace(add=lambda future: refuse("POST", "/tasks/batch"), hurry=lambda: None),
        )

    @property
    def _queue(self) -> Any:
        return self._own_queue

    def _chosen(self) -> Cluster:
        return self  # a map stays with it, also after the end

    def _submit(self, request: Submission, look_again: Any = None, queue: Any = None, hold: Any = None) -> TaskFuture:
        return self._node.submit(request, look_again)

    def _pack(self, name: str, outdated: object = None, max_age: object = None) -> EagerPack:
        return EagerPack(self._node.tasks, name)


class Runtime(runtime.Runtime):
    """What the package knows of this process in eager mode."""

    process = types.SimpleNamespace(messages=lambda task, continues: [])  # a worker has notes about files

    def __init__(self, outer: Any) -> None:
        self.outer = outer

    def add_task(self, task: Any) -> None:
        self.outer.add_task(task)

    def current(self) -> runtime.Call | None:
        attempt = active[-1].current() if active else None
        return attempt.call if attempt else None

    def checkpoints(self, call: runtime.Call) -> runtime.Checkpoints:
        for attempt in [attempt for node in active for attempt in node.attempts]:
            if attempt.call is call:
                return attempt.checkpoints
        return super().checkpoints(call)

    def progress(self, fraction: float, text: str, data: Any = None) -> None:
        attempt = active[-1].current() if active else None
        if attempt:
            attempt.record._progress = {"fraction": min(1, max(0, fraction)), "text": text, "data": data}

    def waiting(self) -> Any:
        for node in active[-1:]:
            node.run_ready()
        return contextlib.nullcontext()
