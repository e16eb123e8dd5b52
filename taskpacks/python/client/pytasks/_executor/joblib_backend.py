"""A backend for joblib 1.2 and later.

Since version 1.3, joblib fetches results in a callback. Before, it called get on what apply_async had returned, and
since 1.5, that method is called submit. This module imports joblib only when it is used."""

from __future__ import annotations

import functools
import importlib
import mmap
import multiprocessing
import pickle
import sys
import threading
import time
import warnings
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Dict, List, Optional, Set

from .._calls.submitter import is_too_large
from .._engine.engine import TICK
from .._engine.future import Future
from .._program.values import is_generator
from .display import name_of, preview_arguments
from .joblib_worker import SHARED_GENERATOR, Caught, Outcome, current_settings, find_class, run_batch
from .session import Batched, Session
from .store import Presumed

WATCHED_BATCHES = 4  # in so many batches, the worker checks whether a call only works by changing its inputs
MAX_WARNINGS = 10_000  # that are kept for the end of a loop
SLOW_PICKLE = 0.007  # each batch unpickles the shared values, so batches grow in proportion above this time, in seconds
CHANGED_VALUE = (
    "a large value that the calls of a Parallel share has changed during the loop, so calls may have got it as it was"
    " before: pass a copy to each call, or start a new loop after the change"
)

workers: Dict[str, str] = {}  # by options: the workers of earlier loops, which have imported what the next one needs
registries: Dict[str, Any] = {}  # by file: the warnings that have been shown


class Unset(int):
    """The n_jobs of a with block that has none, for a joblib that needs a number."""


UNSET = Unset(-1)


def joblib_backend(n_jobs: Optional[int] = None, **options: Any) -> Any:
    """Makes joblib, and so scikit-learn, run its loops on the cluster. Use it in a with statement; otherwise, it lasts
    until you call unregister on its result.

        with pytasks.joblib_backend():
            search.fit(X, y)

    n_jobs is for loops that do not set their own; by default, they may use the whole cluster. options are those of
    tasks, such as cpu, memory and gpu. Like joblib.parallel_backend, this only affects the current thread."""
    backend = backend_class()(**options)
    if n_jobs is not None:
        check_n_jobs(n_jobs)
    elif not hasattr(backend, "retrieve_result"):  # before 1.3, joblib does not ask for default_n_jobs
        n_jobs = UNSET
    block = importlib.import_module("joblib").parallel_backend(backend, n_jobs=n_jobs)
    leave = type(block).unregister

    def unregister() -> None:
        leave(block)
        backend.runs.end()

    block.unregister = unregister
    return block


@functools.lru_cache(maxsize=None)
def backend_class() -> Any:
    """Combines Backend with joblib's classes."""
    try:
        parallel = importlib.import_module("joblib.parallel")
    except ModuleNotFoundError as err:
        raise ModuleNotFoundError("pytasks.joblib_backend needs joblib: pip install joblib", name=err.name) from err
    bases = Backend, parallel.AutoBatchingMixin, parallel.ParallelBackendBase
    return type(parallel.ParallelBackendBase)("PytasksBackend", bases, {"__module__": __name__})


def check_n_jobs(n_jobs: int) -> None:
    if n_jobs == 0:
        raise ValueError("n_jobs == 0 in Parallel has no meaning")


def divides_random_work(frame: Any) -> bool:
    """Reports whether code that holds a random generator has called joblib.effective_n_jobs. It divides its draws by
    the answer, so only 1 gives the result that it has outside of our block. frame has called the backend."""
    if frame.f_code is not sys.modules["joblib"].effective_n_jobs.__code__ or frame.f_back is None:
        return False
    variables = frame.f_back.f_locals
    attributes = getattr(variables.get("self"), "__dict__", {})
    is_function = variables is not frame.f_back.f_globals
    return is_function and any(map(is_generator, [*variables.values(), *attributes.values()]))


def fits_of_search() -> Optional[int]:
    """Returns the number of calls if a search of scikit-learn has started the loop. joblib gets a generator."""
    frame: Any = sys._getframe()
    for _ in range(12):
        frame = frame and frame.f_back
        if frame and frame.f_code.co_name == "evaluate_candidates":
            counts = [frame.f_locals.get(name) for name in ("n_candidates", "n_splits")]
            return counts[0] * counts[1] if all(type(count) is int for count in counts) else None
    return None


