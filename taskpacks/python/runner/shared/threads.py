"""The threads in which a shared process runs ordinary functions."""

from __future__ import annotations

import _thread
import contextvars
import sys
import threading
from queue import SimpleQueue

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable

    Job = Callable[[], Callable[[], object]]

# Only the pages that a thread touches take memory. But from 2 MiB on, Linux may give a stack a huge page.
STACK_SIZE = (2 << 20) - (64 << 10)

# A thread that waits for the GIL wakes up 200 times a second by default. Thousands of them take all CPUs, so that the
# one with the GIL hardly runs, and more and more have to wait.
MAX_WAKING = 16  # threads that have a call, and have not begun it
MAX_WAKEUPS = 10_000  # per second, of all threads together

MANY_THREADS, LOCK_TABLE_SIZE = 256, 4096  # see enlarge_lock_table
PR_FUTEX_HASH, SET_SLOTS = 78, 1


class Threads:
    """The threads of calls. They stay, because libraries keep a connection for each. The one that was used last is
    next, so that there are no more connections than necessary."""

    def __init__(self) -> None:
        self.idle: list[SimpleQueue[Job]] = []
        self.count = 0  # of all threads
        self.least_interval = 0.0  # the switch interval that the pack's import has left
        self.turns: SimpleQueue[None] = SimpleQueue()  # a semaphore in C
        for _ in range(MAX_WAKING):
            self.turns.put(None)

    def run(self, job: Job) -> None:
        """Runs a job, and then the function that it returns, which must not block. The thread counts as idle before
        that: the answer to one call brings the next."""
        try:
            inbox = self.idle.pop()
        except IndexError:
            inbox = SimpleQueue()
            start_thread(lambda: self.serve(inbox), "")
            self.count += 1
            if self.count == MANY_THREADS:
                enlarge_lock_table()
        self.adjust_interval()
        self.turns.get()
        inbox.put(job)

    def adjust_interval(self) -> None:
        """Limits how often the threads that wait for the GIL wake up. It is once per switch interval for each."""
        self.least_interval = self.least_interval or sys.getswitchinterval()
        sys.setswitchinterval(max(self.least_interval, (self.count - len(self.idle)) / MAX_WAKEUPS))

    def serve(self, inbox: SimpleQueue[Job]) -> None:
        threading.current_thread().name = "Task-%d" % _thread.get_native_id()
        while True:
            job = inbox.get()
            self.turns.put(None)
            finish = job()
            self.idle.append(inbox)
            finish()
            del job, finish


def start_thread(target: Callable[[], object], name: str) -> None:
    """Starts a thread that belongs to no call. It is no daemon, because the threads that it starts would inherit
    that."""
    thread = threading.Thread(target=target, name=name or None, daemon=False)
    threading.stack_size(STACK_SIZE)
    if hasattr(thread, "_started"):  # start would wait until the thread gets a CPU, and all other requests with it
        getattr(thread, "_started").wait = lambda: True
    contextvars.Context().run(thread.start)


def enlarge_lock_table() -> None:
    """Since Linux 6.17, the table of a process's waiting threads has as few as 16 slots, however many threads there
    are. Then each release of a lock has to search through hundreds. Older versions ignore this request."""
    if sys.platform == "linux":
        try:
            import ctypes

            ctypes.CDLL(None).prctl(PR_FUTEX_HASH, *map(ctypes.c_ulong, (SET_SLOTS, LOCK_TABLE_SIZE, 0, 0)))
        except (ImportError, AttributeError, OSError):
            pass  # it only saves time
