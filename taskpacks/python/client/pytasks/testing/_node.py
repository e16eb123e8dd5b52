"""Takes the place of the cluster: accepts calls, and runs their attempts."""

from __future__ import annotations

import contextlib
import contextvars
import os
import threading
import time
import types
from typing import Any, Iterable, NoReturn

from .._api.cluster import Cluster
from .._base import runtime
from .._base.json_text import loads
from .._calls.future import FINAL, TaskFuture
from .._calls.submission import Submission
from .._program import hooks
from .._transport.nodes import Nodes
from .._values.failures import ClusterError, InvalidCall
from .._values.plain import dump
from ._policy import Policy, option_faults
from ._records import API, RecordedCall, refuse
from ._tasks import RELEASE, EagerPack, Tasks, is_exact_by_default
from ._types import faults_of
from ._worker import Attempt, Loops, outside_of_loop, running, unnoticed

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
        faults = faults_of(code.params, args) or option_faults(options, code.spec)
        if faults:
            raise InvalidCall(faults[0]["message"], "invalid_task", 422, faults)
        record = RecordedCall(self.api, options.get("id") or os.urandom(16).hex(), type, dump(args), options, code)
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
        """Returns the ids in the option after whose tasks have not finished."""
        ids = record.options.get("after", ())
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

    def run(self, record: Any) -> None:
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
            nodes=node.api, watcher=types.SimpleNamespace(add=node.watch, held={}),
            submitter=types.SimpleNamespace(add=lambda future: refuse("POST", "/tasks/batch")),
        )

    @property
    def _queue(self) -> Any:
        return self._own_queue

    def _chosen(self) -> Cluster:
        return self  # a map stays with it, also after the end

    def _submit(self, request: Submission, look_again: Any = None, queue: Any = None) -> TaskFuture:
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
