"""The program's side of a run. The cluster counts tasks by itself, and gets from here only what it cannot know."""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import re
import shlex
import sys
import threading
import time
import weakref
from typing import Any, Callable, Dict, List, Optional
from urllib.parse import quote

from .._base import runtime, submitted
from .._calls import cancel
from .._display.meter import Meter, preparing, uploading
from .._display.screens import display, is_watched, shell
from .._transport.connection import is_temporary
from .._transport.nodes import Nodes
from .._values.failures import ClusterError
from .earlier import Earlier
from .output import Output

TICK = 0.5  # how often the thread looks at the runs, in seconds
EVERY = 1.0  # between two requests of the same kind, in seconds
STALLED = 5.0  # after so many seconds without an outcome, the display says why
WARN_AFTER = 3.0  # a shorter run says only at its end that it has computed calls again, in seconds
PAUSE = 3.0  # a program that has had no calls for less is probably between two rounds of a loop, in seconds
RENEW = 5.0  # between two reports of an active program, in seconds; the cluster believes its wishes for 15
ASK_AGAIN = 15.0  # whether a cluster has runs, in seconds

asked: weakref.WeakKeyDictionary[Any, float] = weakref.WeakKeyDictionary()  # when it said no; infinite after a yes
unsaid: List[Run] = []  # the named runs that have yet to say what they have reused


def cluster_has_runs(nodes: Any) -> bool:
    """Nodes of earlier releases would warn about the option run."""
    if time.monotonic() - asked.get(nodes, -ASK_AGAIN) >= ASK_AGAIN:
        try:
            nodes.read("GET", "/usage?consistency=stale", patience=0)
            asked[nodes] = float("inf")
        except ClusterError as err:
            if is_temporary(err):
                return False
            asked[nodes] = time.monotonic()
    return asked[nodes] == float("inf")


def new_name(label: str, unique: str = "") -> str:
    """Returns a name for a run that the program has not named."""
    return "%s-%s" % (re.sub(r"[^\w.-]+", "_", label)[:40].strip("_") or "run", unique or os.urandom(4).hex())


