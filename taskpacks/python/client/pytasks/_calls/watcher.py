"""Waits for the results of any number of tasks with a few requests, whose answers bring results as they finish.

A request names all of its tasks, so adding one means asking again for the others. Two things keep that cheap: new tasks
join only a request with few tasks, and a future that the program has dropped is no longer asked for."""

from __future__ import annotations

import collections
import contextlib
import itertools
import threading
import time
import weakref
from concurrent.futures import wait
from typing import Any, Iterable, Iterator

from .._base import runtime
from .._base.notices import tell
from .._engine.engine import busy
from .._engine.future import blocking, here, polled
from .._transport.backoff import Backoff
from .._transport.connection import is_temporary
from .._transport.finished import MAX_IDS, FinishedTasks
from .._values.failures import ClusterError
from .._values.files import VALUE_TYPE, File
from .._values.plain import Tagged
from .received import Received

MAX_STREAMS = 4
MAX_LARGE_STREAMS = 16  # the limit instead if many new tasks would mean asking again for many others
MAX_DOWNLOADS = 8  # threads
TOGETHER = 2 << 20  # how many bytes of values share a download
MAX_AHEAD = 64 << 20  # a larger value of an Executor is downloaded when it is unpickled, in bytes
FEW_IDS = 100  # asking again for so many costs little
IDLE = 60.0  # how long a thread waits for work, in seconds
QUICK = 2.0  # a longer wait at the end of the program gets a message, in seconds
TURN = 5.0  # how long one request waits if other ids need their turn, in seconds
MIN_GATHER, MAX_GATHER = 0.001, 0.025  # see Stream.gather; in seconds
GATHER_SHARE = 0.05  # of the time that the other tasks of a request will probably take
SHORT_LINE = 4 << 10  # longer results would fill the connection's buffer while they gather, in bytes
VALUE = VALUE_TYPE.encode()
QUIET, QUIET_CPU = 0.25, 0.025  # a task waits if it has used so little CPU time within so long; in seconds


class Watch(weakref.ref):  # type: ignore[type-arg]  # Python 3.8 cannot subscript it
    """A weak reference to a future, which still knows the task's id when the future is gone."""

    __slots__ = ("id",)
    id: str


