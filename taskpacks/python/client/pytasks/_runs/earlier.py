"""Finds the tasks that an earlier start of a run has sent for the same calls."""

from __future__ import annotations

import hashlib
import json
import sys
import threading
from typing import Any, Dict, NamedTuple, Optional, Set, Tuple
from urllib.parse import quote

from .._base import runtime
from .._calls import cancel
from .._calls.future import FINAL, TaskFuture
from .._display.screens import display, shell
from .._engine.calls import key_of
from .._values.failures import ClusterError


class Sent(NamedTuple):
    """A task of an earlier start."""

    id: str
    type: str
    release: str
    status: str  # when this start began
    token: str  # see Task


def process_path() -> object:
    """Returns what sets this process apart from the others of its program, and is the same in the next start."""
    spawned = sys.modules.get("multiprocessing.process")
    return runtime.forks[:-1], getattr(spawned and spawned.current_process(), "_identity", ())


class Earlier:
    """Each call has a key: a digest of its code and arguments, and of the number of equal calls before it. Equal calls
    need not have equal results, so each must find a task of its own. For the same reason, each process
    of a program and each cell of a notebook has its own keys."""

    def __init__(self, nodes: Any, path: str, name: str) -> None:
        """Starts the run on the cluster."""
        self.name, self.lock = name, threading.Lock()
        self.seen: Dict[bytes, int] = {}  # how many calls of this start have had each digest
        self.places: Dict[str, Tuple[Sent, int]] = {}  # the task of each key, and the position of the call in it
        self.tasks: Set[Sent] = set()
        self.checked: Set[str] = set()  # packs
        self.cell = getattr(shell(), "parent_header", {}).get("metadata", {}).get("cellId")
        try:
            self.start: int = json.loads(nodes.read("PUT", path, b'{"start":true}'))["starts"]
        except ClusterError as err:
            if err.code not in ("no_such_path", "upgrade_needed"):
                raise
            message = "This cluster cannot resume runs yet. Upgrade all of its nodes, or leave out the option run."
            raise ClusterError(message, "upgrade_needed", 409) from None
        cursor: Optional[str] = ""
        while cursor is not None:
            page = json.loads(nodes.read("GET", "%s/resume?cursor=%s" % (path, quote(cursor)), wait=30))
            for item in page["items"]:
                task = Sent(item["id"], item["type"], item["release"], item["status"], "".join(item["keys"][-1:]))
                self.tasks.add(task)
                for position, key in enumerate(item["keys"]):
                    self.places.setdefault(key, (task, position))  # an older task has failed, or left the call out
            cursor = page.get("next_cursor")

    def key_for(self, description: bytes) -> str:
        """Returns the key of the next call. description has all that its result depends on."""
        digest = hashlib.sha256(b"%r %r %s" % (self.cell, process_path(), description)).digest()[:16]
        with self.lock:
            number = self.seen[digest] = self.seen.get(digest, 0) + 1
        return key_of(b"%s%d" % (digest, number))

    def find(self, key: str, type: str, release: Optional[str]) -> Optional[Tuple[Sent, int]]:
        """Returns the task that has a call, and the call's position. Whoever may submit any task as this user can
        choose its keys, so the task must also have run the same code. release is None for an installed pack."""
        place = self.places.get(key)
        return place if place and place[0].type == type and release in (None, place[0].release) else None

    def forget(self, key: str) -> None:
        self.places.pop(key, None)

    def cancel_outdated(self, queue: Any, type: str, release: Optional[str]) -> None:
        """Cancels the tasks that run a function in another version of the program: they would only be in the way. Only
        the first call tells, because the script of an Executor grows with the functions that it gets."""
        pack = type.partition(".")[0] + "."
        if release is None or pack in self.checked:
            return
        self.checked.add(pack)
        same_type = [task for task in self.tasks if task.type == type]
        if same_type and all(task.release != release for task in self.tasks):
            display.say("pytasks: the code has changed, so the run %s cannot use its earlier results" % self.name)
            unfinished = [TaskFuture(queue, id=task.id) for task in same_type if task.status not in FINAL]
            if unfinished:
                cancel.cancel(unfinished)