class Run(Meter):
    """Any thread may call its methods. On a cluster without runs, it only counts for the display."""

    def __init__(self, nodes: Any, name: str, is_wanted: Optional[bool] = None, resumes: bool = False) -> None:
        """With resumes, it starts the run on the cluster, and raises a ClusterError if it cannot."""
        super().__init__(name, is_wanted)
        self.nodes, self.path = nodes, "/runs/" + quote(name, safe="")
        self.process, self.began = os.getpid(), time.monotonic()
        self.cell = getattr(shell(), "execution_count", 0)
        self.waited = preparing.seconds(), uploading.seconds()  # before the run
        self.lock = threading.RLock()  # guards the counts
        self.added = self.dropped = self.failed_here = 0  # failed_here are the failures without a task of this start
        self.correction: Dict[str, int] = {}  # see correct
        self.plans: Dict[object, Optional[int]] = {}  # how many more calls each map has; None if it does not know
        self.planned = 0  # added, and the calls that maps have dropped before they added them
        self.remote: Dict[str, int] = {}  # the counts of the cluster, if the program does not follow all calls
        self.follows_all = True
        self.wishes: Dict[int, tuple[int, float]] = {}  # see wish, with the time
        self.has_old_node = False  # those of 0.5.0 refuse a report with parallel or active
        self.moved_at, self.reported_at, self.read_at = self.began, 0.0, 0.0
        self.reported: Optional[Dict[str, Any]] = None
        self.is_left = self.is_tracked = self.is_cut = False  # is_cut: a map without a length has ended early
        self.last_calls: Dict[str, Any] = {}  # of each pool, which sends its calls in order
        self.tasks: Dict[object, Callable[[], List[Any]]] = {}  # each returns some unfinished futures, oldest first
        self.output = Output() if is_watched(is_wanted) else None
        self.earlier: Optional[Earlier] = None
        self.abandoned: List[Any] = []  # the futures of dropped maps, until it is clear that Ctrl-C was not the reason
        if resumes:
            self.earlier = Earlier(nodes, self.path, name)
            unsaid.append(self)
            if shell() is not None and say_reused not in shell().events.callbacks["post_run_cell"]:
                shell().events.register("post_run_cell", say_reused)
        is_program = Nodes.eager is None and not runtime.current().id  # the calls of a task join the run of that task
        self.is_remote = self.reports = resumes or is_program and cluster_has_runs(nodes)
        if self.is_remote:
            self.url = "%s/#runs/%s" % (nodes.in_turn()[0], quote(name, safe=""))

    # ---- Counting ----

    def plan(self, key: object, count: Optional[int]) -> None:
        """Announces the calls of a map, which adds them later. count is None if it does not know their number."""
        with self.lock:
            self.plans[key] = count
            self.count_total()
        self.wake()

    def end_plan(self, key: object, is_complete: bool = True) -> None:
        """Notes that a map adds no more calls. Unless it is complete, the others count as dropped."""
        with self.lock:
            self.is_cut |= not is_complete and self.plans.get(key, 0) is None
            left = self.plans.pop(key, None) or 0
            if not is_complete:
                self.planned, self.dropped = self.planned + left, self.dropped + left
            self.count_total()

    def add(self, count: int, key: object = None) -> None:
        with self.lock:
            self.added, self.planned, left = self.added + count, self.planned + count, self.plans.get(key)
            if left:
                self.plans[key] = max(0, left - count)
            self.count_total()
        self.wake()

    def ended(self, done: int = 0, failed: int = 0, dropped: int = 0, has_task: bool = True) -> None:
        """Counts calls that have ended. Without has_task, they were not sent, or have the task of an earlier start."""
        with self.lock:
            self.done, self.failed, self.dropped = self.done + done, self.failed + failed, self.dropped + dropped
            if not has_task:
                self.reused, self.failed_here = self.reused + done, self.failed_here + failed
        if not has_task and not self.is_tracked and self.is_open:
            tracker.add(self)

    def correct(self, **counts: int) -> None:
        """Adds to the cluster's counts of done, failed, cancelled and running calls. It counts them by task, and cannot
        know that some have left theirs."""
        with self.lock:
            sums = {name: self.correction.get(name, 0) + counts.get(name, 0) for name in {*self.correction, *counts}}
            self.correction = {name: count for name, count in sums.items() if count}
        if not self.is_tracked and self.is_open:
            tracker.add(self)

    def wish(self, pool: object, tasks: int) -> None:
        """Notes how many tasks a pool would have in a larger cluster. The pool repeats that as long as it is true."""
        now = time.monotonic()
        with self.lock:
            self.wishes = {key: wish for key, wish in self.wishes.items() if now - wish[1] < RENEW}
            self.wishes[id(pool)] = tasks, now
        if not self.is_tracked and self.is_open and self.is_due():
            tracker.add(self)

    def count_total(self) -> None:
        left = self.plans.values()
        self.total = None if None in left else self.planned + sum(filter(None, left))

    def wake(self) -> None:
        """The caller must not hold the lock: the garbage collector may end a map in a thread that has another."""
        self.is_open = True
        if self.abandoned:
            self.cancel_abandoned()
        if self.output is not None and not self.is_listed:
            display.watch(self)
        if not self.is_tracked:
            tracker.add(self)

    def counts(self) -> tuple[int, int]:
        remote = self.remote
        if remote.get("done", 0) + remote.get("failed", 0) > self.done + self.failed:
            return remote["done"] + remote["failed"], remote["failed"]
        return super().counts()

    def is_busy(self) -> bool:
        unfinished = self.planned - self.counts()[0] - max(self.dropped, self.remote.get("cancelled", 0))
        return self.is_open and (unfinished > 0 or bool(self.plans and (uploading.threads or preparing.threads)))

    # ---- The end ----

    def keeps_tasks(self, is_interrupted: bool = False) -> bool:
        """Reports whether tasks must go on although the program gives them up: after Ctrl-C, it may start again."""
        if self.earlier is None or not (is_interrupted or isinstance(sys.exc_info()[1], KeyboardInterrupt)):
            return self.is_left
        if not self.is_left:
            self.is_left, self.abandoned = True, []
            self.end()
            if submitted.RUN:  # its node stops it, and says why
                return True
            has_all = self.total == self.added and all(call.task for call in list(self.last_calls.values()))
            rest = "" if has_all and not self.is_cut else ", but others were not sent yet"
            display.say(
                "pytasks: the calls that were sent go on%s. Start the program again to resume them, or cancel them with"
                " `pytasks runs cancel %s`" % (rest, shlex.quote(self.name))
            )
        return True

    def cancel_abandoned(self) -> None:
        futures, self.abandoned = self.abandoned, []
        cancel.cancel(futures)

    def end(self) -> None:
        """Shows the last line, and sends the last report. More calls may still follow."""
        if self.process != os.getpid():
            return
        if self.abandoned:
            self.cancel_abandoned()
        if not self.is_open:
            return
        self.is_open = False
        if self.was_shown and self.remote or self.earlier is not None and not self.is_left:
            self.look()
        if self.output is not None:
            self.output.flush(is_last=True)
            display.finish(self)
        if self.is_due():
            thread = threading.Thread(target=self.report, name="pytasks report", daemon=True)
            if not cancel.start(thread):
                self.report()

    def mark_fetched(self) -> None:
        """Tells the cluster if the program has all results. Earlier releases would refuse a report with this field."""
        has_all = self.done + self.failed + self.dropped >= self.planned and not self.plans and not self.is_left
        if self.earlier is not None and has_all and self.process == os.getpid():
            with contextlib.suppress(ClusterError, ValueError):
                found = json.loads(self.nodes.read("GET", self.path, patience=0))
                if "kept_until" in found and found["starts"] == self.earlier.start and self.reports:
                    self.nodes.read("PUT", self.path, b'{"fetched":true}', patience=0)

    # ---- What the tracker does ----

    def to_report(self) -> Dict[str, Any]:
        parallel = sum(tasks for tasks, at in list(self.wishes.values()) if time.monotonic() - at < RENEW)
        return {
            "total": self.total or 0, "reused": self.reused, "failed": self.failed_here,
            "dropped": 0 if self.is_left else self.dropped,
            "preparing_seconds": round(preparing.seconds() - self.waited[0], 1),
            "uploading_seconds": round(uploading.seconds() - self.waited[1], 1),
            **({"correction": self.correction} if self.correction else {}),
            **({"parallel": parallel} if parallel and self.is_open and not self.has_old_node else {}),
            **({"active": True} if self.is_active() and not self.has_old_node else {}),
        }

    def is_active(self) -> bool:
        """Reports whether the run would be incomplete if the program died now, or is because of Ctrl-C."""
        has_more = self.is_busy() or None in self.plans.values() or time.monotonic() - self.moved_at < PAUSE
        return self.is_left or self.is_open and has_more

    def is_due(self) -> bool:
        """Reports whether the cluster lacks something. It needs no report about a short run without incidents."""
        report = self.to_report()
        expires = "parallel" in report or "active" in report
        is_known = report == self.reported and (not expires or time.monotonic() - self.reported_at < RENEW)
        if not self.reports or is_known or not (self.planned or self.plans):
            return False
        return self.reported is not None or self.is_busy() or any(list(report.values())[1:])

    def report(self) -> None:
        with tracker.reporting:  # so that the last report arrives last
            self.reported = {}  # until the answer, so that end does not skip the last report
            report, self.reported_at = self.to_report(), time.monotonic()
            body = json.dumps({**report, "seconds": round(time.monotonic() - self.began, 3)}).encode()
            try:
                self.nodes.read("PUT", self.path, body, patience=0 if self.is_open else 2)
                self.reported = report
            except ClusterError as err:
                if err.status == 400 and ("parallel" in report or "active" in report):
                    self.has_old_node = True
                else:
                    self.reports = is_temporary(err) and self.is_open

    def look(self) -> None:
        """Gets what the display cannot know from the program's own calls."""
        before, self.read_at = self.moved_at, time.monotonic()
        tasks = [task for source in list(self.tasks.values()) for task in source()]
        try:
            found = json.loads(self.nodes.read("GET", self.path, patience=0)) if self.is_remote else {}
            calls, why = found.get("calls", {}), found.get("pending_reason", "")
            self.remote, self.running = {} if self.follows_all else calls, calls.get("running", 0)
            if self.follows_all:  # a running task may have passed on the results of some of its calls
                self.running = min(self.running, self.added - self.done - self.failed)
            if self.earlier is not None and found.get("starts", 0) > self.earlier.start:
                self.earlier.start, self.reports = found["starts"], False
                display.say("pytasks: another process has started the run %s, which now counts both" % self.name)
            if found and "?" not in self.url:  # for others who get the link
                self.url += "?owner=" + quote(found.get("owner", ""))
            first = next((task.progress for task in tasks[:1] if task.is_queued()), None)
            self.detail = "next: %d%% %s" % (100 * first.fraction, " ".join(first.text.split())) if first else ""
        except (ClusterError, ValueError) as err:
            why = str(err) if isinstance(err, ClusterError) and is_temporary(err) else ""
        is_stalled = self.read_at - before > STALLED and not uploading.threads and not preparing.threads
        self.why = why if is_stalled else ""
        if self.output is not None and self.is_open:
            self.output.follow(tasks)


