"""Downloads large results as soon as their tasks have finished.

The thread that waits for results has other futures to serve. And the program may ask much later, when the cluster has
deleted the task."""

from __future__ import annotations

import collections
import threading
from typing import Any

from .._values.failures import ClusterError
from .received import Received

THREADS = 4


class Fetcher:
    """Finishes futures whose results are in files."""

    def __init__(self, here: threading.local) -> None:
        """here is that of _calls/watcher.py."""
        self.here = here
        self.lock = threading.Lock()
        self.waiting: collections.deque[tuple[list[Any], Any]] = collections.deque()  # guarded by lock
        self.threads: set[threading.Thread] = set()  # those that count toward THREADS; guarded by lock

    def add(self, futures: list[Any], task: Any) -> None:
        """Takes the futures of a task that has succeeded, and the task as the API describes it."""
        with self.lock:
            self.waiting.append((futures, task))
        self.start()

    def start(self) -> None:
        thread = threading.Thread(target=self.run, name="pytasks downloads", daemon=True)
        with self.lock:
            if not self.waiting or len(self.threads) >= THREADS:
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
        self.here.hand_over = self.hand_over
        while self.finish_next():
            pass

    def finish_next(self) -> bool:
        """Finishes the futures of one task. Returns False if there is none."""
        with self.lock:
            if not self.waiting:
                self.threads.discard(threading.current_thread())
                return False
            futures, task = self.waiting.popleft()
        try:
            task["result"] = Received(task["result"])
            task["result"].load()
            for future in futures:
                future.finish(task)
        except BaseException as err:  # nobody else would notice
            for future in futures:
                future.fail(explain(err, task["id"]))
        return True


def explain(err: BaseException, id: str) -> BaseException:
    if not isinstance(err, ClusterError):
        return err
    text = "Task %s has succeeded, but its result is in a file that did not arrive: %s" % (id, err)
    return ClusterError(text, err.code, err.status)
