"""Finds what a call has written outside of its folder. taskpacks/internal/launch/outside.go is the node's part."""

from __future__ import annotations

import os
import posix

from pytasks._checks.written_files import MAX_NAMES, listing, write_log

from .changed_files import ChangedFiles

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List

MAX_BYTES = 64 << 10  # of the node's list


class OutsideWrites:
    def __init__(self, request: Dict[str, Any], has_workdir: bool) -> None:
        """request is the first one of this worker. A WorkingDirectory is in HOME, and has its own message."""
        base, self.root = os.path.dirname(request["dir"]), os.environ.get("HOME", "")
        is_temporary = os.path.dirname(self.root) == base  # --task-env may name another one
        exempt = (".", "files-") if has_workdir else (".",)  # libraries keep caches and settings under hidden names
        self.home = ChangedFiles(self.root, exempt) if is_temporary else None
        has_list = "cwd" in request and posix.access(base + "/outside", os.F_OK)  # not for `pytasks task debug`
        self.attempts = posix.open(base + "/outside", os.O_RDONLY) if has_list else None
        self.last: object = None  # the id of a task and its paths; a generator asks for each item

    def take(self, request: Dict[str, Any]) -> List[str]:
        """Returns the paths as the caller knows them, and names them in the task's log."""
        paths = self.home.changes() if self.home else []
        if paths:
            paths = ["~" + path[len(self.root):] for path in paths if os.path.lexists(path)]
        try:
            if self.attempts is not None:
                paths += os.fsdecode(os.pread(self.attempts, MAX_BYTES, 0)).split("\0")[:-1]
        except OSError:
            pass  # the task has closed the descriptor
        if not paths or self.last == (request["id"], paths):
            return []
        self.last = request["id"], paths
        secrets = [value for value in request.get("env", {}).values() if value]
        paths = sorted({path for path in paths if not any(secret in path for secret in secrets)})[:MAX_NAMES + 1]
        text = "pytasks: the task wrote, or tried to write, outside of its folder, so these files are lost: %s.\n"
        write_log(2, (text % listing(paths)).encode() if paths else b"")
        return paths
