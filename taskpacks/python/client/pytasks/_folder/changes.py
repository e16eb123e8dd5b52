"""Puts what a call has changed into the folder.

A change replaces only what the call has found there. Anything else is the work of the user or of another call, so it
stays, and the call's version gets another name. No path leads through a link."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import shutil
import stat
import time
from typing import Dict, Iterator, List, Optional, Set, Tuple

from .._base.notices import tell
from . import rules
from .format import FILE, FOLDER, LINK, NOTHING, Entry
from .index import UNSURE, signature_of
from .journal import ABSENT, IS_FOLDER, IS_LINK, Journal, State, state_of
from .reader import Reader
from .scan import Scanner, lstat, split
from .staging import APPEND, DELETE, WRITE, Change, own_name

MAX_TOLD = 10  # files with two versions that get a line each
MAX_HEADER = 4096  # bytes
# Calls that have missed the same entry of a joblib.Memory each write it, with their own times. Any version will do.
CACHED = re.compile(r"(.*/)?joblib/.+/[0-9a-f]{32}/(metadata\.json|output\.pkl)")


class Conflicts:
    """The second versions that this program has kept."""

    def __init__(self) -> None:
        self.numbers: Dict[str, int] = {}  # the last one for each path
        self.kept: Set[Tuple[str, bytes]] = set()  # the paths, with the identities

    def name_for(self, root: str, path: str) -> str:
        number, (prefix, name) = self.numbers.get(path, 0) + 1, split(path)
        stem = prefix + os.fsdecode(os.fsencode(name)[:230])
        while lstat("%s/%s.conflict-%d" % (root, stem, number)):
            number += 1
        if len(self.numbers) >= MAX_TOLD:
            tell("more files have two versions: look for names that end with .conflict-1")
        elif path not in self.numbers:
            tell(
                "%s has changed while a call wrote it, here or in another call, so both versions are kept: that of the"
                " call is %s" % (rules.listing([path]), rules.listing(["%s.conflict-%d" % (stem, number)]))
            )
        self.numbers[path] = number
        return "%s.conflict-%d" % (stem, number)


class Merge:
    """The changes of one task. The caller holds the lock of the folder."""

    def __init__(self, scanner: Scanner, conflicts: Conflicts, journal: Optional[Journal], name: str) -> None:
        """name is different for the changes of each task."""
        self.scanner, self.index, self.root = scanner, scanner.index, scanner.root
        self.conflicts, self.journal, self.name = conflicts, journal, name
        self.folders = {"": ""}  # the prefixes that are real folders here, by those of the call
        self.open: Optional[Set[Tuple[int, int]]] = None  # the files of this process

    def apply(self, changes: List[Change]) -> None:
        """A file that is renamed gets its new name before it loses the old one. A folder must be empty before a file
        can take its place."""
        deleted = [change for change in changes if change.operation == DELETE]
        others = [change for change in changes if change.operation != DELETE]
        for change in [one for one in others if one.base[:1] != FOLDER or one.entry.kind == FOLDER]:
            self.put(change)
        for change in reversed(deleted):
            self.delete(change)
        for change in [one for one in others if one.base[:1] == FOLDER and one.entry.kind != FOLDER]:
            self.put(change)

    def prefix_for(self, prefix: str) -> str:
        """Returns a real folder for a folder of the call."""
        if prefix not in self.folders:
            self.put(Change(WRITE, NOTHING, Entry(prefix[:-1], FOLDER, 0o777)))
        return self.folders[prefix]

    def identity_of(self, path: str, info: Optional[os.stat_result]) -> bytes:
        if info is None:
            return NOTHING
        entry = self.index.get(path)
        if entry is None or self.index.signatures[path] != signature_of(info) or path in self.index.unread:
            if not stat.S_ISREG(info.st_mode) and not stat.S_ISDIR(info.st_mode) and not stat.S_ISLNK(info.st_mode):
                return b""
            with contextlib.suppress(PermissionError):
                return Reader(self.index).read(path, info)[0].identity()
            return b""
        return entry.identity()

    def is_expendable(self, path: str, info: Optional[os.stat_result], base: bytes) -> bool:
        """Reports whether calls have left a file that this one could not know: in an earlier start, or one that stays."""
        written = self.journal and self.journal.find(path, state_of(info))
        if written and written.is_earlier:
            return True
        return base == NOTHING and info is not None and self.index.outputs.get(path) == signature_of(info)

    def put(self, change: Change) -> None:
        entry, (prefix, name) = change.entry, split(change.entry.path)
        path = self.prefix_for(prefix) + name
        info, reason = lstat(self.root + "/" + path), self.scanner.why_stays(path, entry.kind == FOLDER)[1]
        if change.has_node_paths:
            tell("%s has paths of a node, which cannot show the folder at %s: write relative paths into files" % (
                rules.listing([path]), self.root,
            ))
        if change.operation == APPEND and (info is None or stat.S_ISREG(info.st_mode)):
            return self.append(path, change, info)
        identity = self.identity_of(path, info)
        is_foreign = entry.kind == FOLDER and info is not None and reason in (rules.HISTORY, rules.ENVIRONMENT)
        is_foreign = is_foreign and path not in self.index.outputs  # two of these must not be mixed
        is_known = identity in (change.base, NOTHING) or entry.kind != FOLDER and self.is_expendable(path, info, change.base)
        if identity == entry.identity() and not is_foreign:
            self.write(path, change, info, has_content=True) if is_known else None
        elif is_known and self.is_empty(path, info) and not is_foreign:
            self.write(path, change, info)
        elif entry.kind == FOLDER or not CACHED.fullmatch(path) and not self.was_kept(path, entry):
            self.conflicts.kept.add((path, entry.identity()))
            path = self.conflicts.name_for(self.root, path)
            self.write(path, change, None)
        if entry.kind == FOLDER:
            self.folders[entry.path + "/"] = path + "/"

    def was_kept(self, path: str, entry: Entry) -> bool:
        """Reports whether this start of the run or an earlier one has kept this second version of a file."""
        earlier = self.journal.paths if self.journal and self.journal.start > 1 else ()
        return (path, entry.identity()) in self.conflicts.kept or any(
            self.identity_of(other, lstat(self.root + "/" + other)) == entry.identity()
            for other in earlier if other.startswith(path + ".conflict-")
        )

    def is_empty(self, path: str, info: Optional[os.stat_result]) -> bool:
        return state_of(info) != IS_FOLDER or not os.listdir(self.root + "/" + path)

    @contextlib.contextmanager
    def noted(self, path: str, info: Optional[os.stat_result], after: State, appender: str = "") -> Iterator[None]:
        if self.journal is None:
            yield
            return
        self.journal.note(path, appender, state_of(info), after)
        try:
            yield
        except BaseException:
            self.journal.take_back()
            raise

    def write(self, path: str, change: Change, info: Optional[os.stat_result], has_content: bool = False) -> None:
        entry, full = change.entry._replace(path=path), self.root + "/" + path
        with self.noted(path, info, {FOLDER: IS_FOLDER, LINK: IS_LINK}.get(entry.kind, (entry.size, entry.mtime))):
            if info is not None and (entry.kind == FOLDER) != stat.S_ISDIR(info.st_mode):
                os.rmdir(full) if stat.S_ISDIR(info.st_mode) else os.remove(full)
            if entry.kind == LINK:  # the next scan checks where it leads
                temporary = self.beside(path)
                os.symlink(os.fsdecode(entry.content), temporary)
                return os.replace(temporary, full)
            if entry.kind == FOLDER:
                os.chmod(full, entry.mode) if has_content else os.mkdir(full, entry.mode)
            elif info is not None and change.operation == WRITE and self.is_open(info):
                overwrite(full, change.staged, entry)
            else:
                self.move(change.staged, path)
        self.record(entry)

    def beside(self, path: str) -> str:
        return "%s/%s%s%s" % (self.root, split(path)[0], own_name(), os.urandom(4).hex())

    def move(self, staged: str, path: str) -> None:
        try:
            os.replace(staged, self.root + "/" + path)
        except OSError as err:
            if err.errno != errno.EXDEV:
                raise
            temporary = self.beside(path)
            try:
                os.replace(shutil.copy2(staged, temporary), self.root + "/" + path)
            finally:
                with contextlib.suppress(FileNotFoundError):
                    os.remove(temporary)

    def record(self, entry: Entry) -> None:
        """Spares the next scan from reading what a call has written, and the program from sending it back."""
        info = os.lstat(self.root + "/" + entry.path)
        if self.scanner.why_stays(entry.path, entry.kind == FOLDER)[1]:
            self.index.outputs[entry.path], self.index.is_saved = signature_of(info), False
        else:
            self.index.put(entry._replace(mode=info.st_mode & 0o777) if entry.kind == FOLDER else entry, signature_of(info))

    def is_open(self, info: os.stat_result) -> bool:
        """Reports whether the program would miss a new file in place of this one, as a connection of SQLite would."""
        if self.open is None:
            self.open = set()
            for name in os.listdir("/dev/fd") if os.path.isdir("/dev/fd") else ():
                with contextlib.suppress(OSError):
                    other = os.fstat(int(name))
                    self.open.add((other.st_dev, other.st_ino))
        return (info.st_dev, info.st_ino) in self.open and info.st_nlink == 1

    def append(self, path: str, change: Change, info: Optional[os.stat_result]) -> None:
        written = self.journal and self.journal.find(path, state_of(info))
        if written and self.name in written.appended:
            return
        full, size, now = self.root + "/" + path, info.st_size if info else 0, time.time_ns()
        if size and change.entry.size == os.path.getsize(change.staged):
            check_header(full, change.staged, path)
        with self.noted(path, info, (size + os.path.getsize(change.staged), now), self.name):
            fd = os.open(full, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, change.entry.mode)
            try:
                add_to(fd, change.staged)
                with contextlib.suppress(PermissionError):  # it belongs to a colleague
                    os.utime(fd, ns=(now, now))
                after = os.fstat(fd)
            finally:
                os.close(fd)
        if info is None and not self.scanner.why_stays(path, False)[1]:
            self.index.put(Entry(path, FILE, 0), UNSURE)
        if self.index.signatures.get(path) == (signature_of(info) if info else UNSURE):
            self.index.signatures[path], self.index.is_saved = signature_of(after), False
            self.index.unread.add(path)

    def delete(self, change: Change) -> None:
        path = change.entry.path
        full = self.root + "/" + path
        info = lstat(full)
        if info is None or os.path.realpath(os.path.dirname(full)) != os.path.dirname(full):
            return
        if state_of(info) == IS_FOLDER and os.listdir(full) == ["__pycache__"]:
            shutil.rmtree(full + "/__pycache__", ignore_errors=True)
        is_known = self.identity_of(path, info) == change.base or self.is_expendable(path, info, change.base)
        if not is_known or not self.is_empty(path, info):
            return tell("a call has deleted %s, but it stays: it has content that the call has not seen" % (
                rules.listing([path])
            ))
        with self.noted(path, info, ABSENT):
            os.rmdir(full) if stat.S_ISDIR(info.st_mode) else os.remove(full)
        self.index.remove(path)


def add_to(fd: int, staged: str) -> None:
    """Appends all of a file or nothing."""
    size = os.fstat(fd).st_size
    try:
        with open(staged, "rb") as source, open(fd, "ab", closefd=False) as target:
            shutil.copyfileobj(source, target, 64 << 20)
    except OSError:
        os.ftruncate(fd, size)
        raise


def overwrite(full: str, staged: str, entry: Entry) -> None:
    with open(staged, "rb") as source, open(full, "r+b") as target:
        size = os.fstat(target.fileno()).st_size
        if entry.size > size and hasattr(os, "posix_fallocate"):  # a full disk must show before the old content is gone
            try:
                os.posix_fallocate(target.fileno(), 0, entry.size)
            except OSError:
                target.truncate(size)
                raise
        shutil.copyfileobj(source, target)
        target.truncate()
    shutil.copystat(staged, full)


def check_header(full: str, staged: str, path: str) -> None:
    """Takes the lines that a call has appended to a file that was empty for it, and is not here."""
    with open(full, "rb") as file, open(staged, "rb") as new:
        first = file.readline(MAX_HEADER)
        if first == new.readline(MAX_HEADER) and new.read(1):
            tell(
                "several calls have found %s empty, and each has begun it with the same line. If that is a header, write"
                " it in the program, before the calls" % rules.listing([path])
            )