class Watcher:
    """Passes the results of tasks to their futures."""

    def __init__(self, nodes: Any) -> None:
        self.nodes = nodes
        self.max_ids = MAX_IDS  # less if the node has a small --max-body
        self.is_closed = False
        self.reset()

    def reset(self) -> None:
        """Forgets everything: a child process does not have the threads of its parent."""
        self.lock = threading.Lock()
        self.streams: list[Stream] = []  # guarded by lock
        self.dropped: collections.deque[Any] = collections.deque()  # the garbage collector appends each dead Watch
        self.held: dict[object, Any] = {}  # futures that must finish even if the program drops them
        self.fetcher = Fetcher(self.nodes)
        self.lends_for: Any = None  # the runtime.Call for which a thread is in lend; guarded by lock
        self.added_at = 0.0

    def add(self, futures: Iterable[Any]) -> None:
        """Waits for the results of futures whose tasks are queued."""
        watches: dict[str, list[Watch]] = {}  # several futures may be for the same task
        for future in futures:
            watch = Watch(future, self.dropped.append)
            watch.id = future.id
            watches.setdefault(watch.id, []).append(watch)
        with self.lock:
            self.forget_dropped()
            try:
                stream = self.choose(len(watches))
            except RuntimeError:  # Python starts no more threads
                if not self.streams:
                    raise
                stream = self.streams[0]
            stream.add(watches)
            call, self.added_at = runtime.runtime.current(), time.monotonic()
            if call is not None and call is not self.lends_for:
                with contextlib.suppress(RuntimeError):
                    threading.Thread(target=self.lend, args=(call,), name="pytasks lend", daemon=True).start()
                    self.lends_for = call

    def open(self) -> None:
        """Starts a thread for the results that an engine is going to need. Some versions of Python start none while the
        end of the program waits for that engine."""
        with self.lock:
            if not self.streams:
                self.streams.append(Stream(self))

    def wait_for_files(self) -> None:
        """Waits for the calls that have a folder, because only this program can bring their files there."""
        futures = {future for future in list(self.held.values()) if future._folder and not future.done()}
        if futures and not runtime.current().id and wait(futures, QUICK).not_done:
            tell("waiting for calls that may write files; Ctrl-C leaves them running, without their files")
        with blocking() if futures else contextlib.nullcontext():
            for future in futures:
                future._wait()

    def lend(self, call: Any) -> None:
        """Lends the CPUs of a task that has unfinished calls, while it does not use them. It may be waiting in a way
        that no future notices, such as for a queue that callbacks fill."""

        def has_calls() -> bool:
            with self.lock:
                self.forget_dropped()
                # A loop around cluster.task(id) drops each of its futures.
                has_any = any(stream.watches for stream in self.streams) or time.monotonic() - self.added_at < 4 * QUIET
                if self.lends_for is call and not (has_any and runtime.runtime.current() is call):
                    self.lends_for = None
                return self.lends_for is call

        def is_quiet() -> bool:
            used = time.process_time() - polled[0]
            time.sleep(QUIET)
            return time.process_time() - polled[0] - used < QUIET_CPU and has_calls()

        while has_calls():
            if is_quiet():
                with runtime.waiting():
                    while is_quiet():
                        pass

    def close(self) -> None:
        """Stops waiting, because the call whose token it uses has ended."""
        with self.lock:
            self.is_closed, left = True, []
            for stream in self.streams:
                left += [watch() for watches in stream.give_up().values() for watch in watches]
                stream.changed.notify()
        for future in [future for future in left if future is not None]:
            future.fail(ClusterError(
                "The call that has submitted this task has ended, and so has its token. Keep the id instead of the"
                " future, and use cluster.task(id)."
            ))

    def choose(self, count: int) -> Stream:
        """Returns the stream for so many new tasks. The caller holds the lock."""
        by_size = sorted(self.streams, key=lambda stream: len(stream.watches))
        if not by_size or by_size[0].watches and len(by_size) < MAX_STREAMS:
            self.streams.append(Stream(self))
            return self.streams[-1]
        smallest = by_size[0]
        if min(count, len(smallest.watches)) > FEW_IDS and len(by_size) < MAX_LARGE_STREAMS:
            self.streams.append(Stream(self))
            return self.streams[-1]
        if len(by_size) > 1 and len(smallest.watches) > max(FEW_IDS, 4 * count):
            by_size[1].add(smallest.give_up())
        return smallest

    def forget_dropped(self) -> None:
        """Stops waiting for futures that are gone. The caller holds the lock."""
        while self.dropped:
            id = self.dropped.popleft().id
            for stream in self.streams:
                if id in stream.watches:
                    stream.watches[id] = [watch for watch in stream.watches[id] if watch() is not None]
                    if not stream.watches[id]:
                        del stream.watches[id]


