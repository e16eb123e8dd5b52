"""What Executor, Pool and the joblib backend have in common: workers of their own, and calls for them."""

from __future__ import annotations

import itertools
import operator
import os
import threading
import time
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Dict, Iterable, Iterator, List, Mapping, NamedTuple, Optional, Sequence, Tuple

from .._api.cluster import cluster
from .._base import runtime
from .._calls import cancel
from .._calls.options import MAP_OPTIONS, STEP_OPTIONS, check_ranges, read
from .._calls.submitter import is_too_large
from .._engine import events
from .._engine.calls import MAX_FILES, Call, Cost
from .._engine.future import Future, HasFuture
from .._environment import setting
from .._environment.model_names import MAX_CALLS, cached as cached_models
from .._folder import option as folder_option
from .._program.pickling import Inspect, Parcel, Pickled, is_atom
from .._runs import names
from .._runs.run import Run, new_name
from .._sharing.objects import LEVEL as SHARING_LEVEL, Unshareable
from .._values.failures import ClusterError
from . import display, exits, lanes, resume
from .answers import Reader, Wrap
from .capacity import format_of, level_of
from .dispatch import REFUSES_ALL, Dispatcher
from .envelope import Part, blobs_of, weigh
from .inputs import FUTURES, collect
from .jobs import Calls, Code, Deliver, Mapped, weight_of
from .program import CodeTracker
from .store import Store, Unchanged, shared_by
from .uploads import Upload
from .workers import random_name, read_option

REPORTS_LEVEL = 5  # from this cluster level on, workers report a call that holds up others, so futures can share a task
EPHEMERAL_LEVEL = 5  # and nodes take values that have one copy
NO_TIMEOUT = 365 * 24 * 3600  # a local call has no time limit, but every task has one; in seconds
BATCH = 5000  # how many calls of a map are handed to the dispatcher together, at most
SLOW_ITEMS = 0.01  # if the items of a map take longer than this, they are handed over at once, in seconds
UNWINDING = 0.2  # Ctrl-C in the body of a loop looks like break, until it reaches the pool within so many seconds
# An open task can have these for all its calls.
OPEN_OPTIONS = frozenset(("timeout", "cpu", "memory", "gpu", "where", "priority", "tags"))
REFUSED = {  # the options of tasks that make no sense here
    "cache": "a result is a pickle, which only the program that made the call may read. Use @task(cache=True)",
    "id": "each task needs an id of its own. Use tags",
    "readers": "each future has a result. Use @task, or pytasks.dask_get",
    "release": "the release is the code of this program",
    **dict.fromkeys(STEP_OPTIONS, "it is only for the steps of a workflow"),
    "after": "it is only for the calls of a @task. Pass the futures of the earlier calls as arguments",
    **dict.fromkeys(MAP_OPTIONS, "it is only for the method map of a @task"),
}


class Batched(NamedTuple):
    """Calls of a map that travel as one."""

    run: Run
    plan: object  # the key of the map in the run
    weight: int
    preview: str  # of the first
    may_share: bool  # a task with others


class RunChoice:
    """Finds the run for the calls of a pool: the one that the program has chosen, or else one of its own."""

    def __init__(self, name: Optional[str]) -> None:
        """name is the option run."""
        self.name, self.lock = name, threading.Lock()
        self.own: Optional[Run] = None

    def get(self, nodes: Any) -> Run:
        run = names.chosen(nodes, self.name)
        if run is not None and self.name is None:
            return run  # its block ends it
        with self.lock:
            if run is not None or self.own is None or self.own.nodes is not nodes:
                self.own = run or Run(nodes, new_name(names.program_name()))
            return self.own

    def end(self) -> None:
        if self.own is not None:
            self.own.end()


