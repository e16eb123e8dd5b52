"""Shows what tasks print while they run. A task has it if its future has the attribute _printer."""

from __future__ import annotations

import collections
import contextlib
import threading
from typing import Any, Deque, Dict, Iterable, Set

from .._display.screens import display
from .._values.failures import ClusterError

MAX_FOLLOWED = 32  # tasks at a time; each takes a thread and a connection
MAX_FINISHED = 20  # tasks whose logs wait to be fetched


class LogPrinter:
    """Shows the log of a task on standard error, because the program does not expect it in its own output."""

    def follow(self, task: Any) -> None:
        for line in task.logs(follow=True):
            display.say(as_shown(line))


def read(printer: Any, task: Any) -> None:
    with contextlib.suppress(Exception):  # the task's outcome says what is wrong
        printer.follow(task)


def as_shown(line: str) -> str:
    """Returns what a terminal would keep of a line with returns, such as that of a progress bar."""
    return line.rstrip("\r\n").rpartition("\r")[2]


class Output:
    """The output of one run."""

    def __init__(self) -> None:
        self.lock = threading.RLock()  # guards all below
        self.followed: Dict[Any, threading.Thread] = {}  # by future
        self.seen: Set[Any] = set()  # those that were unfinished the last time, too
        self.finished: Deque[Any] = collections.deque()  # those whose logs have not been shown
        self.skipped = 0

    def follow(self, tasks: Iterable[Any]) -> None:
        """Takes the oldest unfinished tasks. It follows those that are not about to end by themselves."""
        with self.lock:
            before, self.seen = self.seen, set(tasks)
            self.followed = {task: thread for task, thread in self.followed.items() if thread.is_alive()}
            for task in tasks:
                is_new = task in before and task._printer is not None and task.is_queued() and not task.done()
                if is_new and len(self.followed) < MAX_FOLLOWED:
                    printer, task._printer = task._printer, None
                    thread = threading.Thread(target=read, args=(printer, task), name="pytasks output", daemon=True)
                    with contextlib.suppress(RuntimeError):  # the program ends
                        thread.start()
                        self.followed[task] = thread

    def add_finished(self, task: Any) -> None:
        """Takes a task that has ended with a log."""
        with self.lock:
            if task._printer is not None:
                task._printer = None
                if len(self.finished) < MAX_FINISHED:
                    self.finished.append(task)
                else:
                    self.skipped += 1

    def flush(self, is_last: bool = False) -> None:
        """Shows the logs of the tasks that have ended before they were followed."""
        for _ in range(MAX_FINISHED):
            try:
                log = self.finished.popleft()
                text = log.queue.nodes.read("GET", log._path("/logs"), patience=0).decode(errors="replace")
            except (IndexError, ClusterError):
                break
            display.say("\n".join(map(as_shown, text.rstrip("\n").split("\n"))))
        if is_last:
            for task, thread in list(self.followed.items()):
                thread.join(0.5 if task.done() and not task.cancelled() else 0)
            if self.skipped:
                display.say("pytasks: %d more tasks have printed; see `pytasks task logs ID`" % self.skipped)
                self.skipped = 0
