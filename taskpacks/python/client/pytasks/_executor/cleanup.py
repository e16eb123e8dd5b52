"""Deletes the large values of calls from the cluster when the program has their results. Nobody else can read them."""

from __future__ import annotations

import json
import threading
from typing import Any, Dict, List, Optional

from .._calls import cancel
from .._values.failures import ClusterError
from .._values.files import VALUE_TYPE
from .jobs import Call

MAX_IDS = 1000  # in one request
MIN_BYTES = 8 << 10  # smaller values are not worth deleting


class Cleaner:
    """Its thread exists only while there is work. Whatever it fails to delete goes with its task."""

    def __init__(self) -> None:
        self.lock = threading.Lock()  # guards the following
        self.ids: List[str] = []
        self.thread: Optional[threading.Thread] = None
        self.is_refused = False  # the cluster is too old, or the token may not delete

    def add(self, nodes: Any, id: str, envelope: Dict[str, Any], calls: List[Call]) -> None:
        """Takes a task whose calls have succeeded, after its answer has been loaded from the envelope."""
        files = [file for file in (envelope["pickle"], *envelope["files"]) if not isinstance(file, str)]
        has_files = files or any(call.files for call in calls)
        if not has_files and len(envelope["pickle"]) + sum(call.size for call in calls) < MIN_BYTES:
            return
        if any(file.type != VALUE_TYPE for file in files):
            return  # a File that a call returns is fetched when the program uses it
        with self.lock:
            if self.is_refused:
                return
            self.ids.append(id)
            if self.thread is None:
                thread = threading.Thread(target=self.run, args=(nodes,), name="pytasks cleanup", daemon=True)
                self.thread = thread if cancel.start(thread) else None

    def run(self, nodes: Any) -> None:
        while True:
            with self.lock:
                ids, self.ids = self.ids[:MAX_IDS], self.ids[MAX_IDS:]
                if not ids:
                    self.thread = None
                    return
            try:
                nodes.request("POST", "/tasks/files/delete", json.dumps({"ids": ids}).encode())
            except ClusterError as err:
                with self.lock:
                    self.ids, self.is_refused = [], err.status in (403, 404, 405) or err.code == "upgrade_needed"
