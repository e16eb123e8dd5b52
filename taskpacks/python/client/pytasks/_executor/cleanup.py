"""Deletes large values and output files. When the program has them, nobody else can read them in the cluster."""

from __future__ import annotations

import json
import os
import threading
import weakref
from typing import Any, Dict, List, Optional

from .._calls import cancel
from .._engine.calls import Call, Task
from .._values.failures import ClusterError
from .._values.files import VALUE_TYPE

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

    def add(self, nodes: Any, task: Task, envelope: Dict[str, Any], calls: List[Call]) -> None:
        """Takes a task whose calls have succeeded. Its values are needed while its future or a reader refers to it."""
        files = [file for file in (envelope["pickle"], *envelope["files"]) if not isinstance(file, str)]
        has_files = files or any(call.files for call in calls)
        if not has_files and len(envelope["pickle"]) + task.changed + sum(call.size for call in calls) < MIN_BYTES:
            return
        if any(file.type != VALUE_TYPE for file in files):
            return  # a File that a call returns is fetched when the program uses it
        weakref.finalize(task, self.delete, nodes, task.id).atexit = False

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
