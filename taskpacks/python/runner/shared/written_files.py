"""Tells each call of a shared process which files it has written into the private copy of an application."""

from __future__ import annotations

import os
import threading

from pytasks._base import patches
from pytasks._checks.written_files import write_log

from ..checks.project_copy import EVENTS, ProjectCopy
from .call import SharedCall, running

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class SharedWrites:
    """The folder shows what has changed, but not who did it. So a call claims the files that its Python code opens for
    writing. The others go to a call with child processes, or else where the output of C code goes."""

    def __init__(self, worker: Any, project: ProjectCopy) -> None:
        self.calls, self.project = worker.calls, project
        self.lock = threading.Lock()  # guards project and unclaimed
        self.unclaimed: set[str] = set()
        patches.add_audit_hook(self.claim)

    def claim(self, event: str, args: Any) -> None:
        call = running.get() if event in EVENTS else None
        if call is not None and not call.has_returned:
            call.written.add(self.project.target(event, args))

    def report(self, call: SharedCall) -> None:
        """Names the files of a call whose code has returned."""
        own = call.written - {""}
        with self.lock:
            self.unclaimed.update(self.project.changes())
            if self.unclaimed:
                others = [other for other in list(self.calls.values()) if other is not call]
                self.unclaimed.difference_update(call.written, *(other.written for other in others))
                others = [other for other in others if other.has_begun and not other.has_returned]
                if call.output is not None or not others:
                    own |= self.unclaimed
                    self.unclaimed = set()
                elif all(other.output is None for other in others):
                    write_log(2, self.project.note(self.unclaimed, who="a task of this process"))
                    self.unclaimed = set()
        if own:
            call.log(self.project.note(own, {os.path.realpath(path) for path in call.returned}))