class Tracker:
    """Reports and reads the runs that are under way. Its thread exists only while there are some."""

    def __init__(self) -> None:
        self.lock, self.reporting = threading.RLock(), threading.RLock()
        self.runs: Dict[Run, int] = {}  # with the calls that had ended when it last looked
        self.all: weakref.WeakSet[Run] = weakref.WeakSet()
        self.thread: Optional[threading.Thread] = None

    def add(self, run: Run) -> None:
        if run.process != os.getpid():  # the parent reports it
            return
        with self.lock:
            run.is_tracked, run.moved_at, self.runs[run] = True, time.monotonic(), -1
            self.all.add(run)
            if self.thread is None:
                thread = threading.Thread(target=self.run, name="pytasks runs", daemon=True)
                with contextlib.suppress(RuntimeError):  # the program ends
                    thread.start()
                    self.thread = thread

    def run(self) -> None:
        while True:
            time.sleep(TICK)
            with self.lock:
                runs = list(self.runs)
                if not runs:
                    self.thread = None
                    return
            while runs:
                self.visit(runs.pop())

    def visit(self, run: Run) -> None:
        now, ended = time.monotonic(), run.counts()[0]
        if self.runs[run] != ended:
            self.runs[run], run.moved_at, run.why = ended, now, ""
        is_old = now - run.began >= TICK
        if run.earlier is not None and now - run.began >= WARN_AFTER and run.is_busy():
            run.earlier.warn()
        if is_old and now - run.reported_at >= EVERY and run.is_open and run.is_due():
            run.report()
        if run.output is not None and run.is_open:
            if is_old and now - run.read_at >= EVERY and run.is_busy():
                run.look()
            run.output.flush()
        if self.is_idle(run):
            with self.lock:
                run.is_tracked = False
                del self.runs[run]
            if not self.is_idle(run):  # its program has just found it tracked
                self.add(run)

    def is_idle(self, run: Run) -> bool:
        """Reports whether nothing is left to do until the program adds calls."""
        is_quiet = time.monotonic() - run.moved_at > STALLED and not uploading.threads and not preparing.threads
        has_work = run.is_active() or run.plans and not is_quiet
        return not run.is_open or not has_work and not run.is_due()

    def after_fork(self) -> None:
        for run in self.all:
            run.lock = threading.RLock()
        Tracker.__init__(self)


tracker = Tracker()


@atexit.register
def end_all() -> None:
    for run in list(tracker.all):
        if run.abandoned or run.is_busy():
            run.keeps_tasks(isinstance(getattr(sys, "last_value", None), KeyboardInterrupt))
        run.end()
        if not hasattr(sys, "last_value"):  # a program that has crashed will need the results again
            run.mark_fetched()
    say_reused()


def say_reused(result: object = None) -> None:
    """Runs at the end of the program, or of a cell."""
    while unsaid:
        run = unsaid.pop(0)
        if run.earlier is not None and run.process == os.getpid() and run.added:
            run.earlier.say(run.reused, run.added)
            has_all = run.done >= run.planned and not run.plans and not run.is_left
            if has_all and getattr(result, "success", not hasattr(sys, "last_value")):
                for finish in run.earlier.on_finish:
                    finish()


runtime.register_at_fork(after_in_child=tracker.after_fork)
