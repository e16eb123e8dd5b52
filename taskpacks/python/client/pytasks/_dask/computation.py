"""Sends a whole Dask graph to the cluster, and follows its tasks."""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import os
import threading
from typing import Any, Deque, Dict, List, Tuple
from urllib.parse import quote

from .. import stored
from .._base import interruptible, runtime
from .._calls import cancel
from .._calls.future import TaskFuture
from .._calls.inputs import LEVEL
from .._calls.submission import Submission
from .._executor import display
from .._executor.dispatch import format_of
from .._executor.envelope import Answer, Request, configured_loggers, seal
from .._executor.jobs import Call
from .._executor.live import Printer, is_output_seen
from .._executor.pickling import Input, is_atom
from .._executor.session import RunChoice, Session
from .._executor.store import Unchanged, Upload
from .._runs.calls import oldest
from .._transport.features import UPGRADE, has_nodes_below
from .._values.failures import ClusterError
from .graph import HAS_NODES, Chain, Graph, utils
from .steps import run_steps

FIRST_BATCH, MAX_BATCH = 250, 4000  # tasks; the cluster works on the first ones while the next are written

encode = json.JSONEncoder(separators=(",", ":"), default=Upload.reference).encode


class Callbacks:
    """Serves Dask's callbacks, such as ProgressBar. For them, a task runs as soon as its inputs have finished."""

    def __init__(self, graph: Graph, active: Any) -> None:
        self.tasks, self.active = graph.tasks, list(active)
        if any(type(getattr(callback[0], "__self__", None)).__module__ == "dask.cache" for callback in self.active):
            raise ValueError("Dask's Cache needs every value, but they stay on the cluster: use persist instead")
        self.state: Dict[str, Any] = {name: set() for name in ("ready", "running", "finished", "released")}
        self.state.update(cache={}, waiting={key for chain in graph.chains for key in chain.keys})

    def call(self, position: int, *args: Any) -> None:
        for callback in self.active:
            if callback[position]:
                callback[position](*args)

    def start(self) -> None:
        self.call(0, self.tasks)
        self.call(1, self.tasks, self.state)

    def begin(self, chain: Chain) -> None:
        for key in chain.keys if self.active else ():
            self.state["running"].add(key)
            self.state["waiting"].remove(key)
            self.call(2, key, self.tasks, self.state)

    def end(self, chain: Chain, value: Any) -> None:
        for key in chain.keys if self.active else ():
            self.state["finished"].add(key)
            self.state["running"].remove(key)
            self.call(3, key, value if key is chain.keys[-1] else None, self.tasks, self.state, 0)

    def finish(self, has_failed: bool) -> None:
        self.call(4, self.tasks, self.state, has_failed)


