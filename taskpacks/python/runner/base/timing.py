"""Measures what only a worker can know about a call: how long it imports and computes, and what its children use."""

from __future__ import annotations

import _frozen_importlib  # type: ignore[import]  # importlib._bootstrap, without importing importlib
import resource
import sys
from _thread import get_ident
from time import monotonic

from pytasks._base import patches

del sys.modules["resource"]  # as in calls/process.py
SHORTEST = 0.005  # a shorter call gets no report, which would take a notable part of its time, in seconds


class Timing:
    """The running call. Its time that is neither importing nor computing is transfer."""

    def __init__(self) -> None:
        self.thread = get_ident()  # the imports of other threads do not hold up the call
        self.began = 0.0
        self.imports = self.compute = 0.0
        self.since = 0.0  # when the task's code began to run, less the imports until then; 0 while it does not
        self.depth, self.importing_since = 0, 0.0
        self.counts: tuple[int, int] | None = None  # the calls in the task that have succeeded, and failed
        self.child_cpu = 0.0  # what has been reported

    def begin(self) -> None:
        self.began, self.counts = monotonic(), None
        self.imports = self.compute = self.since = 0.0

    def start_computing(self) -> None:
        self.since = monotonic() - self.imports

    def stop_computing(self) -> bool:
        """Reports whether the task's code was running."""
        if not self.since:
            return False
        self.compute, self.since = self.compute + monotonic() - self.imports - self.since, 0.0
        return True

    def frame(self) -> str:
        """Returns the frame for the node, or "" if the call is not worth one."""
        if self.counts is None and monotonic() - self.began < SHORTEST:
            return ""
        self.stop_computing()
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        total = children.ru_utime + children.ru_stime
        cpu, self.child_cpu = total - self.child_cpu, total
        # The system knows only the largest of all children so far.
        peak = children.ru_maxrss * (1 if sys.platform == "darwin" else 1024) if cpu else 0
        return '{"usage":{"import":%f,"compute":%f,"child_cpu":%f,"child_peak":%d,"succeeded":%d,"failed":%d}}' % (
            self.imports, self.compute, cpu, peak, *(self.counts or (0, 0)),
        )

    def watch_imports(self) -> None:
        """Python holds a module's lock while it loads the module. Unlike a wrapper of __import__, a subclass of the
        lock adds no frame to tracebacks and warnings, and costs nothing for modules that are loaded."""
        lock = getattr(_frozen_importlib, "_ModuleLockManager", None)
        if lock is None:
            return
        timing = self

        class TimedLock(lock):  # type: ignore[misc,valid-type]  # the class is private
            def __enter__(self) -> None:
                super().__enter__()
                if get_ident() == timing.thread:
                    timing.depth += 1
                    if timing.depth == 1:
                        timing.importing_since = monotonic()

            def __exit__(self, *exception: object) -> None:
                super().__exit__(*exception)
                if get_ident() == timing.thread:
                    timing.depth -= 1
                    if timing.depth == 0:
                        timing.imports += monotonic() - timing.importing_since

        patches.replace(_frozen_importlib, "_ModuleLockManager", TimedLock)


timing = Timing()
