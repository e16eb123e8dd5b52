"""Sends waiting calls to the cluster as workers become free, and passes their outcomes on.

Only a few tasks are in the cluster at a time. So a call that waits can be cancelled at no cost, the size of chunks can
follow what calls really take, and no map fills the queue."""

from __future__ import annotations

import atexit
import collections
import functools
import heapq
import json
import math
import os
import sys
import threading
import time
import weakref
from concurrent.futures import CancelledError, Future
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Deque, Dict, List, Optional, Set, Tuple
from urllib.parse import quote

from .. import stored
from .._base import interruptible, runtime
from .._base.unread_calls import Loss, log
from .._calls import cancel, submitter
from .._calls.future import FINAL, TaskFuture
from .._calls.submission import Submission
from .._calls.submitter import is_too_large
from .._runs.calls import oldest
from .._runs.run import Run
from .._transport.features import UPGRADE, refusal
from .._values.failures import ClusterError, RunCancelled
from .._values.files import VALUE_TYPE
from . import answers, display, graph, resume
from .envelope import Answer, Failure, Request, configured_loggers, seal, unseal
from .futures import take_unsent, unsent
from .jobs import LONGEST, Call, Calls, Single
from .live import Printer, is_output_seen
from .store import Store, Upload
from .window import FIRST_WINDOW, Pace, ask, cluster_slots

LINGER = 1.0  # how long the thread waits for more work, in seconds
MAX_UNSENT = 100
MAX_WEIGHT = 1_000_000  # the cluster counts no more calls in one task
REFUSES_ALL = (0, 401, 403, 502, 503, 504)  # after these statuses, other calls would fail in the same way


class Chunk:
    """The calls of one task."""

    def __init__(self, job: Calls, calls: List[Call], worker: int) -> None:
        self.job, self.calls = job, calls
        self.worker = worker  # the number that its process has; only a successor in the cluster has the same
        self.has_successor = False  # a chunk that waits for this one has taken over its number
        self.task: Any = None  # a TaskFuture
        self.sent_at = time.monotonic()
        self.printer: Optional[Printer] = None
        self.earlier = ""  # the id of the task that has these calls, if an earlier start of the run has sent them
        self.positions: List[int] = []  # of the calls in that task


def weight_of(calls: List[Call]) -> int:
    """Returns how many calls of the program these are. Only those with a task of their own stand for several."""
    return sum(call.weight for call in calls) if calls and calls[0].weight > 1 else len(calls)