class Computation:
    """One graph on its way through the cluster. The caller's thread does all the work."""

    def __init__(self, graph: Graph, session: Session, queue: Any, durable: bool, callbacks: Callbacks) -> None:
        self.graph, self.session, self.queue, self.durable, self.callbacks = graph, session, queue, durable, callbacks
        self.remote = [chain for chain in graph.chains if not chain.is_local]
        self.values = dict(graph.literals)  # and the results that the program has, by key
        self.futures: Dict[Chain, Any] = {}
        self.printers: Dict[Chain, Printer] = {}
        self.last: Any = None  # the latest future that the submitter has got
        self.calls: Dict[Chain, Tuple[Call, List[Any]]] = {}  # each with its data["inputs"]
        self.constants: Dict[Any, Dict[str, Any]] = {}  # the envelopes of literals, by key
        self.unchanged, self.named = Unchanged(), {}  # type: (Unchanged, Dict[int, Any])
        self.tag = "dask-" + os.urandom(6).hex()  # one request cancels all tasks with it
        self.runs, self.run = RunChoice(session.runs.name), None  # type: (RunChoice, Any)
        # A chain is handled after all its inputs. So output is in order, and an error precedes its effects.
        self.blockers = {chain: len(chain.inputs) for chain in graph.chains}
        self.unread = {chain: sum(reader.is_local for reader in chain.readers) for chain in graph.chains}
        self.changed = threading.Condition()
        self.due: Deque[Chain] = collections.deque()  # other threads append, with changed
        self.counted = 0  # the calls that the run knows to have ended

    def compute(self) -> Dict[Any, Any]:
        """Returns values by their keys, among them the wanted ones."""
        has_failed = True
        self.callbacks.start()
        try:
            if self.remote:
                self.send()
            for chain in self.graph.chains:
                if not chain.inputs:
                    self.begin(chain)
            while self.blockers:
                if not self.due:
                    with runtime.waiting():  # inside a task, the graph may need its CPUs
                        interruptible.wait_for(self.changed, lambda: bool(self.due))
                self.handle(self.due.popleft())
            has_failed = False
            return self.values
        finally:
            self.close(has_failed)
            self.callbacks.finish(has_failed)

    # ---- Sending ----

    def send(self) -> None:
        session, nodes = self.session, self.queue.nodes
        session.check_open()
        if format_of(nodes) != stored.STABLE and has_nodes_below(nodes, LEVEL):
            raise ClusterError("This cluster cannot run Dask graphs yet. %s." % UPGRADE, "upgrade_needed", 409)
        session.store.format = stored.STABLE
        self.run = self.runs.get(nodes)
        self.run.add(sum(len(chain.keys) for chain in self.remote))
        # All tasks get one release, so that they share workers. It is known only when all have been pickled.
        for chain in self.remote:
            self.calls[chain] = self.pickle(chain)
        code = session.code_for(self.named.values())
        request = Request(code.setup, None, [], (), False, None, configured_loggers(), False, None)
        options: Dict[str, Any] = {**session.dispatcher.options, "release": code.release}
        options["tags"] = [*options.get("tags", ()), self.tag]
        options.update({"run": self.run.name} if self.run.is_remote else {})
        shared = Submission.of({"type": code.pack + ".call.", "args": {"workers": session.workers}, **options})
        is_live = self.run.output is not None and is_output_seen()
        if is_live:
            self.run.tasks[self] = lambda: oldest(list(self.futures.values()))
        start, size, submitter = 0, FIRST_BATCH, self.queue.submitter
        while start < len(self.remote):
            batch = [self.future_for(chain, request, shared, is_live) for chain in self.remote[start:start + size]]
            if self.last is not None:
                submitter.wait_for(self.last)  # so that cancel has to wait for only one batch
            with submitter.lock:  # the first task would travel alone
                for self.last in batch:
                    submitter.add(self.last)
            start, size = start + size, min(2 * size, MAX_BATCH)

    def pickle(self, chain: Chain) -> Tuple[Call, List[Any]]:
        positions = {other.keys[-1]: at for at, other in enumerate(chain.inputs)}
        inputs: List[Any] = [{"$from": at, "path": "/data"} for at in range(len(positions))]

        def value_of(key: Any) -> Any:
            if key not in positions:
                if is_atom(self.values[key]):
                    return self.values[key]
                positions[key] = len(inputs)
                inputs.append(self.constant(key))
            return Input(positions[key])

        pickled = self.dump([run_steps, self.graph.steps(chain, value_of), HAS_NODES], chain.keys[-1])
        preview = display.shorten(str(chain.keys[-1]), display.MAX_PREVIEW)
        return self.session.call(0, None, pickled, preview, self.unchanged), inputs  # type: ignore[arg-type]

    def constant(self, key: Any) -> Dict[str, Any]:
        """Returns a literal in the form of a task's result. So it is pickled once, however many tasks read it."""
        if key not in self.constants:
            store = self.session.store
            parcel = store.parcel(self.dump([self.values[key]], key), shared=self.graph.readers[key] > 1)
            self.constants[key] = seal(Answer([parcel], 0.0, [], {}), store.format, Upload, store.place_once)
        return self.constants[key]

    def dump(self, values: List[Any], key: Any) -> Any:
        try:
            pickled = self.session.dump(values, self.unchanged)
        except Exception as err:
            vars(err).setdefault("__notes__", []).append("while pytasks pickled the Dask key %r" % (key,))
            raise
        self.named.update(zip(map(id, pickled.named), pickled.named))
        return pickled

    def future_for(self, chain: Chain, request: Request, shared: Submission, is_live: bool) -> Any:
        (call, inputs), store = self.calls[chain], self.session.store
        data = seal(request._replace(calls=[call.arguments]), store.format, Upload, store.place_once)
        options = {**shared.options, "calls": str(len(chain.keys))} if self.run.is_remote else dict(shared.options)
        if inputs:
            data["inputs"] = inputs
        if is_live:
            data["live"] = True
        if not chain.is_wanted and not self.durable:
            data["intermediate"], options["readers"] = True, str(len(chain.readers))
        args = {**shared.args, "call": encode(call.preview), "data": encode(data)}
        needs = tuple(self.futures[other] for other in chain.inputs)
        future: Any = TaskFuture(self.queue, Submission(shared.type + prefix_of(chain.name), args, options, needs))
        future._has_output = True
        if is_live:
            future._printer = self.printers[chain] = Printer()  # the run takes it from the future
        # Values are downloaded ahead, unless nobody needs them here, or they are written and may not fit into memory.
        future._is_input = not chain.is_wanted or bool(self.graph.writes)
        future._acknowledge()  # if it cannot be submitted, compute raises an error
        self.futures[chain] = future
        return future

    # ---- Outcomes ----

    def begin(self, chain: Chain) -> None:
        """Takes a chain whose inputs have been handled."""

        def finish(_: object) -> None:
            with self.changed:
                self.due.append(chain)
                self.changed.notify()

        self.callbacks.begin(chain)
        if chain.is_local:
            self.due.appendleft(chain)  # before more values arrive in memory
        else:
            self.futures[chain]._when_done(finish)

    def handle(self, chain: Chain) -> None:
        value = self.run_here(chain) if chain.is_local else self.receive(chain)
        if chain.is_wanted:
            self.values[chain.keys[-1]] = value
        self.callbacks.end(chain, value)
        del self.blockers[chain]
        for reader in chain.readers:
            self.blockers[reader] -= 1
            if not self.blockers[reader]:
                self.begin(reader)

    def run_here(self, chain: Chain) -> Any:
        value = run_steps(self.graph.steps(chain, self.values.__getitem__), HAS_NODES)
        for other in chain.inputs:
            self.unread[other] -= 1
            if not self.unread[other] and other.keys[-1] not in self.graph.wanted:
                del self.values[other.keys[-1]]
        return value

    def receive(self, chain: Chain) -> Any:
        """Returns the value of a finished task if the program needs it, or raises its error."""
        task, dispatcher = self.futures[chain], self.session.dispatcher
        if not task._has_failed() and task.result() is None:  # an intermediate answer was too large for the log
            self.count(len(chain.keys), 0)
            del self.calls[chain]
            return None
        answer, error = dispatcher.outcome_of(task)
        if chain in self.printers:
            answer = self.printers.pop(chain).finish(answer)
        if answer is None:
            if type(error).__name__ == "TaskFailed" and "without the option readers" in str(error):
                vars(error).setdefault("__notes__", []).append("With durable=True, no task of Dask has that option.")
            if getattr(error, "code", "") not in ("revoked", "run_cancelled"):
                self.count(0, len(chain.keys), task.is_queued())
            raise error
        if task._has_failed():
            self.count(answer.values[0].described.get("position", 0), 1)
        else:
            self.count(len(chain.keys), 0)
            answer = answer if chain.is_wanted else answer._replace(values=[None])
        values, errors, _ = dispatcher.reader.read(answer, prefix_of(chain.name), task.id, task.url)
        if errors:
            raise errors.pop(0)
        if all(reader.is_local for reader in chain.readers):
            self.clean(chain)
        return values[0]

    def clean(self, chain: Chain) -> None:
        """Deletes the large values of a task that no other task needs. The cluster deletes intermediate ones."""
        task, (call, inputs) = self.futures[chain], self.calls.pop(chain)
        if chain.is_wanted or self.durable or call.files or len(inputs) > len(chain.inputs):
            call = call._replace(files=call.files + sum(len(envelope.get("files", ())) for envelope in inputs))
            self.session.dispatcher.cleaner.add(self.queue.nodes, task.id, task.result()["data"], [call])

    def count(self, done: int, failed: int, has_task: bool = True) -> None:
        self.counted += done + failed
        self.run.ended(done, failed, has_task=has_task)

    def close(self, has_failed: bool) -> None:
        if self.run is None:
            return
        self.run.tasks.pop(self, None)
        self.run.ended(dropped=sum(len(chain.keys) for chain in self.remote) - self.counted)
        if has_failed and self.last is not None and not all(future.done() for future in self.futures.values()):
            thread = threading.Thread(target=self.cancel, name="pytasks cancel", daemon=True)
            if runtime.current().id or not cancel.start(thread):  # the token of a task ends with it
                self.cancel()
        for chain in () if has_failed else list(self.calls):
            self.clean(chain)
        self.session.store.clear()
        self.runs.end()

    def cancel(self) -> None:
        self.queue.submitter.wait_for(self.last)
        path = "/tasks/cancel?tag=" + self.tag
        with contextlib.suppress(ClusterError):  # no node answers, or the token may not cancel tasks
            answer = self.queue.nodes.request("POST", path, b"")
            while answer.get("next_cursor"):
                answer = self.queue.nodes.request("POST", path + "&cursor=" + quote(answer["next_cursor"]), b"")


@functools.lru_cache(maxsize=1000)
def prefix_of(name: str) -> str:
    return display.type_name(utils.key_split(name))
