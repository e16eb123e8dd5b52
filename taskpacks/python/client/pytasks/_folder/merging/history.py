"""Keeps what runs have replaced or deleted in a folder, and a log of their steps.

Each folder has a home outside of it, with these files:

    lock          the bytes that are kept, in one line, and then the Pending of a change that has not ended
    RUN-TIME.log  the root, and then one line with the steps of each change, for one start of a run
    KEY.arrived   where the files of a submitted program have gone
    kept/         old contents; if the folder is on another disk, they are in its own .pytasks-undo instead"""

from __future__ import annotations

import contextlib
import glob
import hashlib
import json
import os
import shutil
import stat
import sys
import tempfile
import time
from typing import Dict, Iterator, List, NamedTuple, Optional, Tuple

from ..._base import runtime, submitted
from .. import locks
from ..format import ENCODING, OWN_PREFIX

DAY = 24 * 3600
KEPT = 30 * DAY  # in seconds
SHARE = 0.1  # of a folder's disk may be taken by what it keeps
COST = 4096  # of a kept file beside its content, in bytes
HEAD = 21  # the length of the first line of the lock
INSIDE = OWN_PREFIX + "undo"
# The kinds of kept files, in the order in which they are given up: the run itself has written the first.
BETWEEN, ORIGINAL = "between", "original"

State = Tuple[int, int]  # of a path: the size and the time of a file, or one of these
ABSENT, IS_FOLDER, IS_LINK = (-1, 0), (-2, 0), (-3, 0)


def state_of(info: Optional[os.stat_result]) -> State:
    if info is None or not stat.S_ISREG(info.st_mode):
        return ABSENT if info is None else IS_FOLDER if stat.S_ISDIR(info.st_mode) else IS_LINK
    return info.st_size, info.st_mtime_ns


class Step(NamedTuple):
    """One change of one path, which is as this disk spells it."""

    path: str
    before: State
    after: State
    mode: int  # before
    old: str  # the name of a kept file, or the target of a link
    new: str  # the identity in hexadecimal; for an append, the SHA-256 of the new end; "" if only mode or time change
    start: Optional[str] = None  # for an append, the first bytes of that in hexadecimal


class Pending(NamedTuple):
    """What it takes to cancel a change."""

    run: str
    steps: List[Step]
    sizes: Dict[str, int]  # of the records that it adds to


def steps_of(rows: List[List[object]]) -> List[Step]:
    """Takes them as JSON has them."""
    return [Step._make(tuple(one) if isinstance(one, list) else one for one in row) for row in rows]


def digest(text: str) -> str:
    return hashlib.sha256(text.encode(*ENCODING)).hexdigest()[:32]


def homes() -> str:
    """It is not in the cache, which people delete."""
    folder = os.environ.get("XDG_STATE_HOME", "") or (os.environ.get("LOCALAPPDATA", "") if os.name == "nt" else "")
    return os.path.join(folder if os.path.isabs(folder) else os.path.expanduser("~/.local/state"), "pytasks", "undo")


