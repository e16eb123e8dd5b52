"""Sends a whole Dask graph to the cluster, and follows its tasks."""

from __future__ import annotations

import collections
import contextlib
import functools
import os
import threading
from concurrent.futures import CancelledError
from typing import Any, Deque, Dict, List, Optional, Tuple
from urllib.parse import quote

from .. import stored
from .._base import interruptible
from .._base.notices import tell
from .._calls import cancel
from .._calls.inputs import LEVEL
from .._calls.submission import Submission
from .._engine.calls import ENDED, Call, Task
from .._engine.future import Future, blocking
from .._executor import display
from .._executor.capacity import format_of
from .._executor.dispatch import Dispatcher
from .._executor.envelope import Answer
from .._executor.jobs import Calls
from .._executor.session import RunChoice, Session
from .._executor.store import Unchanged
from .._program.pickling import Input, is_atom
from .._transport.features import UPGRADE, has_nodes_below
from .._values.failures import ClusterError, TaskFailed
from .graph import HAS_NODES, Chain, Graph, name_of, utils
from .steps import run_steps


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


class Chains(Dispatcher):
    """The tasks of one graph."""

    is_pool = False

    def __init__(self, session: Session, durable: bool) -> None:
        self.tag, pool = "dask-" + os.urandom(6).hex(), session.dispatcher  # one request cancels all tasks with the tag
        options = {**pool.options, "tags": [*pool.options.get("tags", ()), self.tag]}
        super().__init__(session.tracker, pool.reader, session.workers, None, options, breaks=False)
        self.queue, self.cleaner, self.durable = pool.queue, pool.cleaner, durable
        self.has_ephemeral = pool.has_ephemeral and not durable
        self.chains: List[Chain] = []  # by the number of their call
        self.needed: List[Tuple[Task, Dict[str, Any], List[Call]]] = []  # a lost value may need these tasks again

    def is_intermediate(self, chain: Chain) -> bool:
        return not chain.is_wanted and not self.durable

    def is_ephemeral(self, run: Any) -> bool:
        """This is only about results. The cluster relies on the arguments when it computes a lost value again."""
        return self.has_ephemeral

    def secure(self, task: Task, envelope: Dict[str, Any], is_passable: bool) -> bool:
        is_held = self.is_intermediate(self.chains[task.calls[0].number])
        return is_passable if is_held else super().secure(task, envelope, is_passable)

    def request_for(self, task: Task, more: Dict[str, Any] = {}) -> Submission:
        chain = self.chains[task.calls[0].number]
        if not self.is_intermediate(chain):
            return super().request_for(task)
        return super().request_for(task, {"intermediate": True}).with_options({"readers": str(len(chain.readers))})

    def preview(self, calls: List[Call]) -> str:
        return calls[0].preview

    def keep(self, task: Task, answer: Answer, sent: Any) -> None:
        if self.chains[task.calls[0].number].is_wanted:
            super().keep(task, answer, sent)
        else:
            answer.values[0] = None

    def clean(self, task: Task, envelope: Dict[str, Any]) -> None:
        chain = self.chains[task.calls[0].number]
        if all(reader.is_local for reader in chain.readers):
            super().clean(task, envelope)
        elif envelope and (task.calls[0].files or not self.is_intermediate(chain)):  # the cluster deletes the others
            self.needed.append((task, envelope, task.calls))

    def revoke(self, tasks: List[Task], only_unstarted: bool) -> None:
        sent = [task.future for task in tasks if task.future is not None and not task.future.done()]
        thread = threading.Thread(target=self.cancel, args=(sent,), name="pytasks cancel", daemon=True)
        if sent and not cancel.start(thread):
            self.cancel(sent)

    def cancel(self, sent: List[Any]) -> None:
        with self.queue.submitter.lock:
            sent = [one for one in sent if one.is_queued() or not self.queue.submitter.remove(one)]
        path = "/tasks/cancel?tag=" + self.tag
        with contextlib.suppress(ClusterError):  # no node answers, or the token may not cancel tasks
            for last in sent[-1:]:
                self.queue.submitter.wait_for(last)
                answer = self.queue.nodes.request("POST", path, b"")
                while answer.get("next_cursor"):
                    answer = self.queue.nodes.request("POST", path + "&cursor=" + quote(answer["next_cursor"]), b"")