class Backend:
    """The backend of a with block only hands a copy of itself to each Parallel, because several may be running."""

    default_n_jobs = -1
    supports_retrieve_callback = supports_timeout = True
    supports_sharedmem = uses_threads = False

    nesting_level: Optional[int]
    parallel: Any = None  # the Parallel that owns this copy

    def __init__(self, nesting_level: Optional[int] = None, **options: Any) -> None:
        base: Any = super()
        base.__init__(nesting_level=nesting_level)
        self._idle = Session(options=options)  # checks the options, and knows the size of the cluster
        self.options, self.runs = options, self._idle.runs
        self._limit: Optional[int] = None
        self._loop: Optional[Loop] = None

    def __reduce__(self) -> Any:
        return new_backend, (self.nesting_level, self.options)

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        """Returns n_jobs if it is positive. -1 and None mean all calls that fit on the cluster, -2 one less."""
        if (n_jobs is None or n_jobs is UNSET) and divides_random_work(sys._getframe(1)):
            return 1
        n_jobs = self.default_n_jobs if n_jobs is None else n_jobs
        check_n_jobs(n_jobs)
        if n_jobs > 0:
            return n_jobs
        return max(2, self._idle.slots() + 1 + n_jobs)  # with 1, joblib would not use the cluster

    def configure(self, n_jobs: Optional[int] = 1, parallel: Any = None, **ignored: Any) -> int:
        backends: Any = importlib.import_module("joblib.parallel")
        count = self.effective_n_jobs(n_jobs)
        if count == 1:
            raise backends.FallbackToBackend(backends.SequentialBackend(nesting_level=self.nesting_level))
        if self.parallel is not parallel:
            copy = type(self)(self.nesting_level, **self.options)
            copy.parallel, copy.runs = parallel, self.runs
            raise backends.FallbackToBackend(copy)
        self._limit = None if n_jobs in (None, -1) else count
        return count

    def start_call(self) -> None:
        key = repr(sorted(self.options.items()))
        session = Session(
            max_workers=self._limit, options=self.options, breaks=False, workers=workers.get(key),
            inspect=refuse_shared_array, wrap=pickling_error, like_joblib=True, runs=self.runs,
        )
        session.dispatcher.wait_at_exit = False  # only a generator that nobody reads can have calls then
        workers[key] = session.workers
        base: Any = super()
        self._loop = Loop(session, (self.nesting_level or 0) + 1, base.batch_completed)

    def submit(self, func: Any, callback: Optional[Callable[[Batch], None]] = None) -> Batch:
        """Starts a joblib.parallel.BatchedCalls."""
        assert self._loop is not None
        if self._loop.run is None:
            self._loop.begin(getattr(self.parallel, "n_tasks", None) or fits_of_search(), self.parallel)
        return self._loop.submit(func.items, callback)

    apply_async = submit

    def retrieve_result_callback(self, out: Batch) -> List[Any]:
        return out.values()

    def compute_batch_size(self) -> int:
        base: Any = super()
        run = self._loop and self._loop.run  # a batch is found again only as a whole, and its size follows the clock
        size = 1 if self._idle.never_chunks or run and run.earlier else int(base.compute_batch_size())
        return min(size, self._loop.max_calls) if self._loop else size

    def batch_completed(self, batch_size: int, duration: float) -> None:
        """Does nothing. This duration includes the time in the queue, so Loop reports that on the worker instead."""

    def abort_everything(self, ensure_ready: bool = True) -> None:
        if self._loop is not None:
            self._loop.abort()

    def stop_call(self) -> None:
        if self._loop is not None:
            self._loop.end()

    def terminate(self) -> None:
        base: Any = super()
        base.reset_batch_stats()


def new_backend(nesting_level: Optional[int], options: Dict[str, Any]) -> Any:
    return backend_class()(nesting_level, **options)


