"""Many calls of one task."""

import collections
import concurrent.futures
import itertools
import json
import operator
import os
import queue
import sys
import time
import weakref

from .._base import interruptible, runtime
from .._base.forms import parse_bool
from .._base.unread_calls import Loss, log
from .._calls import submitter
from .._calls.arguments import Shared, share, share_repeated
from .._calls.cancel import cancel
from .._calls.future import TaskFuture
from .._engine.future import blocking
from .._runs import calls as in_run, names
from .._runs.run import Run, new_name
from .._values.failures import ClusterError, InvalidCall, RunCancelled

REMEMBERED = 1_000_000  # calls that again can repeat
MAX_UNREAD = 1_000_000  # calls that a map starts by itself if nobody reads it; a longer range stands for "endless"
FIXED = (list, tuple, range, itertools.repeat)  # unlike a generator, these cannot change an object between two calls
SLOW_INPUT = 0.5  # an input is slow if it takes this many seconds to provide one window of items


class TaskMap:
    """The results of map. Iterate over it with for, or with async for.

    task.map(xs) calls task(x) for every x, and task.map(xs, ys) calls task(x, y), like the built-in map.
    The first calls start at once, and others when results are taken, so xs may be endless. If nobody takes
    any result, all calls for a list or a range still run.

    ordered=False yields each result as soon as it is there.
    errors says what happens if a task fails: "raise" raises its exception and cancels the other tasks,
    "return" yields the exception instead of a result, and "skip" yields nothing.
    unpack=True expects all arguments of a call in one item: a tuple, or a dict with their names.
    window is how many tasks may be started before their results are taken.
    progress=False hides the progress, and what the tasks print. By default, both show on terminals and in notebooks.
    Other named arguments go to every call. So do these, if the function has a parameter with that name. Then
    set the option with task.options(window=10).map(xs).
    """

    def __init__(
        self, task, iterables, *, ordered=True, errors="raise", unpack=False, window=5000, progress=None, **same
    ):
        self._set_up(task, iterables, same, ordered, errors, unpack, window, progress)

    @classmethod
    def _of(cls, task, iterables, options, same):
        """Returns a TaskMap. Unlike the constructor, this allows any names in same."""
        run = cls.__new__(cls)
        run._set_up(task, iterables, same, **options)
        return run

    def _set_up(self, task, iterables, same, ordered=True, errors="raise", unpack=False, window=5000, progress=None):
        ordered, unpack, progress = (
            parse_bool(value) if isinstance(value, str) else value for value in (ordered, unpack, progress)
        )
        if errors not in ("raise", "return", "skip"):
            raise ValueError('errors=%r: use "raise", "return" or "skip"' % (errors,))
        if not iterables or unpack and len(iterables) > 1:
            raise TypeError("map needs one iterable" + ("" if unpack else ", or several"))
        if type(window) is not int or window < 1:
            raise ValueError("window=%r: use a whole number, 1 or more" % (window,))
        self.task = copy_of(task)
        self.task.cluster = task.cluster._chosen()  # after pytasks.local() has ended, its calls must not go elsewhere
        try:
            self.task.settings = self.task.current_settings()
        except ClusterError as err:  # if no node answers, the calls report that
            if not getattr(err, "_is_for_future", False):
                raise
        self.settings = {"ordered": ordered, "errors": errors, "window": window, "progress": progress}
        self.task.is_fixed = all(type(items) in FIXED for items in iterables)
        sizes = [size_of(items) for items in iterables]
        calls = map(arguments, iterables[0]) if unpack else ((args, {}) for args in zip(*iterables))
        same = {name: share(value) for name, value in same.items()}
        self._shared = [value for value in same.values() if type(value) is Shared]
        if (unpack or len(iterables) > 1) and self.task.is_fixed:
            calls = share_repeated(calls, self._shared)
        self._begin(((args, {**same, **named}) for args, named in calls) if same else calls,
                    None if None in sizes else min(sizes), min((size for size in sizes if size is not None), default=None))

    def _begin(self, calls, total, most):
        """calls yields the arguments of a call, or the id of a task that has succeeded before. total is their number,
        and most a limit for it. Both are None if they are unknown."""
        self._calls, self._total, self._most = calls, total, most
        self._started = 0  # how many items of calls were taken
        self._exhausted = self._slow = False  # about calls
        self._past = []  # for again: the id of each task that has succeeded, and the arguments of the other calls
        self._open = collections.OrderedDict()  # futures whose results were not taken yet, with their index
        self._join_run()
        self._finished = Finished(self.settings["ordered"], self._run)
        self._iterated = self._looped = self._closed = False
        self._settled = False  # whether the program needs no message about calls that do not run
        self._process, self._scope = os.getpid(), runtime.scope()
        try:
            self._start_calls()
        except BaseException:  # KeyboardInterrupt, or an argument that JSON cannot represent
            self.close()
            raise
        maps[id(self)] = self

    def _join_run(self):
        """Chooses the run: the program's, or else one of its own."""
        task = self.task = copy_of(self.task)  # again shares it with another map
        nodes, self._key, reference = task.cluster._queue.nodes, object(), weakref.ref(self)
        run = names.chosen(nodes, task._options.get("run"))
        self._owns_run = run is None
        self._run = task.run = run = run or Run(nodes, new_name(task.type.rpartition(".")[2]), self.settings["progress"])
        if run.is_remote:
            task._written = {**task._written, "run": json.dumps(run.name)}
        run.plan(self._key, self._total)
        if run.output is not None:
            run.tasks[self._key] = lambda: in_run.oldest(list(getattr(reference(), "_open", ())))

    def _leave_run(self):
        self._run.end_plan(self._key, self._exhausted)
        self._run.tasks.pop(self._key, None)
        if self._owns_run:
            self._run.end()

    def _start_calls(self):
        window = self.settings["window"]
        if len(self._open) <= window * 3 // 4:  # a few larger requests are faster than many small ones
            self._start(window - len(self._open), results_first=True)

    def _start(self, count, results_first=False):
        """Starts up to count calls. With results_first, it stops if the input is slow and a result is there.

        The input is read in the caller's thread, because it may be tied to that thread, like a cursor of sqlite3."""
        found, waited, run, counted = [], 0.0, self._run, self._started
        try:
            for _ in range(count):
                if self._exhausted or self._closed or results_first and self._slow and self._has_result():
                    return
                began = time.monotonic()
                call = next(self._calls, None)
                took = time.monotonic() - began
                waited += took
                self._slow = self._slow or waited > SLOW_INPUT
                if call is None:
                    self._exhausted = True
                    return
                self._started += 1
                if self._past is not None:
                    self._past.append(call)
                    if len(self._past) > REMEMBERED:
                        self._past = None
                if isinstance(call, str):
                    future = TaskFuture(self.task.cluster._queue, id=call)
                    future._is_earlier = True
                    found.append(future)
                else:
                    future = self._submit(*call)
                if run.output is not None or self._slow or self._started % 256 == 1:  # each call would cost time
                    run.add(self._started - counted, self._key)
                    counted = self._started
                    in_run.follow(run, future)
                self._open[future] = self._started - 1
                future._when_done(self._finished.add)
                if self._closed:  # by another thread, which has not seen this future
                    self.close()
                elif results_first and self._slow and len(self._open) == 1:
                    concurrent.futures.wait([future], min(took / 4, SLOW_INPUT))  # it may be faster than the next item
        finally:
            if counted < self._started:
                run.add(self._started - counted, self._key)
            if self._exhausted:
                run.end_plan(self._key)
            if found:
                found[0].queue.watcher.add(found)

    def _has_result(self):
        """Reports whether the next result can be taken without waiting."""
        if self.settings["ordered"]:
            return bool(self._open) and next(iter(self._open)).done()
        return not self._finished.futures.empty()

    def _submit(self, args, named):
        try:
            return self.task.start(args, named)
        except TypeError as err:
            if len(args) == 1 and isinstance(args[0], (tuple, dict)) and "missing" in str(err):
                raise TypeError("%s. If %r has all arguments of a call, add unpack=True" % (err, args[0])) from None
            raise

    def __iter__(self):
        self._looped = True
        return self

    def __next__(self):
        self._iterated = True
        while True:
            try:
                self._start_calls()
            except BaseException:
                self._settled = True  # the error says that calls are missing
                raise
            if not self._open:
                self._finished.wait_for(self._started)
                self._leave_run()
                raise StopIteration
            try:
                future = self._next_future()
            except BaseException as err:  # KeyboardInterrupt, or TaskStopped in a task
                left = sum(not future.done() for future in self._open)
                self.close()
                if isinstance(err, KeyboardInterrupt) and not self._run.is_left:
                    print("pytasks: cancels %d calls; again() repeats what is missing" % left, file=sys.stderr)
                raise
            if future not in self._open:
                raise StopIteration  # another thread has called close
            index = self._open.pop(future)
            error = concurrent.futures.CancelledError() if future.cancelled() else future.exception()
            if error is None:
                if self._past is not None:
                    self._past[index] = future.id
                return future.result()
            if isinstance(error, InvalidCall):
                error.args = ("item %d of map, counted from 0: %s" % (index, error),)
            if self.settings["errors"] == "raise" or isinstance(error, RunCancelled):
                self.close()
                raise error
            if self.settings["errors"] == "return":
                return error
            if not future.is_queued() and not future.cancelled():
                log.error("map skips a call of %s that was not submitted: %s", self.task.type, error)

    def _next_future(self):
        """Waits for the next future that is finished."""
        if self.settings["ordered"]:
            future = next(iter(self._open))
            if not future.done():
                with blocking():
                    future._wait()
            return future
        with blocking():
            while True:
                try:
                    return self._finished.futures.get(timeout=interruptible.STEP)
                except queue.Empty:
                    pass

    def again(self):
        """Repeats only the calls that failed or whose results you have not got yet. Returns a TaskMap with the
        results of all calls."""
        if self._past is None:
            raise ValueError("again works for up to %d calls" % REMEMBERED)
        run = TaskMap.__new__(TaskMap)
        run.task, run.settings, run._shared = self.task, self.settings, self._shared
        for value in self._shared:  # the program may have repaired it
            value.written.clear()
        self._settled = True  # the new map takes over the rest
        for future in self._open:
            future._acknowledge()
        run._begin(itertools.chain(self._past[:], self._calls), self._total, self._most)
        return run

    def close(self):
        """Cancels the tasks whose results were not taken yet, and starts no others."""
        self._close()

    def _close(self, is_dropped=False):
        self._closed = True
        futures, self._open = list(self._open), collections.OrderedDict()
        for future in futures:
            future._acknowledge()
        unfinished = sum(not future.done() for future in futures)
        if unfinished and not self._run.keeps_tasks():
            self._finished.is_closed = True
            self._run.ended(dropped=unfinished)
            if is_dropped and self._run.earlier is not None:  # Ctrl-C in the body of a loop looks like break
                self._run.abandoned += futures
            else:
                cancel(futures)
        self._leave_run()

    def __del__(self):
        # A child process must not start or cancel the tasks of its parent.
        if getattr(self, "_process", None) != os.getpid() or sys.is_finalizing():
            return
        self._settle(cancels=self._iterated)
        if self._iterated and self._open:
            self._close(is_dropped=True)  # as when you leave the loop
        elif hasattr(self, "_run"):
            self._leave_run()

    def _settle(self, failed=False, cancels=False):
        """Runs when the program drops the map or ends. It starts the rest of a map that nobody has read, or says which
        calls do not run. failed is True if an exception ends the program, and cancels if unfinished tasks are about to
        be cancelled."""
        if self._closed or self._settled:
            return
        if self._iterated:
            self._warn_about_rest(cancels)
            return
        self._settled = True
        finite = self._most is not None and self._most <= MAX_UNREAD
        why = "nobody has read the results, and the items may be endless. Pass a list, or loop over the map"
        try:
            if failed:
                if self._exhausted or self._started == self._most:
                    return
                why = "an exception came before the results were read"
            else:
                self._start((self._most if finite else self.settings["window"]) - self._started)
                following = [] if self._exhausted else list(itertools.islice(self._calls, 1))
                self._calls = itertools.chain(following, self._calls)  # the map may still be read
                if not following:
                    return
        except BaseException as err:  # a destructor cannot raise it
            why = "%s: %s" % (type(err).__name__, err)
        what = "the rest of a map of %s after %d calls" % (self.task.type, self._started)
        Loss(what, why, max(1, (self._total or 0) - self._started)).report()

    def _warn_about_rest(self, cancels):
        """Says that the program has stopped reading before all calls ran."""
        if self._looped and (self._most is None or self._most > MAX_UNREAD):
            return  # leaving the loop is the only way to end an endless map
        unfinished = sum(not future.done() or not future.is_queued() for future in list(self._open)) if cancels else 0
        if not unfinished and (self._exhausted or self._started == self._most):
            return
        self._settled = True
        count = "some" if self._total is None else unfinished + self._total - self._started
        log.warning(
            "a map of %s was not read to its end, which stops %s of its calls. If you want that, call its close()",
            self.task.type, count,
        )

    def __aiter__(self):
        self._looped = True
        return self

    async def __anext__(self):
        import asyncio

        end = object()
        try:
            result = await asyncio.get_running_loop().run_in_executor(None, next, self, end)
        except asyncio.CancelledError:
            self.close()  # wakes the thread in next, which the event loop waits for before it closes
            raise
        if result is end:
            raise StopAsyncIteration
        return result