class Session:
    """It is safe to use from several threads."""

    def __init__(
        self, max_workers: Optional[int] = None, initializer: Optional[Callable[..., object]] = None,
        initargs: Iterable[Any] = (), max_tasks_per_child: Optional[int] = None,
        options: Optional[Mapping[str, Any]] = None, breaks: bool = True, workers: Optional[str] = None,
        inspect: Optional[Inspect] = None, wrap: Wrap = lambda error, stage, preview: error, like_joblib: bool = False,
        runs: Optional[RunChoice] = None,
    ) -> None:
        """With breaks, a crash or a failed initializer fails all calls, and not only those of its task. workers is
        the attribute of an earlier session whose processes this one continues to use. inspect gets the objects that
        are pickled, other than built-in containers and atoms, and may raise an error. like_joblib is as in pickling.
        runs is that of the sessions whose run this one shares."""
        if max_workers is not None and operator.index(max_workers) <= 0:
            raise ValueError("max_workers must be greater than 0")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        if max_tasks_per_child is not None and not isinstance(max_tasks_per_child, int):
            raise TypeError("max_tasks_per_child must be an integer")
        if max_tasks_per_child is not None and max_tasks_per_child <= 0:
            raise ValueError("max_tasks_per_child must be >= 1")
        options = dict(options or {})
        environment, secrets = setting.check(options.pop("environment", None)), options.pop("secrets", None)
        keeps_workers = read_option(options.pop("keep_workers", None))
        for name, value in options.items():
            if name in REFUSED and value is not None:
                raise TypeError("the option %s cannot be used here: %s" % (name, REFUSED[name]))
        given = check_ranges(read(options, unusable=REFUSED, others=["environment", "keep_workers", "secrets"]))
        self.runs, self.owns_run = runs or RunChoice(given.get("run")), runs is None
        given.pop("run", None)
        folders = {name: given.pop(name) for name in folder_option.CHECKS if name in given}
        # These are about one call, so each needs a task of its own.
        self.never_chunks = max_tasks_per_child is not None or "timeout" in given or "retry" in given
        self.workers = workers or random_name()
        self.closed, self.process, self.wrap = False, os.getpid(), wrap
        self.costs: Dict[str, Cost] = {}  # by the name of the function: an optimiser maps it again and again
        self.submitted: Dict[Any, Calls] = {}  # the jobs of submit, by the name of the function and the keywords
        # Whether their calls may share tasks. The cluster applies these options to each task.
        self.shares_tasks = not self.never_chunks and "limit" not in given and "on_abort" not in given
        self.store = Store(inspect, like_joblib)
        self.tracker = CodeTracker(
            self.store, None if initializer is None else [initializer, *initargs], max_tasks_per_child, environment,
            folders, secrets,
        )
        self.tracker.keeps_workers = keeps_workers
        is_single = max_workers == 1 and max_tasks_per_child is None
        tracker = self.tracker  # the reader must not keep this session alive
        reader = Reader(wrap, tracker.has_state if is_single else lambda: False, lambda: tracker.script)
        reader.has_one_initialized = is_single and initializer is not None
        limit, given = max_workers and int(max_workers), {"timeout": NO_TIMEOUT, **given}
        self.dispatcher = Dispatcher(self.tracker, reader, self.workers, limit, given, breaks)
        self.engine = self.dispatcher.engine

    def connect(self) -> None:
        """Chooses the cluster at the first use: a program may create its pool before it calls pytasks.connect."""
        if self.dispatcher.queue is None:
            queue = cluster._queue
            self.store.nodes, self.dispatcher.queue = queue.nodes, queue
            exits.wait_at_exit()
            if not runtime.current().id:
                queue.nodes.use_own_workers()  # its calls may use a @task
            self.store.format = format_of(queue.nodes)
            self.store.can_share = not 0 < level_of(queue.nodes) < SHARING_LEVEL  # without an answer, calls say why
            self.shares_tasks = self.shares_tasks and level_of(queue.nodes) >= REPORTS_LEVEL
            may_repeat = self.dispatcher.options.keys().isdisjoint(["retry", "on_abort"])  # they say what a loss does
            self.dispatcher.has_ephemeral = may_repeat and level_of(queue.nodes) >= EPHEMERAL_LEVEL
            # A task would have to lend its CPUs to its lanes.
            if level_of(queue.nodes) >= lanes.LEVEL and not (queue.nodes.token or "").startswith("task-"):
                self.dispatcher.lanes = lanes.lanes_of(queue)
                self.dispatcher.may_carry = not self.never_chunks and self.dispatcher.options.keys() <= OPEN_OPTIONS
        elif runtime.current().id:
            queue = cluster._queue  # takes the token of the current task
            if runtime.scope() is not None and self.engine.is_idle:
                self.store.nodes, self.dispatcher.queue = queue.nodes, queue

    @property
    def broken(self) -> Optional[BaseException]:
        return self.engine.broken

    def slots(self) -> int:
        """Returns how many calls can run at once."""
        self.connect()
        return self.dispatcher.max_workers or self.dispatcher.capacity()

    def can_resume(self) -> bool:
        self.connect()
        return self.runs.get(self.store.nodes).earlier is not None

    def check_open(self) -> None:
        if self.broken is not None and not self.closed:
            raise BrokenProcessPool("The pool is not usable anymore. %s" % self.broken) from self.broken
        if self.closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if exits.is_exiting:
            raise RuntimeError("cannot schedule new futures after interpreter shutdown")
        if self.process != os.getpid():
            raise RuntimeError("this pool belongs to the parent process: create a new one after a fork")
        if runtime.runtime.importing:
            raise RuntimeError(
                "the cluster imports this file, so it must not use a pool outside of functions:"
                ' put such calls below `if __name__ == "__main__":`'
            )
        self.connect()

    def submit(
        self, fn: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any], name: Optional[str] = None,
        unchanged: Optional[Unchanged] = None, part_of: Optional[Batched] = None,
    ) -> Future:
        """Starts one call. If it cannot be sent, the future has the error. part_of is for a batch of calls."""
        self.check_open()
        run, plan, weight, preview, may_share = part_of or (self.runs.get(self.store.nodes), None, 1, "", True)
        job, future = self.job_for(name or display.name_of(fn), tuple(kwargs), run, may_share), Future()
        run.add(weight, plan)
        self.tracker.has_keys |= run.earlier is not None
        try:
            values = [*args, *kwargs.values()]
            pickled, inputs = self.dump_call([fn, *values], unchanged)
            code = self.with_folder(self.code_for(pickled.named, [fn, *values]), run)
            if code.folder is not None or self.store.shared:  # such calls cannot leave their task: see request_for
                job.chunksize = 1
            preview = preview or display.preview_arguments(values, job.keywords)
            call = self.call(0, code, pickled, preview, None, self.dispatcher.is_ephemeral(run))
            call.draft = run.earlier and resume.summary_of([fn, *values], pickled)
        except Exception as err:
            run.ended(failed=weight, has_task=False)
            if isinstance(err, Unshareable):
                raise
            future.set_exception(err)
        else:
            call.weight, call.inputs = weight, inputs
            self.engine.future_for(call, future)
            self.dispatcher.add(job, [call])
        return future

    def job_for(self, name: str, keywords: Tuple[str, ...], run: Run, may_share: bool) -> Calls:
        job = self.submitted.get((name, keywords))
        if job is None or job.run is not run:
            job = self.submitted[name, keywords] = Calls(name, run, None if self.shares_tasks and may_share else 1)
            job.keywords, job.cost = keywords, self.costs.setdefault(name, job.cost)
        return job

    def job(
        self, fn: Callable[..., Any], deliver: Deliver, chunksize: Optional[int] = None, name: Optional[str] = None,
        fresh: bool = False, total: Optional[int] = None,
    ) -> Job:
        """Returns a Job for many calls of a function. Without a chunksize, it follows how long the calls take. With
        fresh, no call sees what another one has changed in fn, as if each had a task of its own. total is the number
        of calls, if it is known. Call end_plan when all are added."""
        self.check_open()
        return Job(self, fn, deliver, chunksize or (1 if self.never_chunks else None), name, fresh, total)

    def dump(self, values: Sequence[Any], unchanged: Optional[Unchanged] = None) -> Pickled:
        try:
            return self.store.dump(values, unchanged)
        except HasFuture:
            raise
        except Exception as err:
            wrapped = self.wrap(err, "arguments", display.preview_arguments(values))
            if wrapped is err:
                raise
            raise wrapped from err

    def dump_call(
        self, values: Sequence[Any], unchanged: Optional[Unchanged] = None, inputs: Sequence[Call] = ()
    ) -> Tuple[Pickled, Sequence[Call]]:
        """Is like dump, but takes futures, and adds them to the inputs that the call has so far."""
        try:
            if FUTURES.isdisjoint(map(type, values)):
                return self.dump(values, unchanged), inputs
        except HasFuture:
            pass
        return collect(self, values, inputs)  # without unchanged: each call has its own positions for inputs

    def code_for(self, named: Iterable[Any], values: Iterable[Any] = ()) -> Code:
        return self.tracker.current(named, not self.engine.is_idle, values)

    def with_folder(self, code: Code, run: Run, durable: bool = False) -> Code:
        """Adds the folder as it is now, if one goes along."""
        if not self.tracker.choice.root:
            return code
        durable = durable or not self.dispatcher.is_ephemeral(run)
        version, key, moment = folder_option.snapshot(self.tracker.choice, self.store.nodes, run, durable)
        return code._replace(folder=version, folder_key=key, moment=moment)

    def call(
        self, number: int, code: Optional[Code], pickled: Pickled, preview: str, unchanged: Optional[Unchanged] = None,
        ephemeral: bool = False,
    ) -> Call:
        parcel = self.store.parcel(pickled, unchanged=unchanged, ephemeral=ephemeral)
        return Call(number, code, parcel, preview, *weigh(parcel))

    def close(self, cancel: bool = False) -> None:
        """Refuses new calls. With cancel, it also cancels those that have not started."""
        self.closed = True
        self.store.clear()
        if self.process == os.getpid():
            if cancel:
                self.engine.post(events.Dropped(CancelledError(), withdraws=True))
                self.engine.catch_up()
            self.engine.close()

    def join(self, timeout: Optional[float] = None) -> bool:
        """Waits until all calls are done. Returns False if the time is up. Ctrl-C aborts them."""
        is_done = self.process != os.getpid() or self.dispatcher.join(timeout)
        if is_done and self.owns_run:
            self.runs.end()
        return is_done

    def abort(self, error: Optional[BaseException] = None) -> None:
        """Ends the session without waiting. Running calls are stopped and get the error; the others are cancelled."""
        self.close()
        if self.process == os.getpid():
            self.dispatcher.abort(error or BrokenProcessPool("The workers were terminated."))
            if self.owns_run:
                self.runs.end()