class Stream:
    """A thread that waits for the results of some tasks. The lock of the Watcher guards its fields."""

    def __init__(self, watcher: Watcher) -> None:
        self.watcher = watcher
        self.changed = threading.Condition(watcher.lock)
        self.watches: dict[str, list[Watch]] = {}  # of the tasks without a result, by id
        self.response: Any = None  # from which the thread reads
        self.outdated = False  # the current request lacks tasks
        self.retired = False
        threading.Thread(target=self.run, name="pytasks results", daemon=True).start()

    def add(self, watches: dict[str, list[Watch]]) -> None:
        """Waits for more tasks. The caller holds the lock."""
        if len(self.watches) < self.watcher.max_ids:  # otherwise they wait for their turn
            self.interrupt()
        for id, more in watches.items():
            self.watches.setdefault(id, []).extend(more)
        self.changed.notify()

    def give_up(self) -> dict[str, list[Watch]]:
        """Removes all tasks and returns them. The caller holds the lock."""
        watches, self.watches = self.watches, {}
        self.interrupt()
        return watches

    def interrupt(self) -> None:
        self.outdated = True
        if self.response is not None:
            self.response.close()

    def retire(self) -> None:
        """Lets a new thread take over. This one ends after its callback."""
        streams = self.watcher.streams
        with self.changed:
            if not self.retired:
                successor = streams[streams.index(self)] = Stream(self.watcher)
                successor.add(self.give_up())
                self.retired = True

    def run(self) -> None:
        here.hand_over = self.retire
        backoff = Backoff()
        while ids := self.next_ids(backoff):
            try:
                if self.read(ids):
                    backoff.reset()
                elif not backoff.reconnect():
                    raise ClusterError(
                        "The result did not arrive: the connection to the cluster breaks every time. The task may still"
                        " run; cluster.task(id) finds it."
                    )
            except BaseException as err:  # nobody else would notice
                if isinstance(err, ClusterError) and err.status == 413 and len(ids) > 1:
                    self.watcher.max_ids = len(ids) // 2
                    continue
                for id in ids:
                    self.fail(id, err)
                backoff.reset()

    def next_ids(self, backoff: Backoff) -> list[str]:
        """Waits for work, and returns the ids for the next request. Returns none if the thread must end."""
        with self.changed:
            self.watcher.forget_dropped()
            while not self.watches:
                if self.retired:
                    return []
                if self.watcher.is_closed or not self.changed.wait(IDLE) and not self.watches and not busy:
                    self.watcher.streams.remove(self)
                    return []
                backoff.reset()
            self.outdated = False
            ids = list(itertools.islice(self.watches, self.watcher.max_ids))
            if len(ids) < len(self.watches):
                for id in ids:  # the others are next
                    self.watches[id] = self.watches.pop(id)
            return ids

    def read(self, ids: list[str]) -> bool:
        """Asks for results, and passes them on. Returns False if the answer has ended early without any."""
        answer = FinishedTasks(self.watcher.nodes, ids)
        response, began, first_result = answer.response, time.monotonic(), 0.0
        try:
            with self.changed:
                if self.outdated:
                    return True
                self.response = response
            for tasks in answer:
                for task, line in tasks:
                    self.deliver(task, line)
                left = answer.left
                with self.watcher.lock:
                    self.watcher.forget_dropped()
                    waiting = len(self.watches)
                # Some of these tasks may take days, so the ids that are not in the request get their turn.
                if waiting > left > 0 and (left < len(ids) // 2 or time.monotonic() - began > TURN):
                    return True
                if left and not waiting:
                    return True
                if len(ids) > FEW_IDS and tasks and len(tasks[-1][1]) < SHORT_LINE:
                    first_result = first_result or time.monotonic()
                    self.gather(response, (time.monotonic() - first_result) * left / (len(ids) - left))
            return answer.left < len(ids) or self.outdated
        finally:
            with self.changed:
                self.response = None
            response.close()

    def gather(self, response: Any, time_left: float) -> None:
        """Lets the next results of a large request gather. Waking this thread and the program for each one would cost
        more than all their other work. New tasks end the pause."""
        pause = min(MAX_GATHER, time_left * GATHER_SHARE)
        if pause >= MIN_GATHER and response.response.is_drained():
            with self.changed:
                if not self.outdated:
                    self.changed.wait(pause)

    def deliver(self, task: Any, line: bytes) -> None:
        """Passes a task to its futures. line is its JSON."""
        futures = self.take(task["id"])
        has_files = task.get("status") == "SUCCESS" and (type(task) is Tagged and b'"preview"' in line or VALUE in line)
        fetches = has_files and "readers" not in task and not all(future._is_input for future in futures)
        has_check = "status" in task and any(
            future._is_outdated or future._folder and future._folder.check_for(task) for future in futures
        )
        if fetches or has_check or "changes" in task and any(future._folder for future in futures):
            if fetches:
                task.pop("args", None)
            self.watcher.fetcher.add(futures, task, fetches)
            return
        for future in futures:
            try:
                if "status" in task:
                    future.finish(task)
                else:
                    future.fail(ClusterError(task["message"], task["code"], 404 if task["code"] else 0))
            except Exception as err:
                future.fail(err)

    def fail(self, id: str, err: BaseException) -> None:
        for future in self.take(id):
            future.fail(err)

    def take(self, id: str) -> list[Any]:
        """Removes a task and returns its futures."""
        with self.watcher.lock:
            watches = self.watches.pop(id, ())
        return [future for watch in watches if (future := watch()) is not None]


class Fetcher:
    """Finishes futures whose results or changes are in files, which it downloads as soon as their tasks have finished.
    A Stream has other futures to serve. And the program may ask much later, when the cluster has deleted the task."""

    def __init__(self, nodes: Any) -> None:
        self.nodes = nodes
        self.has_batches = True  # until the cluster has refused one
        self.lock = threading.Lock()
        # The futures of each task, the task, and its small values unless they are fetched, or None if its result is not
        # wanted yet. Guarded by lock.
        self.waiting: collections.deque[tuple[list[Any], Any, Any]] = collections.deque()
        self.threads: set[threading.Thread] = set()  # those that count toward MAX_DOWNLOADS; guarded by lock

    def add(self, futures: list[Any], task: Any, fetches: bool) -> None:
        """Takes the futures of a finished task, and the task as the API describes it. Unless fetches, it gets only the
        changes to the folder."""
        small = [file for file in values_in(task.get("result")) if file.size <= TOGETHER // 2] if fetches else None
        with self.lock:
            self.waiting.append((futures, task, small))
        self.start()

    def start(self) -> None:
        thread = threading.Thread(target=self.run, name="pytasks downloads", daemon=True)
        with self.lock:
            if not self.waiting or len(self.threads) >= MAX_DOWNLOADS:
                return
            self.threads.add(thread)
        try:
            thread.start()
        except RuntimeError:  # the program ends, or has too many threads
            with self.lock:
                self.threads.discard(thread)
            while self.finish_next():
                pass

    def hand_over(self) -> None:
        """Lets another thread continue while a done-callback waits in this one."""
        with self.lock:
            self.threads.discard(threading.current_thread())
        self.start()

    def run(self) -> None:
        here.hand_over = self.hand_over
        while self.finish_next():
            pass

    def finish_next(self) -> bool:
        """Finishes the futures of one task. Returns False if there is none."""
        with self.lock:
            if not self.waiting:
                self.threads.discard(threading.current_thread())
                return False
            futures, task, small = self.waiting.popleft()
            others, size = [], sum(file.size for file in small or ())
            while small and self.has_batches and self.waiting and self.waiting[0][2] and size < TOGETHER:
                others.append(self.waiting.popleft())
                small += others[-1][2]
                size += sum(file.size for file in others[-1][2])
        try:
            self.fetch_together(small or [], others)
            for future in [one for one in futures if one._is_outdated]:
                is_outdated, future._is_outdated = future._is_outdated, None
                if is_outdated(self.nodes, task):
                    futures.remove(future)
            if not futures:
                return True
            for folder in {future._folder for future in futures if future._folder}:
                if reuse := folder.check_for(task):
                    reuse.check_new(task)
                if "changes" in task:
                    folder.receiver.receive(self.nodes, task)
            if small is not None and type(task) is Tagged:
                task["result"] = Received(task["result"])
                task["result"].load()
            elif small is not None:  # an Executor unpickles it in its own thread
                for file in values_in(task["result"]):
                    if file.size <= MAX_AHEAD:
                        fetch_ahead(file)
            for future in futures:
                future.finish(task)
        except BaseException as err:  # nobody else would notice
            for future in futures:
                future.fail(explain(err, task["id"]))
        return True

    def fetch_together(self, files: list[Any], others: list[tuple[list[Any], Any, list[Any]]]) -> None:
        """Downloads small values. The other tasks that they are from wait again, because a callback may block."""
        from .._transport.downloads import fetch_together
        from .._transport.transfer import BATCH_FILES

        try:
            for start in range(0, len(files), BATCH_FILES) if len(files) > 1 and self.has_batches else ():
                fetch_together(self.nodes, files[start:start + BATCH_FILES])
        except ClusterError as err:  # each file is asked for again
            self.has_batches = is_temporary(err)
        finally:
            with self.lock:
                self.waiting.extendleft((futures, task, []) for futures, task, _ in reversed(others))
            if others:
                self.start()


def fetch_ahead(file: Any) -> None:
    try:
        file._fetched = file._buffer()
    except ClusterError as err:
        if err.code != "value_lost":  # the Executor finds that out, too, and repeats the call
            raise


def values_in(tree: Any) -> Iterator[Any]:
    """Yields the Files in a result that hold its values. The program decides when to fetch other Files."""
    if type(tree) is File:
        if tree.type == VALUE_TYPE and type(tree.size) is int:
            yield tree
    elif type(tree) in (list, dict):
        for part in tree.values() if type(tree) is dict else tree:
            if type(part) in (list, dict, File):
                yield from values_in(part)


def explain(err: BaseException, id: str) -> BaseException:
    if not isinstance(err, ClusterError):
        return err
    text = "Task %s has succeeded, but its result is in a file that did not arrive: %s" % (id, err)
    return ClusterError(text, err.code, err.status)