class Computation:
    """One graph on its way through the cluster. The caller's thread runs the callbacks and the local tasks."""

    def __init__(self, graph: Graph, session: Session, durable: bool, callbacks: Callbacks) -> None:
        self.graph, self.session, self.durable, self.callbacks = graph, session, durable, callbacks
        self.values = dict(graph.literals)  # and the results that the program has, by key
        self.futures: Dict[Chain, Future] = {}
        self.dispatcher: Optional[Chains] = None
        self.constants: Dict[Any, Call] = {}  # the literals as inputs, by key
        self.unchanged, self.named = Unchanged(), {}  # type: (Unchanged, Dict[int, Any])
        self.runs = RunChoice(session.runs.name)
        self.blockers = {chain: len(chain.inputs) for chain in graph.chains}  # a chain is handled after its inputs
        self.unread = {chain: sum(reader.is_local for reader in chain.readers) for chain in graph.chains}
        self.changed = threading.Condition()
        self.due: Deque[Chain] = collections.deque()  # the engine's thread appends, with changed

    def compute(self) -> Dict[Any, Any]:
        """Returns values by their keys, among them the wanted ones."""
        has_failed = True
        self.callbacks.start()
        try:
            if not all(chain.is_local for chain in self.graph.chains):
                self.send()
            for chain in self.graph.chains:
                if not chain.inputs:
                    self.begin(chain)
            while self.blockers:
                if not self.due:
                    with blocking():
                        interruptible.wait_for(self.changed, lambda: bool(self.due))
                self.handle(self.due.popleft())
            has_failed = False
            return self.values
        finally:
            self.close(has_failed)
            self.callbacks.finish(has_failed)

    # ---- Sending ----

    def send(self) -> None:
        session = self.session
        session.check_open()
        nodes = session.store.nodes
        if format_of(nodes) != stored.STABLE and has_nodes_below(nodes, LEVEL):
            raise ClusterError("This cluster cannot run Dask graphs yet. %s." % UPGRADE, "upgrade_needed", 409)
        session.store.format = stored.STABLE
        run, dispatcher = self.runs.get(nodes), Chains(session, self.durable)
        if run.earlier is not None:
            tell("Dask graphs are not resumed, so the run %s computes them again" % run.name)
        self.dispatcher, dispatcher.chains = dispatcher, [chain for chain in self.graph.chains if not chain.is_local]
        calls: Dict[Chain, Call] = {}
        for number, chain in enumerate(dispatcher.chains):
            calls[chain] = self.pickle(number, chain, [calls[other] for other in chain.inputs])
        # All tasks get one release, so that they share workers. It is known only when all have been pickled.
        code = session.with_folder(session.code_for(self.named.values()), run, self.durable)
        jobs: Dict[str, Calls] = {}
        run.plan(self, sum(call.weight for call in calls.values()))
        if code.folder is None:  # otherwise a reader is sent only when its inputs have finished
            dispatcher.queue.submitter.expect(len(calls))
        try:
            for chain, call in calls.items():
                name, future = prefix_of(name_of(chain.keys[-1])), self.futures.setdefault(chain, Future())
                job = jobs.get(name) or jobs.setdefault(name, Calls(name, run, 1))
                job.is_eager, call.code = True, code
                # Values are downloaded ahead, unless nobody needs them here, or they are written and may be too many.
                future._is_input = not chain.is_wanted or bool(self.graph.writes)
                dispatcher.engine.future_for(call, future)
                run.add(call.weight, self)
                dispatcher.start(job, [call])
        finally:
            run.end_plan(self, is_complete=False)

    def pickle(self, number: int, chain: Chain, inputs: List[Call]) -> Call:
        positions = {other.keys[-1]: at for at, other in enumerate(chain.inputs)}

        def value_of(key: Any) -> Any:
            if key not in positions:
                if is_atom(self.values[key]):
                    return self.values[key]
                positions[key] = len(inputs)
                inputs.append(self.constant(key))
            return Input(positions[key])

        pickled = self.dump([run_steps, self.graph.steps(chain, value_of), HAS_NODES], chain.keys[-1])
        preview = display.shorten(str(chain.keys[-1]), display.MAX_PREVIEW)
        call = self.session.call(number, None, pickled, preview, self.unchanged)
        call.inputs, call.weight = inputs, len(chain.keys)
        call.files += sum(input.files for input in inputs[len(chain.inputs):])
        return call

    def constant(self, key: Any) -> Call:
        """Returns a literal in the form of a call that has ended. So it is pickled once, however many tasks read it."""
        if key not in self.constants:
            parcel = self.session.store.parcel(self.dump([self.values[key]], key), shared=self.graph.readers[key] > 1)
            envelope = self.session.dispatcher.as_result(parcel)
            call = self.constants[key] = Call(0, None, None)
            call.stage, call.value, call.files = ENDED, ((envelope, []), None), len(envelope["files"])
        return self.constants[key]

    def dump(self, values: List[Any], key: Any) -> Any:
        try:
            pickled = self.session.dump(values, self.unchanged)
        except Exception as err:
            vars(err).setdefault("__notes__", []).append("while pytasks pickled the Dask key %r" % (key,))
            raise
        self.named.update(zip(map(id, pickled.named), pickled.named))
        return pickled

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
            self.futures[chain].add_done_callback(finish)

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
        try:
            return self.futures.pop(chain).result()
        except TaskFailed as err:
            if "without the option readers" in str(err):
                vars(err).setdefault("__notes__", []).append("With durable=True, no task of Dask has that option.")
            raise

    def close(self, has_failed: bool) -> None:
        dispatcher = self.dispatcher
        if dispatcher is None:
            return
        if has_failed:
            dispatcher.engine.abort(CancelledError())
            dispatcher.engine.catch_up()
        dispatcher.engine.close()
        while dispatcher.needed and not has_failed:
            dispatcher.cleaner.add(self.session.store.nodes, *dispatcher.needed.pop())
        self.session.store.clear()
        self.runs.end()


@functools.lru_cache(maxsize=1000)
def prefix_of(name: str) -> str:
    return display.type_name(utils.key_split(name))