class History:
    """The lock of the Folder guards it. All methods but the first two also need the lock on the disk."""

    def __init__(self, root: str) -> None:
        self.root, self.began = root, time.time_ns()
        self.keeps = not (submitted.RUN or runtime.current().id)  # on a node, the folder is only a copy
        self.home, self.store, name = os.path.join(homes(), digest(root)), "", "lock"
        if not self.keeps:  # a restart may have the folder at another path
            self.home = submitted.NOTES or tempfile.gettempdir()
            name += "-" + digest(os.path.relpath(root, submitted.folder()) if submitted.RUN else root)
        elif not is_writable(self.home):
            self.home = os.path.join(root, INSIDE)
        self.lock = os.path.join(self.home, name)
        self.fd, self.used, self.last_time = -1, 0, 0
        self.paths: Dict[str, Dict[str, Tuple[Step, Step]]] = {}  # of each run in this start: the first and last steps

    def is_interrupted(self) -> bool:
        """Reports whether another process is in the middle of a change, or was killed there."""
        with contextlib.suppress(OSError):
            return os.stat(self.lock).st_size > HEAD
        return False

    @contextlib.contextmanager
    def locked(self) -> Iterator[Optional[Pending]]:
        """Yields the change that a killed process has left."""
        if not self.store or not os.path.isdir(self.home):
            self.prepare()
        self.fd = os.open(self.lock, os.O_RDWR | os.O_CREAT | locks.PLAIN, 0o600)
        try:
            take_lock(self.fd)
            content = locks.read_at(self.fd, os.fstat(self.fd).st_size, 0)
            self.used, pending = int(content[:HEAD].strip(b"\0") or 0), None
            with contextlib.suppress(ValueError):  # it is not complete, so the change has not begun
                run, steps, sizes = json.loads(content[HEAD:])
                pending = Pending(run, steps_of(steps), sizes)
            if pending is None and len(content) > HEAD:
                self.end()
            yield pending
        finally:
            os.close(self.fd)

    def prepare(self) -> None:
        os.makedirs(self.home, 0o700, exist_ok=True)
        is_near = os.stat(self.home).st_dev == os.stat(self.root).st_dev
        self.store = os.path.join(self.home if is_near else os.path.join(self.root, INSIDE), "kept")
        if self.keeps:
            with contextlib.suppress(OSError):
                remove_expired(os.path.join(self.root, INSIDE))
                sweep()

    def begin(self, run: str, steps: List[Step], records: List[str]) -> Pending:
        """Notes a change before it happens. records are the files that say that it has happened."""
        sizes = {name: os.path.getsize(name) if os.path.exists(name) else 0 for name in records}
        pending = Pending(run, steps, {name.replace(self.home + os.sep, ""): size for name, size in sizes.items()})
        kept = [step.before[0] + COST for step in steps if step.old and step.before[0] >= 0]
        if kept and not os.path.isdir(self.store):
            os.makedirs(self.store, 0o700)
            with open(os.path.join(os.path.dirname(self.store), ".gitignore"), "w") as file:
                file.write("*\n")
        self.used += sum(kept)  # too much is harmless: room counts again before it deletes anything
        with open(self.fd, "wb", closefd=False) as lock:
            lock.seek(0)
            lock.write(b"%20d\n%s" % (self.used, json.dumps(pending).encode()))
        return pending

    def end(self) -> None:
        os.ftruncate(self.fd, HEAD)

    def log_of(self, run: str) -> str:
        return os.path.join(self.home, "%s-%020d.log" % (digest(run), self.began))

    def add(self, run: str, steps: List[Step]) -> None:
        with open(self.log_of(run), "a") as log:
            log.write("%s%s\n" % ("" if log.tell() else json.dumps(self.root) + "\n", json.dumps(steps)))

    def count(self, run: str, steps: List[Step]) -> None:
        paths = self.paths.setdefault(run, {})
        for step in steps:
            first = paths.get(step.path, (step,))[0]
            paths[step.path] = first if step.start is not None else first._replace(start=None), step

    def name_for(self, run: str, path: str, state: State) -> str:
        """Returns the name under which the present content of a file will be kept, or "" if it will not be."""
        first, last = self.paths.get(run, {}).get(path, (None, None))
        is_own = first and last and last.after == state and (first.start is None or first.before == ABSENT)
        self.last_time = max(time.time_ns(), self.last_time + 1)
        name = path.rpartition("/")[2][-40:]  # for people who look for it
        return "%020d-%s-%s" % (self.last_time, BETWEEN if is_own else ORIGINAL, name) if self.keeps else ""

    def start_again(self) -> None:
        """Makes what follows a start of its own, for messages and for an undo."""
        self.began, self.paths = max(time.time_ns(), self.last_time + 1), {}

    def counts(self, run: str) -> Dict[str, int]:
        """Returns what a run has done to how many files in this start."""
        counts = dict.fromkeys(("new", "replaced", "deleted", "appended to"), 0)
        for first, last in self.paths.get(run, {}).values():
            was, stays = (state not in (ABSENT, IS_FOLDER) for state in (first.before, last.after))
            if was and stays:
                counts["replaced" if first.start is None else "appended to"] += 1
            elif was or stays:
                counts["deleted" if was else "new"] += 1
        return counts

    def room(self, sizes: List[int]) -> int:
        """Returns for how many of some files, from the first, there is room. For that, it gives up kept files, but
        never one that was in the folder before this start."""
        if not self.keeps or not sizes:
            return len(sizes)
        limit, costs = int(shutil.disk_usage(self.root).total * SHARE), [size + COST for size in sizes]
        if self.used + sum(costs) <= limit:
            return len(sizes)
        kept = kept_in(self.store)
        spare = sorted(one for one in kept if one.kind == BETWEEN or one.time < self.began)
        self.used = sum(one.cost for one in kept)
        while costs and self.used - sum(one.cost for one in spare) + sum(costs) > limit:
            costs.pop()
        for one in spare if costs else ():
            # Going below the limit spares the next calls this work, but that is not worth an original.
            if self.used + sum(costs) > (limit * 0.9 if one.kind == BETWEEN else limit):
                os.remove(one.path)
                self.used -= one.cost
        return len(costs)


class Kept(NamedTuple):
    kind: str
    time: int
    cost: int
    path: str


def kept_in(store: str) -> List[Kept]:
    found = []
    for name in os.listdir(store) if os.path.isdir(store) else ():
        with contextlib.suppress(OSError, ValueError):
            (began, kind, _), path = name.split("-", 2), os.path.join(store, name)
            found.append(Kept(kind, int(began), os.path.getsize(path) + COST, path))
    return found


def is_writable(folder: str) -> bool:
    """Reports whether this process may create a folder, or write to it."""
    while not os.path.exists(folder) and folder != os.path.dirname(folder):
        folder = os.path.dirname(folder)
    return os.path.isabs(folder) and os.path.isdir(folder) and os.access(folder, os.W_OK)


def take_lock(fd: int) -> None:
    """Waits for a lock that ends with this process, and that its children do not inherit."""
    if sys.platform == "win32":
        import msvcrt

        os.lseek(fd, 1 << 30, os.SEEK_SET)  # others could not read a byte that is locked
        while locks.is_refused(lambda: msvcrt.locking(fd, msvcrt.LK_NBLCK, 1)):
            time.sleep(0.01)
    else:
        import fcntl

        with contextlib.suppress(OSError):  # some disks have no locks; each step still checks what it replaces
            fcntl.lockf(fd, fcntl.LOCK_EX)


def sweep() -> None:
    """Deletes what has expired in all homes, at most once a day."""
    mark = os.path.join(homes(), "swept")
    if not os.path.exists(mark) or os.stat(mark).st_mtime < time.time() - DAY:
        with open(mark, "w"):
            os.utime(mark)
        for home in glob.glob(glob.escape(homes()) + "/*/"):
            remove_expired(home)


def remove_expired(home: str) -> None:
    oldest, store = time.time() - KEPT, os.path.join(home, "kept")
    for name in os.listdir(store) if os.path.isdir(store) else ():
        if name < "%020d" % (oldest * 1e9):
            os.remove(os.path.join(store, name))
    for entry in list(os.scandir(home)) if os.path.isdir(home) else ():
        if entry.is_file() and entry.stat().st_mtime < oldest and entry.name != ".gitignore":
            os.remove(entry.path)
