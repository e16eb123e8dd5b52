"""Finds the tasks that an earlier start of a run has sent for the same calls."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import stat
import sys
import threading
from typing import Any, Callable, Dict, Iterable, List, NamedTuple, Optional, Sequence, Set, Tuple
from urllib.parse import quote

from .._base import runtime, submitted
from .._calls import cancel
from .._calls.future import TaskFuture
from .._display.screens import display, shell
from .._engine.calls import key_of
from .._values.failures import ClusterError
from .commit import report_start
from .outside import UNWATCHED, Outside

HALF = 11  # the characters of each half of a key
MARKS = "___"  # begins the keys that hold marks: see Basis
MAX_NAMED = 4  # changes in a message
MAX_BASES = 256  # that are kept for the next call
MAX_OUTPUTS = 256  # files that a call names and creates
OPTION = "PYTASKS_REUSE"


class Sent(NamedTuple):
    """A task of an earlier start."""

    id: str
    type: str
    release: str
    status: str  # when this start began
    token: str  # see Task
    marks: Tuple[str, ...] = ()  # none if release 0.4.0 has sent it
    any_release: bool = False  # its sender may send code, so its keys can be trusted
    finished: float = 0  # Unix time; infinite if it has not
    outside: Optional[str] = ""  # see Outside.changed_for


Place = Tuple[Sent, int]  # a task, and the position of a key in it


class FileState(NamedTuple):
    changed: float  # Unix time, which no program can set
    path: str
    size: int
    modified: int
    inode: int


class Draft(NamedTuple):
    """A key, before the inputs of its call are known."""

    basis: Any  # a Basis
    exact: str
    loose: str
    files: List[FileState]
    weight: int  # how many calls of the program it is for
    type: str
    release: Optional[str]  # None for an installed pack
    old: str = ""  # the key of release 0.4.0

    def accepts(self, task: Sent) -> bool:
        """Whoever may submit any task as this user can choose its keys. Unless they may also send code, the task must
        have run this very release."""
        return task.any_release or task.type == self.type and self.release in (None, task.release)

    def proves(self, task: Sent) -> bool:
        """Reports whether a task has had the same files and packages, although its older key does not say so. A
        release has the digests of all its packages."""
        is_older = all(file.changed <= task.finished + 0.001 for file in [*self.files[:1], *self.basis.files[:1]])
        return is_older and (not self.basis.contents or task.release == self.release)


def files_at(paths: Iterable[str]) -> List[FileState]:
    """Returns the regular files among some paths, the last one that has changed first."""
    files = []
    for path in paths:
        with contextlib.suppress(OSError, ValueError):
            info = os.stat(path)
            if stat.S_ISREG(info.st_mode) and not path.startswith(("/proc/", "/sys/")):
                files.append(FileState(info.st_ctime, path, info.st_size, info.st_mtime_ns, info.st_ino))
    return sorted(files, reverse=True)


def process_path() -> object:
    """Returns what sets this process apart from the others of its program, and is the same in the next start."""
    spawned = sys.modules.get("multiprocessing.process")
    return runtime.forks[:-1], getattr(spawned and spawned.current_process(), "_identity", ())


class Earlier:
    """Each call has a key. Its exact half is a digest of the arguments and of their Basis. Its loose half leaves the
    Basis out, and so finds the same call in another version of the program.

    Both include the number of equal calls before it. Equal calls need not have equal results, so each must find a task
    of its own. For the same reason, each process of a program and each cell of a notebook has its own keys."""

    def __init__(self, nodes: Any, path: str, name: str) -> None:
        """Starts the run on the cluster."""
        self.name, self.lock = name, threading.Lock()
        self.seen: Dict[bytes, int] = {}  # how many calls of this start have had each digest
        self.takes_any = os.environ.get(OPTION) == "any"  # earlier results count whatever has changed
        if os.environ.get(OPTION) and not self.takes_any:
            raise ValueError('%s=%s: use "any", or unset it' % (OPTION, os.environ[OPTION]))
        self.exact: Dict[str, Place] = {}  # by half of a key
        self.loose: Dict[str, Place] = {}
        self.places: Dict[str, Place] = {}  # by the key of a call of this start
        self.tasks: Set[Sent] = set()
        self.order: List[str] = []  # the ids of the tasks that calls of this start have taken
        self.taken: Set[str] = set()  # the same, without those whose files have turned out to be outdated
        self.on_finish: List[Callable[[], None]] = []  # called if the program ends with the results of all its calls
        self.queued: Dict[Sent, None] = {}  # the tasks that had not started, and that no call has taken; newest first
        self.withdrawn: Dict[Sent, Any] = {}  # each with its TaskFuture
        self.compared: Set[object] = set()
        self.bases: Dict[object, Any] = {}
        self.libraries: Dict[str, str] = {}  # the versions of the nodes' packages
        self.replaced = self.unused = 0  # tasks that the cluster does not offer; results that calls have not taken
        self.changes: Dict[str, None] = {}  # why they have not
        self.has_warned = False
        self.outside = Outside(nodes)
        self.queue: Any = None  # that of the cluster; set before the first call
        self.cell = getattr(shell(), "parent_header", {}).get("metadata", {}).get("cellId")
        # The processes of a submitted program count their calls together: a shell script may start one program twice.
        flags, self.counted = os.O_RDWR | os.O_CREAT | os.O_APPEND, 0
        self.shared = os.open(submitted.NOTES + "-calls", flags, 0o600) if submitted.is_own(nodes) else -1
        try:
            run = json.loads(report_start(nodes, path))
        except ClusterError as err:
            if err.code not in ("no_such_path", "upgrade_needed"):
                raise
            message = "This cluster cannot resume runs yet. Upgrade all of its nodes, or leave out the option run."
            raise ClusterError(message, "upgrade_needed", 409) from None
        self.start: int = run["starts"]
        self.began: str = run["started_at"].rstrip("Z")  # on the cluster's clock; without the Z, it sorts as text
        cursor: Optional[str] = ""
        while cursor is not None:
            page = json.loads(nodes.read("GET", "%s/resume?cursor=%s" % (path, quote(cursor)), wait=30))
            self.libraries.update(page.get("libraries", {}))
            self.outside.has_subtasks |= page.get("has_subtasks", False)
            self.replaced += page.get("outdated", 0)
            for item in page["items"]:
                self.add(item)
            cursor = page.get("next_cursor")
        self.has_old_keys = any(not task.marks for task in self.tasks)
        # An earlier result may still turn out to be outdated when it arrives.
        has_records = any(task.outside is None or " " in task.outside for task in self.tasks)
        self.checks_late = has_records and not self.takes_any

    def add(self, item: Dict[str, Any]) -> None:
        keys = item["keys"]
        task = Sent(
            item["id"], item["type"], item["release"], item["status"], "".join(keys[-1:]),
            tuple(sys.intern(key) for key in keys if key.startswith(MARKS) and key.endswith("A")),
            item.get("any_release", False), item.get("finished_ms", float("inf")) / 1000,
            item.get("outside", "") if item.get("finished_ms") else None,
        )
        self.tasks.add(task)
        if task.status == "PENDING":
            self.queued[task] = None
        for position, key in enumerate(keys):
            place = task, position
            self.exact.setdefault(key[:HALF], place)  # an older task has failed, or left the call out
            if self.loose.setdefault(key[HALF:], place)[0].status != "SUCCESS" and task.status == "SUCCESS":
                self.loose[key[HALF:]] = place

    def numbered(self, description: bytes) -> str:
        """Returns a digest of a description, and of how often this start has had it."""
        digest = hashlib.sha256(b"%r %r %s" % (self.cell, process_path(), description)).digest()[:16]
        with self.lock:
            if self.shared >= 0:
                self.count_others(digest + os.getpid().to_bytes(4, "big"))
            number = self.seen[digest] = self.seen.get(digest, 0) + 1
        return key_of(b"%s%d" % (digest, number))

    def count_others(self, own: bytes) -> None:
        """Adds the record of a call to the shared file, and counts those of other processes before it."""
        os.write(self.shared, own)
        while True:
            record, self.counted = os.pread(self.shared, len(own), self.counted), self.counted + len(own)
            if record in (own, b""):
                return
            self.seen[record[:16]] = self.seen.get(record[:16], 0) + 1

    def basis(self, key: object, make: Callable[[], Any]) -> Any:
        if len(self.bases) > MAX_BASES:
            self.bases = {}
        return self.bases.get(key) or self.bases.setdefault(key, make())

    def draft(self, basis: Any, call: bytes, paths: Set[str], weight: int, type: str, release: Optional[str]) -> Draft:
        """Numbers the next call. call describes its function and its arguments, and paths are those in them."""
        exact, loose = self.numbered(basis.digest.encode() + call), self.numbered(b"loose " + call)
        return Draft(basis, exact, loose, files_at(paths | basis.paths), weight, type, release)

    def key_for(self, draft: Draft, origins: Sequence[str] = ()) -> str:
        """Returns the key of a call, and adds its earlier task to places. origins name the results that it takes."""
        def exact(files: List[FileState], is_old: bool = False) -> str:
            """Up to 0.5.0, a key had only the size and time of a file, and lacked Basis.contents."""
            stamps = [] if is_old else [*files, *draft.basis.files, *draft.basis.contents]
            described = draft.exact, sorted(file[1:4] for file in files), *origins, *stamps
            return key_of(ascii(described).encode())[:HALF]

        def find_with(files: List[FileState]) -> Optional[Place]:
            place = find(self.exact, exact(files))
            old = place or find(self.exact, exact(files, is_old=True)) or find(self.exact, draft.old[:HALF])
            return place or (old if old and draft.proves(old[0]) else None)

        def find(index: Dict[str, Place], half: str) -> Optional[Place]:
            return index[half] if half in index and draft.accepts(index[half][0]) else None

        files = draft.files
        key = exact(files) + key_of(" ".join([draft.loose, *origins]).encode())[HALF:]
        place = find_with(files)
        similar = find(self.loose, key[HALF:])
        for count in range(1, min(len(files), MAX_OUTPUTS) + 1) if similar and not place else ():
            found = find_with(files[count:])  # the newest files may be what the call has written
            place = place or (found if found and files[0].changed <= found[0].finished + 0.001 else None)
        if self.takes_any and similar and not (place and place[0].status == "SUCCESS"):
            place = similar
        if place is None:
            self.note_miss(draft, similar[0] if similar else None)
            return key
        with self.lock:
            self.queued.pop(place[0], None)
        if place[0] not in self.withdrawn or not is_revoked(self.withdrawn[place[0]]):
            self.places[key] = place
            if place[0].id not in self.taken:
                self.taken.add(place[0].id)
                self.order.append(place[0].id)
        return key

    def guard(self, future: Any, earlier: Sent, moment: Any, calls: int, again: Callable[[], object]) -> None:
        """Takes the TaskFuture that follows an earlier task. If what that has read has changed, again is called
        instead. moment is None without a folder."""
        def is_outdated(nodes: Any, task: Dict[str, Any]) -> bool:
            changed = "" if self.takes_any else self.outside.changed_for(earlier.id, earlier.outside)
            changed = changed or (moment.changed_for(nodes, task) if moment else "")
            if changed:
                self.taken.discard(earlier.id)
                self.note_unused(calls, changed)
                again()
            return bool(changed)

        if moment:
            moment.note(earlier.id)
        if moment or self.checks_late:
            future._is_outdated = is_outdated
        elif not self.takes_any:  # this needs no request, and only notes doubts
            self.outside.changed_for(earlier.id, earlier.outside)

    def forget(self, key: str) -> None:
        self.places.pop(key, None)

    def note_miss(self, draft: Draft, similar: Optional[Sent]) -> None:
        """Notes why a call has no earlier task, and withdraws the queued tasks of other versions of its function. They
        would only be in the way. similar had the same arguments."""
        basis, marks = draft.basis, similar and similar.marks
        if similar and similar.status == "SUCCESS":
            named = draft.files + basis.files
            files = ["the file " + file.path for file in named if file.changed > similar.finished]
            self.note_unused(draft.weight, *(basis.changes(marks) + files or ["the program or one of its files"]))
        if not self.queued or self.takes_any or (basis.digest, marks) in self.compared:
            return
        with self.lock:
            self.compared.add((basis.digest, marks))
            outdated = {
                task: TaskFuture(self.queue, id=task.id) for task in reversed(self.queued)
                if task.type == draft.type and task.marks != basis.keys and task not in self.withdrawn
                and (task.marks == marks or draft.release not in (None, task.release))
            }
            self.withdrawn.update(outdated)
        cancel.cancel(outdated.values(), only_unstarted=True)

    def note_unused(self, count: int, *changes: str) -> None:
        """Notes that earlier results were not used because something has changed, such as "the file data.csv"."""
        with self.lock:
            self.unused += count
            self.changes.update(dict.fromkeys(changes))

    def reason(self) -> str:
        names = list(self.changes)
        names[MAX_NAMED:] = ["%d more" % len(names[MAX_NAMED:])] if names[MAX_NAMED:] else []
        what = names[0] + " has" if len(names) == 1 else "%s and %s have" % (", ".join(names[:-1]), names[-1])
        return "because %s changed. To take the earlier results anyway, set %s=any" % (what, OPTION)

    def warn(self) -> None:
        """Speaks before hours of work are repeated."""
        if self.changes and not self.has_warned:
            self.has_warned = True
            display.say("pytasks: the run %s computes calls again, %s" % (self.name, self.reason()))

    def say(self, reused: int, calls: int) -> None:
        """Prints the line about this start, if the run had earlier tasks."""
        text = "pytasks: the run %s reused %d result%s" % (self.name, reused, "s" * (reused != 1))
        if self.changes:
            text += ", but not %d more, %s" % (self.unused, self.reason())
        elif calls > reused:
            text += "; the other calls had not succeeded, or have new arguments"
            if self.replaced or not all(task.any_release and task.marks for task in self.tasks):
                text += ", secrets or code"
        if reused and self.outside.is_unsure:
            text += UNWATCHED
        if self.tasks or self.replaced:
            display.say(text)


def is_revoked(future: Any) -> bool:
    """Settles the race between a call that wants a queued task, and the thread that withdraws it."""
    with contextlib.suppress(ClusterError):
        return bool(future._withdraw() or future.info()["status"] == "REVOKED")
    return True