class Job(Mapped):
    """Calls of one function. Only one thread at a time may add some."""

    def __init__(
        self, session: Session, fn: Callable[..., Any], deliver: Deliver, chunksize: Optional[int], name: Optional[str],
        fresh: bool, total: Optional[int],
    ) -> None:
        super().__init__(name or display.name_of(fn), session.runs.get(session.store.nodes), chunksize, deliver)
        self.plan = object()
        self.run.plan(self.plan, total)
        self.holds_chunks = False  # each call is one of run_chunk
        self.session, self.cost = session, session.costs.setdefault(self.name, self.cost)
        self.cost.jobs += 1
        self.is_ephemeral = session.dispatcher.is_ephemeral(self.run)
        self.code: Any = None
        self.shared: List[Any] = []  # objects that several calls have, if a chunk does not show them
        self.piece = chunksize or 1  # how many calls are pickled together; fewer after a chunk was too large
        self.accepted = 0  # the largest upload of such a piece that was not refused for its size, in bytes
        self.common: Sequence[Call] = ()  # the inputs in the function
        self.error: Optional[Exception] = None  # why the function cannot be sent
        session.tracker.has_keys |= self.run.earlier is not None
        try:
            pickled, self.common = session.dump_call([fn])
            self.code = session.with_folder(session.tracker.current(pickled.named, False, [fn]), self.run)
            self.function = session.store.parcel(pickled, shared=True, ephemeral=self.is_ephemeral)
            self.summary = self.run.earlier and resume.summary_of([fn], pickled)
            self.fresh = fresh and not any(fn is obj for obj in pickled.named if "<" not in obj.__qualname__)
        except Unshareable:
            self.end_plan(is_complete=False)
            raise
        except Exception as err:
            self.error = err

    def add(self, items: Iterable[Tuple[Any, ...]], stable: bool = False) -> None:
        """Adds a call for each tuple of arguments, as they are now. stable says that no code of the program runs
        between the items, so that an object that comes again has not changed."""
        ready: List[Call] = []
        unchanged = Unchanged() if stable else None
        began, is_joined = time.monotonic(), (self.chunksize or 1) > 1 or bool(self.shared)
        try:
            if cached_models.watches_calls and self.error is None:
                items = self.with_models(iter(items), stable)
            if unchanged is not None:
                items = self.look_ahead(iter(items), unchanged)
            for group in groups(items, self.chunksize or 1) if is_joined else zip(items):
                if not stable and self.error is None and self.code.folder is not None:
                    self.look_at_folder()
                calls = self.prepare_chunk(group, unchanged) if is_joined else []
                ready += calls
                self.count += len(calls)
                for item in () if calls else group:
                    self.count += 1
                    try:
                        call, inputs = self.prepare(self.count - 1, item, unchanged)
                        if self.holds_chunks:  # item has a function, and its argument for each call
                            call.weight, call.preview = len(item) - 1, display.preview_arguments(item[1:2])
                    except Exception as err:
                        self.run.add(len(item) - 1 if self.holds_chunks else 1, self.plan)
                        self.run.ended(failed=len(item) - 1 if self.holds_chunks else 1, has_task=False)
                        self.sink(self.count - 1, [None], {0: err})
                        if isinstance(err, Unshareable):
                            raise
                        continue
                    if inputs:
                        call.inputs = inputs
                        self.hand_over([call], self.apart())
                    else:
                        ready.append(call)
                # The next item of a generator may take any time, and this one must not wait for it.
                if not stable or len(ready) >= BATCH or time.monotonic() - began > SLOW_ITEMS:
                    ready, calls, began = [], ready, time.monotonic()
                    self.hand_over(calls)
        finally:
            self.hand_over(ready)

    def look_at_folder(self) -> None:
        """A generator may write the file for each item. The map's own results do not change the keys of its calls."""
        try:
            now = self.session.with_folder(self.code, self.run)
        except Exception as err:
            self.error = err
            return
        self.code = self.code if now == self.code else now

    def with_models(self, items: Iterator[Tuple[Any, ...]], stable: bool) -> Iterator[Tuple[Any, ...]]:
        """Returns the items. The code gets the models that the first ones name; if possible, all at once."""
        for group in groups(itertools.islice(items, MAX_CALLS), MAX_CALLS if stable else 1):
            self.use_code_for((), is_outdated=cached_models.note(group))
            yield from group
        yield from items

    def use_code_for(self, named: Iterable[Any], is_outdated: bool = False) -> None:
        if is_outdated or not self.session.tracker.knows(named):
            code, last = self.session.code_for(named), self.code
            if last.folder:
                code = code._replace(folder=last.folder, folder_key=last.folder_key, moment=last.moment)
            self.code = code

    def hand_over(self, calls: List[Call], job: Optional[Calls] = None) -> None:
        if calls:
            self.run.add(weight_of(calls), self.plan)
            self.session.dispatcher.add(job or self, calls)

    def end_plan(self, is_complete: bool = True) -> None:
        self.run.end_plan(self.plan, is_complete)

    def look_ahead(self, items: Iterator[Tuple[Any, ...]], unchanged: Unchanged) -> Iterator[Tuple[Any, ...]]:
        """Shows the store the first two items, and returns all."""
        first = list(itertools.islice(items, 2))
        if len(first) == 2 and not all(map(is_atom, first[0])):
            self.session.store.expect(first[0], first[1], unchanged)
        return itertools.chain(first, items)

    def prepare_chunk(self, items: Sequence[Tuple[Any, ...]], unchanged: Optional[Unchanged]) -> List[Call]:
        """Pickles the calls of a chunk in one piece, as a local pool does. Returns none if each must go by itself."""
        if self.error is not None or self.common or all(map(is_atom, itertools.chain.from_iterable(items))):
            return []
        calls: List[Call] = []
        while len(calls) < len(items):
            piece = items[len(calls):len(calls) + self.piece]
            try:
                shared = shared_by(items) or (self.shared if self.count == 0 else [])
                calls += self.prepare_piece(self.count + len(calls), piece, shared, unchanged)
            except Exception as err:
                if not is_too_large(err) or len(piece) == 1:
                    return []  # prepare finds the calls that cannot be sent, and says why
                self.piece, self.is_cut = len(piece) // 2, True
        return calls

    def prepare_piece(
        self, start: int, items: Sequence[Tuple[Any, ...]], shared: List[Any], unchanged: Optional[Unchanged]
    ) -> List[Call]:
        pickled = self.session.store.dump([*shared, items], unchanged, [*shared, *items[0]])
        if len(pickled.files) > MAX_FILES:
            raise ValueError("too many files for one task")
        self.use_code_for(pickled.named)
        parcel = self.session.store.parcel(pickled, unchanged=unchanged, ephemeral=self.is_ephemeral)
        if len(items) > 1:
            self.check_size(parcel)
        preview = display.preview_arguments(items[0])
        first = Call(start, self.code, Part(parcel, 0), preview, *weigh(parcel))
        first.draft = self.run.earlier and resume.summary_of(items, pickled)
        return [first, *(Call(start + at, self.code, Part(parcel, at), preview) for at in range(1, len(items)))]

    def check_size(self, parcel: Parcel) -> None:
        """Raises the error of a parcel that is too large for a node or a proxy, while its calls can still be pickled in
        smaller pieces. Uploads run in the background, so this waits only for one that is larger than all before."""
        for blob in blobs_of(parcel):
            if isinstance(blob, Upload) and (blob.file.size or 0) > self.accepted:
                error = blob.error()
                if is_too_large(error):
                    raise error
                self.accepted = blob.file.size or 0

    def prepare(
        self, number: int, item: Tuple[Any, ...], unchanged: Optional[Unchanged]
    ) -> Tuple[Call, Sequence[Call]]:
        if self.error is not None:
            raise self.error.with_traceback(None)
        if all(map(is_atom, item)):
            return Call(number, self.code, tuple(item)), self.common
        try:
            pickled, inputs = self.session.dump_call(item, unchanged, self.common)
            self.use_code_for(pickled.named)
            preview = display.preview_arguments(item)
            call = self.session.call(number, self.code, pickled, preview, unchanged, self.is_ephemeral)
            call.draft = self.run.earlier and resume.summary_of(item, pickled)
            return call, inputs
        except ClusterError as err:
            if err.status in REFUSES_ALL:  # do not wait again for each item
                self.error = err
            raise

    def cancel(self, has_calls: bool = True) -> None:
        """Ends the map. The calls that have not started get a CancelledError, if it has any."""
        self.end_plan(is_complete=False)
        if has_calls:
            post, dropped = self.session.engine.post, events.Dropped(CancelledError(), self, withdraws=True)
            is_later = self.run.earlier is not None and cancel.start(threading.Timer(UNWINDING, post, [dropped]))
            post(dropped._replace(withdraws=not is_later))


def groups(items: Iterable[Any], size: int) -> Iterator[Tuple[Any, ...]]:
    rest = iter(items)
    while group := tuple(itertools.islice(rest, size)):
        yield group