class Batch:
    """What joblib gets for a batch that it has submitted."""

    def __init__(self, calls: List[Any], callback: Optional[Callable[[Batch], None]]) -> None:
        self.calls, self.callback, self.name = calls, callback, name_of(calls[0][0])  # calls that have no result yet
        self.ended = threading.Event()
        self.results: List[Any] = []
        self.error: Optional[BaseException] = None

    def values(self) -> List[Any]:
        if self.error is not None:
            raise self.error
        return self.results

    def get(self, timeout: Optional[float] = None) -> List[Any]:
        if not self.ended.wait(timeout):
            raise multiprocessing.TimeoutError
        return self.values()


class Loop:
    """One call of a Parallel. It has a session of its own, so that it sees the program's variables as they are now."""

    def __init__(self, session: Session, nesting_level: int, measure: Callable[[int, float], None]) -> None:
        self.session, self.measure = session, measure
        self.settings = current_settings(nesting_level)  # now, because later batches come from another thread
        self.shared = Presumed()  # joblib reads calls ahead, so with its own workers, a change has no defined effect
        self.has_ended = False
        self.error: Optional[BaseException] = None  # one that joblib does not know of
        self.batches = self.finished = 0
        self.may_share = False  # the session combines short calls, because joblib must not
        self.max_calls = sys.maxsize  # in one task; fewer after a batch was too large
        self.warnings: List[Caught] = []
        self.generators: Dict[int, Any] = {}  # among the arguments of the first calls, by id
        self.differences: Set[str] = set()  # sentences for the program
        self.run: Any = None  # None until the first batch
        self.first_slots = 0  # by which joblib has chosen how many batches it sends

    def begin(self, total: Optional[int], parallel: Any) -> None:
        self.session.check_open()
        self.run = self.session.runs.get(self.session.store.nodes)
        self.run.plan(self, total)
        self.may_share = self.run.earlier is not None and parallel.batch_size == "auto"
        may_take_results = total is None and getattr(parallel, "return_generator", False)  # to make its next items
        self.first_slots = self.session.slots()
        if str(parallel.pre_dispatch).replace(" ", "") == "2*n_jobs" and not may_take_results:
            self.session.dispatcher.read_ahead = functools.partial(self.read_ahead, parallel)

    def read_ahead(self, parallel: Any) -> None:
        """Takes more calls than the default of pre_dispatch allows, in the way of joblib's own callback."""
        end = time.monotonic() + TICK / 2  # the items may be slow, and this thread also sends them
        while self.wants_more() and time.monotonic() < end:
            with parallel._lock:
                if self.has_ended or parallel._original_iterator is None:
                    return
                parallel.dispatch_next()

    def wants_more(self) -> bool:
        pool, unfinished = self.session.dispatcher, self.batches - self.finished
        has_grown = pool.max_workers is None and pool.slots > self.first_slots
        return pool.wants(unfinished) or has_grown and unfinished < 2 * pool.slots

    def submit(self, calls: List[Any], callback: Optional[Callable[[Batch], None]]) -> Batch:
        batch = Batch(calls, callback)
        if self.batches < WATCHED_BATCHES and self.session.dispatcher.max_workers is None:
            for _, args, kwargs in calls:
                found = {id(value): value for value in (*args, *kwargs.values()) if is_generator(value)}
                if found.keys() & self.generators.keys():
                    self.differences.add(batch.name + " " + SHARED_GENERATOR)
                self.generators.update(found)
        self.send(batch)
        return batch

    def send(self, batch: Batch) -> None:
        """Each function and argument is an argument of the task, so that the session finds those that calls share."""
        calls = batch.calls[:self.max_calls]
        shapes = [(len(args), tuple(kwargs)) for _, args, kwargs in calls]
        values = [value for function, args, kwargs in calls for value in (function, *args, *kwargs.values())]
        self.batches += 1
        future: Any
        try:
            arguments = self.settings, shapes, self.batches <= WATCHED_BATCHES, *values
            _, args, kwargs = calls[0]
            preview = preview_arguments([*args, *kwargs.values()], list(kwargs))
            part = Batched(self.run, self, len(calls), preview, self.may_share)
            future = self.session.submit(run_batch, arguments, {}, batch.name, self.shared, part)
        except Exception as err:  # joblib calls this in our callback, where nobody would see it
            future = Future()
            future.set_exception(err)
        future.add_done_callback(functools.partial(self.receive, batch, len(calls)))

    def receive(self, batch: Batch, count: int, future: Any) -> None:
        self.finished += 1
        try:
            outcome: Outcome = future.result()
            batch.results += outcome.values
            batch.calls = batch.calls[count:]
            self.warnings += outcome.warnings[:MAX_WARNINGS - len(self.warnings)]
            self.differences.update(batch.name + " " + text for text in outcome.differences)
            self.measure(count, future._seconds / max(1, self.shared.seconds / SLOW_PICKLE))
        except BaseException as err:
            if is_too_large(err) and count > 1 and not future._seconds:  # else a call has raised it
                self.max_calls = min(self.max_calls, count // 2)
            else:
                batch.error = standard_error(err)
        if batch.calls and batch.error is None:
            self.send(batch)
        else:
            self.finish(batch)

    def finish(self, batch: Batch) -> None:
        callback, batch.callback, batch.calls = batch.callback, None, []
        try:
            # joblib 1.2 would submit the next batch after an error, and learns of the error from get.
            if callback is not None and not self.has_ended and (batch.error is None or hasattr(callback, "status")):
                callback(batch)
        except BaseException as err:  # from the program's iterator: before 1.4, joblib would return a shorter list
            batch.error = err
            if hasattr(callback, "status"):  # joblib 1.3 has read the batch already
                self.error = err
                getattr(callback, "parallel")._aborting = True
        batch.ended.set()

    def abort(self) -> None:
        self.has_ended, self.session.dispatcher.read_ahead = True, None
        if self.run is not None:
            self.run.end_plan(self, is_complete=sys.exc_info()[1] is None)
        self.session.abort()

    def end(self) -> None:
        """Issues the warnings of the calls. This runs in the caller's thread."""
        self.abort()  # joblib 1.2 does not abort if the first items cannot be read
        shared, self.shared = self.shared, Presumed()
        shared.check()
        self.differences.update([CHANGED_VALUE] if shared.has_changed else [])
        caught, self.warnings = self.warnings, []
        for one in caught:
            cls = next(cls for cls in map(find_class, one.classes) if cls)
            registry = registries.setdefault(one.filename, {})
            module = one.module or one.filename
            warnings.warn_explicit(one.text, cls, one.filename, one.lineno, module, registry)
        for text in sorted(self.differences):
            warnings.warn(text, RuntimeWarning, stacklevel=3)
        if self.error is not None:
            raise self.error


class SharedArrayError(pickle.PicklingError):
    """An array is mapped to a file, and a call could write to it."""


def refuse_shared_array(value: Any) -> None:
    """joblib's own workers map the same file, so programs use such arrays for their output. Ours would get a copy."""
    numpy = sys.modules.get("numpy")
    if numpy is None or not isinstance(value, numpy.ndarray) or not value.flags.writeable:
        return
    while isinstance(value.base, numpy.ndarray):
        value = value.base
    if isinstance(value.base, mmap.mmap) and getattr(value, "mode", "c") in ("r+", "w+"):
        raise SharedArrayError(
            "the writable memmap %s cannot go to the cluster, because what the calls write would not reach this file. "
            'Return the values instead. If the calls only read it, open it with the mode "r" or "c"' % value.filename
        )


def pickling_error(error: BaseException, stage: str, preview: str) -> BaseException:
    """Returns the exception that joblib's default backend has for an error of pickle."""
    if stage != "arguments" or isinstance(error, pickle.PicklingError):
        return error
    return pickle.PicklingError("Could not pickle the task to send it to the workers: %s" % error)


def standard_error(error: BaseException) -> BaseException:
    """Returns the exception that joblib's default backend has for an error of a call."""
    standard: BaseException
    if type(error) is BrokenProcessPool:
        loky = importlib.import_module("joblib.externals.loky.process_executor")
        has_crashed = getattr(error.__cause__, "reason", None) == "crash"
        standard = (loky.TerminatedWorkerError if has_crashed else loky.BrokenProcessPool)(str(error))
    elif type(error) is KeyboardInterrupt and "joblib.my_exceptions" in sys.modules:  # before joblib 1.3
        standard = sys.modules["joblib.my_exceptions"].WorkerInterrupt()
    else:
        return error
    standard.__cause__ = error.__cause__
    return standard