class Dispatcher:
    """Its thread ends soon after the work. Outcomes are delivered from that thread, without the lock."""

    def __init__(
        self, store: Store, reader: answers.Reader, workers: str, max_workers: Optional[int], options: Dict[str, Any],
        breaks: bool,
    ) -> None:
        self.store, self.workers = store, workers
        self.queue: Any = None  # that of the cluster; set before the first call
        self.max_workers, self.options, self.breaks = max_workers, options, breaks
        self.reader, self.cleaner = reader, Cleaner()
        self.slots = self.window = max_workers or FIRST_WINDOW  # how many tasks can run, and be in the cluster
        self.pace = Pace()
        self.has_reused = False  # it has taken results from an earlier start
        self.max_bytes = math.inf  # of the calls in a chunk; less after one was too large
        self.pins_numbers = False  # each number has processes of its own
        self.loggers: Dict[str, Any] = {}  # as they were when the work began
        self.wait_at_exit = True  # the end of the program waits for the calls, instead of aborting them
        self.changed = threading.Condition()  # guards the following
        self.jobs: Deque[Calls] = collections.deque()  # those with waiting calls
        self.running: Set[Chunk] = set()
        self.users: Dict[int, int] = {}  # how many running chunks have each number
        self.blocked: Set[int] = set()  # the numbers of those that were sent before their inputs had ended
        self.graph = graph.Graph(self)
        self.free: List[int] = []  # a heap of the numbers that chunks have given back
        self.finished: Deque[Chunk] = collections.deque()
        self.thread: Optional[threading.Thread] = None  # None if there is no work
        self.spare: Optional[threading.Thread] = None  # the thread while it waits for more
        self.shown: Set[Run] = set()  # those that can ask for its tasks, until the thread ends
        self.is_closed = False  # no more work will come
        self.broken: Optional[BaseException] = None
        self.scope: Optional[runtime.Scope] = None  # of the thread

    def add(self, job: Calls, calls: List[Call]) -> None:
        run, chunk = job.run, None
        if run.earlier is not None and calls:
            run.earlier.cancel_outdated(self.queue, job.type_for(calls[0]), calls[0].code.release)
            calls = resume.with_keys(run.earlier, job, calls)
        with self.changed:
            if self.thread is not None and self.scope is not runtime.scope():  # it has the token of another call
                raise RuntimeError("another call of a task with concurrency uses this pool: create one in each call")
            self.scope = runtime.scope()
            if run.output is not None and run not in self.shown:
                self.shown.add(run)
                run.tasks[self] = functools.partial(self.tasks_of, run)
            job.waiting.extend(calls)
            if job.inputs:
                self.graph.add(job)
            elif not job.is_listed:
                job.is_listed = True
                self.jobs.append(job)
            error = self.broken or (CancelledError() if (job.parent or job).is_cancelled else None)
            if error is None and self.thread is None:
                self.start()
                if isinstance(job, Single) and not (run.earlier or job.inputs or calls[0].code.reads_number):
                    chunk = self.take(job)
            if job.inputs or chunk is None and self.has_room() and not (job.paused_at and job.is_growing):
                self.changed.notify_all()
        if error is not None:  # it has happened while the caller prepared the calls
            self.drop(error, job)
        elif chunk is not None and isinstance(job, Single):
            self.send_alone(job, chunk)

    def has_room(self) -> bool:
        return len(self.users) - len(self.blocked) < self.window

    def has_work(self) -> bool:
        return bool(self.running or self.jobs or self.graph.held)

    def line_up(self, job: Calls, is_first: bool) -> None:
        with self.changed:
            if not job.is_listed:
                job.is_listed = True
                (self.jobs.appendleft if is_first else self.jobs.append)(job)

    def send_now(self, job: Calls, after: Optional[Chunk], is_blocked: bool) -> None:
        """Sends a job with one call, even if the window is full. It takes over the worker of the chunk after."""
        with self.changed:
            chunk = self.take(job, after) if job.waiting and self.broken is None else None
            if chunk is not None and is_blocked and after is None:
                self.blocked.add(chunk.worker)
        if chunk is not None:
            self.send(chunk)

    def start(self) -> None:
        """Finds a thread for new work. The caller holds the lock."""
        self.loggers = configured_loggers()
        thread, self.spare = self.spare, None
        if thread is None:
            thread = threading.Thread(target=self.run, name="pytasks executor", daemon=True)
            thread.start()
        self.thread = thread
        active.add(self)

    def send_alone(self, job: Single, chunk: Chunk) -> None:
        """Sends the only call from the program's thread. If that waits for the result next, one request is enough."""

        def send(timeout: Optional[float]) -> None:
            try:
                task._send(timeout)
            except BaseException:  # Ctrl-C may have interrupted the callback
                if task.done():
                    self.finish(chunk)
                raise

        try:
            task = self.send(chunk, is_urgent=False)
        except BaseException:
            self.fail(chunk, BrokenProcessPool("The program was interrupted."), was_queued=True)
            raise
        if task is not None and not job.future.done():
            job.future._send = send

    def tasks_of(self, run: Run) -> List[Any]:
        with self.changed:
            chunks = sorted(self.running, key=lambda chunk: chunk.calls[0].number)
            return oldest(chunk.task for chunk in chunks if chunk.job.run is run)

    def drop(self, error: BaseException, only: Optional[Calls] = None) -> None:
        """Fails the waiting calls of one job, or of all."""
        with self.changed:
            held = [] if only and only.inputs else [job for job in self.graph.held if only in (None, job.parent)]
            dropped = {job: list(job.waiting) for job in (*([only] if only else self.jobs), *held)}
            for job in dropped:
                job.waiting.clear()
                self.graph.held.discard(job)
            self.changed.notify_all()
        for job, calls in dropped.items():
            if calls:
                job.run.ended(dropped=weight_of(calls))
                guard(job.fail, calls, error)

    def abort(self, error: BaseException, waiting: Optional[BaseException] = None, by_key: bool = False) -> None:
        """Fails all calls, and cancels their tasks in the background. waiting is another error for unsent calls.
        by_key means that Ctrl-C has ended the program."""
        with self.changed:
            self.broken = self.broken or error
            chunks, self.running = self.running, set()
            self.graph.early.clear()
        tasks = [chunk.task for chunk in chunks if not chunk.job.run.keeps_tasks(by_key) and chunk.task is not None]
        if tasks:
            cancel.cancel(tasks)
        self.drop(waiting or error)
        for chunk in chunks:
            chunk.job.run.ended(dropped=weight_of(chunk.calls))
            guard(chunk.job.fail, chunk.calls, error)

    def join(self, timeout: Optional[float] = None) -> bool:
        """Waits until all calls are done. Returns False if the time is up, or if a callback calls this."""
        if self.thread is threading.current_thread():
            return False
        try:
            return interruptible.wait_for(self.changed, lambda: self.thread is None, timeout)
        except BaseException:
            self.interrupt()
            raise

    def interrupt(self, by_key: bool = False) -> None:
        """Ctrl-C also reaches the workers of a local pool."""
        self.abort(BrokenProcessPool("The program was interrupted."), CancelledError(), by_key)

    def run(self) -> None:
        with runtime.waiting():  # inside a task, the calls may need its CPUs
            while True:
                try:
                    if not self.step():
                        return
                except BaseException as err:  # nobody else would notice
                    self.abort(answers.broken_by(err, "The executor has failed"))

    def rest(self) -> bool:
        """Notes that the work is done, and reports whether there is more after a while. The caller holds the lock."""
        thread, self.thread = self.thread, None
        active.discard(self)
        while self.shown:
            self.shown.pop().tasks.pop(self, None)
        self.changed.notify_all()
        if hasattr(runtime.runtime, "pack"):  # a task would seem to wait
            return False
        self.spare = thread
        self.changed.wait_for(lambda: self.spare is not thread or self.is_closed, LINGER)
        if self.spare is thread:
            self.spare = None
        return self.thread is thread

    def close(self) -> None:
        with self.changed:
            self.is_closed = True
            self.changed.notify_all()

    def step(self) -> bool:
        """Does the next piece of work. Returns False if there is no more."""
        with self.changed:
            while True:
                while self.jobs and not self.jobs[0].waiting:
                    self.jobs.popleft().is_listed = False
                can_send = bool(self.jobs) and self.has_room() and self.broken is None
                pause = self.jobs[0].pause() if can_send else 0.0
                can_send = can_send and not pause
                if can_send or self.finished or self.graph.due:
                    break
                if self.has_work():
                    self.changed.wait(pause or None)
                elif not self.rest():
                    return False
            due = self.graph.due.popitem(last=False)[0] if self.graph.due else None
            chunk = None if due else self.take(self.jobs[0]) if can_send else self.finished.popleft()
        if due is not None:
            self.graph.visit(due)
        elif chunk is None or chunk not in self.running:
            pass
        elif can_send:
            self.send(chunk)
            if self.pins_numbers or self.max_workers is None and self.jobs and not self.has_room():
                self.resize()
        else:
            self.receive(chunk)
        return True

    def take(self, job: Calls, after: Optional[Chunk] = None) -> Optional[Chunk]:
        """Returns the next chunk of a job, or None if nobody wants it any more. The caller holds the lock."""
        earlier, calls, positions = resume.take_sent(job) if job.run.earlier else (None, [], [])
        calls = calls or job.take(self.slots, self.max_bytes)
        self.graph.held.discard(job)
        if not job.begin():
            job.run.ended(dropped=weight_of(calls))
            return None
        if after is not None:
            after.has_successor = True
        number = after.worker if after else heapq.heappop(self.free) if self.free else len(self.users) + 1
        chunk, self.users[number] = Chunk(job, calls, number), self.users.get(number, 0) + 1
        if earlier is not None:
            chunk.earlier, chunk.positions = earlier.id, positions
        self.running.add(chunk)
        return chunk

    def resize(self) -> None:
        self.slots = cluster_slots(self.store.nodes, self.options)
        self.window = self.pace.per_slot * self.slots
        if self.pins_numbers:  # with more numbers than slots, nodes would replace processes all the time
            self.slots = self.window = min(self.slots, self.max_workers or self.slots)

    def send(self, chunk: Chunk, is_urgent: bool = True) -> Any:
        """Returns the chunk's task, if it has one."""
        try:
            if chunk.earlier:
                task: Any = TaskFuture(self.queue, id=chunk.earlier)
                self.queue.watcher.add([task])
            else:
                chunk.printer = Printer() if chunk.job.run.output is not None and is_output_seen() else None
                task = TaskFuture(self.queue, self.request_for(chunk))
                task._printer = chunk.printer
                self.queue.submitter.add(task)
        except Exception as err:
            self.fail(chunk, err)
            return None
        with self.changed:
            chunk.task, is_aborted = task, chunk not in self.running
        if is_aborted:
            if not chunk.job.run.is_left:
                cancel.cancel([task])
            return None
        source = chunk.job.source
        if source is not None:
            source.chunk = None if chunk.earlier else chunk
            if source.is_passed:
                task._is_input = True
            source.notify()
        when_done: Any = TaskFuture._when_done if is_urgent else Future.add_done_callback  # the first hurries it
        when_done(task, lambda _: self.finish(chunk))
        return task

    def finish(self, chunk: Chunk) -> None:
        with self.changed:
            if chunk in self.running:
                self.finished.append(chunk)
                self.changed.notify_all()

    def request_for(self, chunk: Chunk) -> Submission:
        job, calls, first = chunk.job, chunk.calls, chunk.calls[0]
        arguments, seconds = [call.arguments for call in calls], None if job.has_fixed_tasks() else LONGEST
        checks = job.guesses_chunks and first.number == 0 or job.is_cut
        request = Request(
            first.code.setup, job.function, arguments, job.keywords, job.fresh, seconds, self.loggers, checks,
            job.chunksize if job.joins_chunks else None,
        )
        data = seal(request, self.store.format, Upload, self.store.place_once)
        data["worker"] = chunk.worker
        self.pins_numbers = self.pins_numbers or first.code.reads_number
        workers = "%s-%d" % (self.workers, chunk.worker) if self.pins_numbers else self.workers
        preview = first.preview or display.preview_arguments(first.arguments if type(first.arguments) is tuple else ())
        weight = weight_of(calls)
        if weight > 1:
            preview += " (the first of %d calls)" % weight
        if chunk.printer is not None:
            data["live"] = True
        task: Dict[str, Any] = {
            "type": job.type_for(first), "args": {"workers": workers, "call": preview, "data": data},
            **self.options, "release": first.code.release,
        }
        if job.inputs:
            task["inputs"] = graph.tasks_of(self.queue, job.inputs)
            data["inputs"] = [{"$from": position, "path": "/data"} for position in range(len(job.inputs))]
        if job.run.is_remote:
            task.update(run=job.run.name, calls=min(weight, MAX_WEIGHT))
        if job.run.earlier is not None:
            task["resume_keys"] = resume.keys_of(job, calls)
        return Submission.of(task, json.JSONEncoder(separators=(",", ":"), default=Upload.reference).encode)

    def claim(self, chunk: Chunk, rest: Optional[List[Call]] = None) -> bool:
        """Ends a chunk, and lets the calls in rest wait again. Returns False if it has been aborted."""
        with self.changed:
            if chunk not in self.running:
                return False
            self.running.remove(chunk)
            self.users[chunk.worker] -= 1
            if not self.users[chunk.worker]:
                del self.users[chunk.worker]
                self.blocked.discard(chunk.worker)
                heapq.heappush(self.free, chunk.worker)
            if self.thread is not threading.current_thread():
                self.changed.notify_all()
            if rest:
                chunk.job.waiting.extendleft(reversed(rest))
                self.line_up(chunk.job, is_first=True)
        if rest and chunk.job.is_cancelled:
            self.drop(CancelledError(), chunk.job)
        return True

    def receive(self, chunk: Chunk) -> None:
        job, task, source = chunk.job, chunk.task, chunk.job.source
        if job.inputs and self.graph.must_wait(chunk):
            return
        inherited = graph.error_in(job.inputs)
        answer, error = (None, inherited) if inherited is not None else self.outcome_of(task)
        if source is not None and task.is_queued() and not chunk.earlier:
            source.id = task.id
        with self.changed:
            chunk.task = None  # the task's callback refers to the chunk
        if inherited is not None:
            if self.claim(chunk):
                self.count_failed(chunk, inherited, task.is_queued())
                guard(job.fail, chunk.calls, inherited)
            return
        if chunk.earlier and job.run.earlier and (answer or task._status or getattr(error, "status", 0) == 404):
            answer = resume.usable_part(job.run.earlier, answer, chunk.calls, chunk.positions)
        if chunk.printer is not None:
            answer = chunk.printer.finish(answer)
        if answer is None:
            self.fail(chunk, error, task.is_queued())
            return
        count, has_failed = len(answer.values), task.cancelled() or task.exception() is not None
        if chunk.earlier:
            self.has_reused = self.has_reused or count > 0
        else:
            if self.has_reused:
                answer.notes["resumed"] = True
            if count < len(chunk.calls):  # the chunks were too large, so they grow again from here
                job.cost.measured = 0
            job.measure(count, answer.seconds)
            is_large = not has_failed and bool(task.result()["data"]["files"])
            self.pace.add(answer.seconds, time.monotonic() - chunk.sent_at, is_large)
        if self.max_workers is None and (self.jobs or self.window > self.pace.per_slot * self.slots):
            self.resize()
        if self.claim(chunk, chunk.calls[count:]) and count:
            count_outcomes(chunk, answer.values if has_failed else [], count)
            if source is not None:
                source.id = task.id
                if source.is_passed:
                    graph.leave_in_cluster(answer, self.reader, job.name, task)
            values, errors, fatal = self.reader.read(answer, job.name, task.id, task.url)
            if not errors and not has_failed and job.run.earlier is None:
                self.cleaner.add(self.store.nodes, task.id, task.result()["data"], chunk.calls, source)
            if fatal is not None and self.breaks:
                self.abort(fatal)
            guard(job.deliver, chunk.calls[0].number, values, errors)

    def outcome_of(self, task: Any) -> Tuple[Optional[Answer], BaseException]:
        """Returns the answer of a finished task, or else why there is none."""
        try:
            if not task.cancelled() and type(task.exception()) is RuntimeError and task.is_queued():
                task = self.wait_here(task)
            if task.cancelled():
                why = task.info().get("reason") or "cancelled"
                return None, ClusterError("The task %s did not finish: it is %s." % (task.id, why), "revoked", 409)
            error = task.exception()
            if error is None:
                return unseal(task.result()["data"]), Exception()
            return answers.answer_in(error), error
        except Exception as err:
            return None, err

    def wait_here(self, task: Any) -> Any:
        """Waits for a task without another thread. Some versions of Python start none while the program ends."""
        while True:
            described = task.queue.nodes.request("GET", "/task/%s?wait=30s" % quote(task.id), wait=30)
            if described["status"] in FINAL:
                finished = TaskFuture(task.queue, id=task.id)
                finished.finish(described)
                return finished

    def fail(self, chunk: Chunk, error: BaseException, was_queued: bool = False) -> None:
        """Handles a task that has no answer."""
        if is_too_large(error) and not was_queued and len(chunk.calls) > 1:
            self.max_bytes = min(self.max_bytes, sum(call.size for call in chunk.calls) // 2)
            self.claim(chunk, chunk.calls)
            return
        if not self.claim(chunk):
            return
        if not was_queued and isinstance(error, ClusterError) and error.status not in REFUSES_ALL:
            is_refused = error.code not in ("", "no_such_path")  # by a node, and not by a proxy or a wrong address
            if is_refused and not self.store.nodes.takes_tags() and self.store.nodes.remedy == UPGRADE:
                error = refusal("This cluster cannot run Executor, Pool or joblib yet.", self.store.nodes)
        self.count_failed(chunk, error, was_queued)
        crash = answers.crash_in(error, chunk.job.name)
        if crash is not None and self.breaks:
            self.abort(crash)
        if not was_queued and len(unsent) < MAX_UNSENT:
            unsent[id(error)] = error.with_traceback(None), chunk.job.name, self.scope
        guard(chunk.job.fail, chunk.calls, crash or error)
        if isinstance(error, ClusterError) and not was_queued and not is_too_large(error):
            self.drop(error, None if error.status in REFUSES_ALL else chunk.job)

    def count_failed(self, chunk: Chunk, error: BaseException, was_queued: bool) -> None:
        """Counts a chunk without an answer. If it was cancelled, this also stops what would be sent in vain."""
        run, code = chunk.job.run, getattr(error, "code", "") if isinstance(error, ClusterError) else ""
        if isinstance(error, RunCancelled):
            with self.changed:
                jobs = [job for job in self.jobs if job.run is run]
            for job in jobs:
                self.drop(error, job)
        elif code == "revoked" and chunk.job.fails_as_one:
            self.drop(error, chunk.job)
        if code in ("revoked", "run_cancelled"):
            run.ended(dropped=weight_of(chunk.calls))
        else:
            run.ended(failed=weight_of(chunk.calls), has_task=was_queued and not chunk.earlier)


def count_outcomes(chunk: Chunk, values: List[Any], count: int) -> None:
    """Counts the first calls of a chunk. values has their outcomes, unless all have succeeded."""
    failures, weight = [value for value in values if type(value) is Failure], weight_of(chunk.calls[:count])
    done, failed = weight - len(failures), len(failures)
    if failures and weight > count:  # one of the calls that travel together has ended them all
        position = failures[0].described.get("position")
        done, failed = (0, weight) if position is None else (position, 1)
    chunk.job.run.ended(done, failed, weight - done - failed, has_task=not chunk.earlier)


def guard(function: Any, *args: Any) -> None:
    """Calls code that may run callbacks of the program. Their errors must not keep other calls from finishing."""
    try:
        function(*args)
    except BaseException as err:
        if not isinstance(err, Exception) and threading.current_thread() is threading.main_thread():
            raise
        log.exception("a callback of an executor has raised an exception")


def format_of(nodes: Any) -> int:
    """Returns the format for new pickles. Every worker reads the old one, so that is the answer in case of doubt."""
    return stored.STABLE if (ask(nodes, "/cluster", "level") or 0) >= stored.STABLE_LEVEL else stored.OLD


# ---- Deleting large values ----

# When the program has the results of calls, nobody else can read their values in the cluster.

MAX_DELETED = 1000  # in one request
MIN_BYTES = 8 << 10  # smaller values are not worth deleting


class Cleaner:
    """Its thread exists only while there is work. Whatever it fails to delete goes with its task."""

    def __init__(self) -> None:
        self.lock = threading.RLock()  # guards the following; the garbage collector may call delete
        self.ids: List[str] = []
        self.thread: Optional[threading.Thread] = None
        self.process = os.getpid()
        self.is_refused = False  # the cluster is too old, or the token may not delete

    def add(self, nodes: Any, id: str, envelope: Dict[str, Any], calls: List[Call], user: object = None) -> None:
        """Takes a task whose calls have succeeded. Its values are no longer needed, or only while user exists."""
        files = [file for file in (envelope["pickle"], *envelope["files"]) if not isinstance(file, str)]
        has_files = files or any(call.files for call in calls)
        if not has_files and len(envelope["pickle"]) + sum(call.size for call in calls) < MIN_BYTES:
            return
        if any(file.type != VALUE_TYPE for file in files):
            return  # a File that a call returns is fetched when the program uses it
        if user is None:
            self.delete(nodes, id)
        else:
            weakref.finalize(user, self.delete, nodes, id).atexit = False

    def delete(self, nodes: Any, id: str) -> None:
        with self.lock:
            if self.is_refused or self.process != os.getpid():
                return
            self.ids.append(id)
            if self.thread is None:
                thread = threading.Thread(target=self.run, args=(nodes,), name="pytasks cleanup", daemon=True)
                self.thread = thread if cancel.start(thread) else None

    def run(self, nodes: Any) -> None:
        while True:
            with self.lock:
                ids = self.ids[:MAX_DELETED]
                del self.ids[:len(ids)]
                if not ids:
                    self.thread = None
                    return
            try:
                nodes.request("POST", "/tasks/files/delete", json.dumps({"ids": ids}).encode())
            except ClusterError as err:
                with self.lock:
                    self.ids, self.is_refused = [], err.status in (403, 404, 405) or err.code == "upgrade_needed"


# ---- The end of the program, or of the task in which it runs ----

active: Set[Dispatcher] = set()  # those that have work
is_exiting = False


def own_dispatchers() -> List[Dispatcher]:
    return [dispatcher for dispatcher in active.copy() if dispatcher.scope is runtime.scope()]


def finish_all(is_interrupted: bool) -> None:
    """Waits for all calls, as Python does for local pools."""
    try:
        while own_dispatchers():
            for dispatcher in own_dispatchers():
                if is_interrupted or not dispatcher.wait_at_exit:
                    dispatcher.interrupt(is_interrupted)
                dispatcher.join()
    except BaseException:
        for dispatcher in own_dispatchers():
            dispatcher.interrupt()
        raise


def at_exit() -> None:
    global is_exiting
    is_exiting = True
    finish_all(isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1"))


def before_flush(has_failed: bool) -> None:
    """Runs at the end of the program or of a task. A local pool would have run the calls that the cluster has refused,
    so it reports those whose error the program has not looked at."""
    if runtime.current().id:  # the token of the next task in this process may belong to another user
        finish_all(has_failed)
        cancel.wait_for_cancelling()
    errors = take_unsent()
    if errors and all(error.__traceback__ is None for error, _, _ in errors):
        Loss("a call of " + errors[0][1], errors[0][0])


def wait_at_exit() -> None:
    """Makes at_exit run before the functions that atexit has so far, such as the one that stops pytasks.local."""
    atexit.unregister(at_exit)
    atexit.register(at_exit)


try:  # where concurrent.futures waits: before all functions of atexit, and also in a process of multiprocessing
    getattr(threading, "_register_atexit")(at_exit)
except AttributeError:
    pass  # Python 3.8
submitter.before_flush.append(before_flush)
if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=active.clear)
    os.register_at_fork(after_in_child=unsent.clear)