class Finished:
    """The finished futures of a TaskMap. It has no reference to the TaskMap, so that Python deletes the TaskMap as
    soon as the program leaves the loop."""

    def __init__(self, ordered, run):
        self.run, self.count = run, 0
        self.is_closed = False  # the map has counted the rest as dropped
        self.futures = None if ordered else queue.SimpleQueue()  # those whose results were not taken yet

    def add(self, future):
        """Runs in the threads that get the results."""
        with self.run.lock:
            self.count += 1
            if not self.is_closed:
                in_run.count(self.run, future)
        if self.futures is not None:
            self.futures.put(future)

    def wait_for(self, count):
        """Waits a moment for add: a future is done before its callbacks run."""
        for _ in range(100):
            if self.count < count and not self.is_closed:
                time.sleep(0.001)


maps: "weakref.WeakValueDictionary[int, TaskMap]" = weakref.WeakValueDictionary()  # that the program has kept


def settle_all(failed):
    """Runs at the end of the program, and of each task."""
    for reference in maps.valuerefs():
        run = reference()
        if run is not None and run._process == os.getpid() and run._scope is runtime.scope():
            run._settle(failed)


submitter.before_flush.append(settle_all)


def copy_of(task):
    copy = object.__new__(type(task))  # copy.copy would import the program's copyreg.py, if it has one
    vars(copy).update(vars(task))
    return copy


def size_of(items):
    """Returns how many items there are, or None if that is unknown."""
    try:
        if hasattr(items, "__len__"):
            return len(items)
        size = operator.length_hint(items, -1)  # the iterators of lists and ranges know it
    except Exception:  # a huge range, tqdm around a generator, or a class without a real __len__
        return None
    return size if size >= 0 else None


def arguments(item):
    """Returns the positional and the named arguments of a call."""
    return ((), item) if isinstance(item, dict) else (tuple(item), {})


TaskMap.__module__ = "pytasks"
