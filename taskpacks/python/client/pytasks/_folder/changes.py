"""Puts what a call has changed into the folder.

A change replaces only what the call has found there. Anything else is the work of the user or of another call, so it
stays, and the call's version gets another name. No path leads through a link."""

from __future__ import annotations

import contextlib
import errno
import json
import mmap
import os
import re
import shutil
import stat
import time
from typing import Any, Callable, Dict, Iterator, List, Optional, Set, Tuple, Union

from .._base import file_names, runtime, submitted
from .._base.conventions import folded, native
from .._base.notices import tell
from . import locks, rules
from .format import ENCODING, FILE, FOLDER, LINK, NOTHING, Entry
from .index import UNSURE, signature_of
from .journal import ABSENT, IS_FOLDER, IS_LINK, Journal, State, state_of
from .reader import Reader, mode_of_folder
from .scan import Scanner, link_stat, lstat, split
from .staging import APPEND, DELETE, WRITE, Change, own_name

MAX_TOLD = 10  # files with two versions that get a line each
CHANGED = (
    "{path} has changed while a call wrote it, here or in another call, so all versions are kept: that of the call is"
    " {name}, and further ones get higher numbers"
)
UNSEEN = (
    "a call has written {path} without seeing yours, which stays here because {why}. Both are kept: that of the call is"
    " {name}. Delete yours to let calls replace it"
)
IN_USE = (
    "a call has written {path}, which a program on this machine has locked, so both are kept: that of the call is"
    ' {name}. Close it before the calls. If they only read it with SQLite, connect to "file:NAME?mode=ro" with uri=True'
)
TWICE = (
    "%s has got the same change twice, because calls that run at the same time share neither files nor locks. If they"
    " count or add something up in it, return their parts instead, or append them"
)
NOT_DELETED = "a call has deleted %s, but it stays: a program on this machine has locked it"
LINKED = "a call has written %s, whose hard links on this machine keep the old content"
NO_LINK = "a call has made the link %s, but this machine cannot have it. Windows allows links in its Developer Mode"
TICK = 100 if os.name == "nt" else 1  # of the times of files, in nanoseconds
MAX_HEADER = 4096  # bytes
ANY_MODE = 0o1777  # of a folder that a call has not changed, but needs
CACHED = re.compile(r"(.*/)?joblib/.+/([0-9a-f]{32}/(metadata\.json|output\.pkl)|func_code\.py)")


class Conflicts:
    """The second versions that this program has kept, and the other differences that it has reported."""

    def __init__(self) -> None:
        self.numbers: Dict[str, int] = {}  # the last one for each path
        self.kept: Set[Tuple[str, bytes]] = set()  # the paths, with the identities
        self.told: Set[str] = set()
        self.spellings: Dict[str, str] = {}  # under which calls have written paths that the index has in another one
        self.written: Set[str] = set()  # the paths that calls have written under their own names

    def tell_first(self, text: str, paths: List[str]) -> None:
        """Each call of a map may do the same to another file."""
        if text not in self.told:
            self.told.add(text)
            tell(text % rules.listing(paths) + ". Further files are not reported")

    def name_for(self, path: str, is_free: Callable[[str], bool], text: str, why_stays: str) -> str:
        number, (prefix, name) = self.numbers.get(path, 0) + 1, split(path)
        stem = prefix + name.encode(*ENCODING)[:230].decode(*ENCODING)
        while not is_free("%s.conflict-%d" % (stem, number)):
            number += 1
        if len(self.numbers) >= MAX_TOLD:
            tell("more files have two versions: look for names that end with .conflict-1")
        elif path not in self.numbers:
            name = rules.listing(["%s.conflict-%d" % (stem, number)])
            tell(text.format(path=rules.listing([path]), name=name, why=why_stays))
        self.numbers[path] = number
        return "%s.conflict-%d" % (stem, number)


class Merge:
    """The changes of one task. The caller holds the lock of the folder."""

    def __init__(
        self, scanner: Scanner, conflicts: Conflicts, journal: Optional[Journal], name: str, task: Dict[str, Any] = {}
    ) -> None:
        """name is different for the changes of each task."""
        self.scanner, self.index, self.root = scanner, scanner.index, scanner.root
        self.conflicts, self.journal, self.name = conflicts, journal, name
        self.folders = {"": ""}  # the prefixes that are real folders here, by those of the call
        self.renamed: Dict[str, str] = {}  # for file_names.tell_changed
        self.open: Optional[Set[Tuple[int, int]]] = None  # the files of this process
        self.timeline, self.task = journal.timeline if journal else None, task

    def with_appends(self, changes: List[Change], grown: Dict[str, int]) -> Iterator[Change]:
        """Takes the changes of a submitted program, whose files are whole. grown has the old sizes of those to which it
        has only appended. If others have done that, too, the file gets the new end, but only once."""
        for change in changes:
            path, size = change.entry.path, grown.get(change.entry.path)
            info = None if size is None else lstat(self.index.full(path))
            is_changed = state_of(info)[0] > 0 and self.identity_of(path, info) != change.base
            if size is not None and is_changed:
                with open(change.staged, "rb") as staged, locks.opened(self.index.full(path)) as fd:
                    staged.seek(size)
                    end = staged.read()
                    with mmap.mmap(fd, 0, access=mmap.ACCESS_READ) as content:
                        if self.task["is_repeated"] and content.find(end, size) >= 0:
                            continue
                change = Change(APPEND, change.base, change.entry._replace(size=len(end)), change.staged + ".end")
                with open(change.staged, "wb") as file:
                    file.write(end)
            yield change

    def apply(self, changes: List[Change]) -> None:
        """A file that is renamed gets its new name before it loses the old one. A folder must be empty before a file
        can take its place."""
        locks.close_unlocked()  # or is_open would find these
        deleted = [change for change in changes if change.operation == DELETE]
        others = [change for change in changes if change.operation != DELETE]
        others.sort(key=turn_of)
        self.conflicts.written.update(change.entry.path for change in others if change.base != NOTHING)
        gone = {folded(change.entry.path): change.entry.path for change in deleted}
        is_respelled = any(gone.get(folded(one.entry.path), one.entry.path) != one.entry.path for one in others)
        first: List[Change] = []
        last: List[Change] = []
        for change in others:
            (last if is_respelled or change.base[:1] == FOLDER != change.entry.kind else first).append(change)
        for change in first:
            self.put(change)
        for change in reversed(deleted):
            self.delete(change)
            self.note_step(change.entry.path)
        for change in last:
            self.put(change)
        if self.renamed:
            self.index.save()  # only the index knows the names of the nodes
            file_names.tell_changed(self.renamed)

    def path_for(self, path: str) -> Tuple[str, Optional[os.stat_result]]:
        """Returns which path a call has meant, and its state. As for a local call, that may be another spelling, unless
        calls have written both. Then, or if its name is illegal, it gets another name on this disk."""
        (prefix, name), info = split(path), lstat(self.index.full(path))
        is_legal, names = file_names.legal(name) == name, self.index.names.get(prefix, {})
        if name in names or is_legal and (info is None or path in self.index.signatures):
            self.conflicts.written.add(path)
            return path, info
        folder = self.index.full(prefix)
        found = file_names.spelling_in(folder, name) if is_legal else ""
        if folded(found) == folded(name) and found not in names.values():
            is_first = prefix + found not in self.conflicts.written
            if found == name or is_first and self.conflicts.spellings.setdefault(prefix + found, name) == name:
                self.conflicts.written.update([path] if found == name else [])
                return prefix + found, info
        here = file_names.first_free(name, lambda one: lstat(folder + one) is None and one not in names.values())
        self.index.names.setdefault(prefix, {})[name], self.index.is_saved = here, False
        self.renamed[path] = self.index.full(path)[len(self.root) + 1:]
        return path, None

    def prefix_for(self, prefix: str) -> str:
        """Returns a real folder for a folder of the call."""
        if prefix not in self.folders:
            self.put(Change(WRITE, NOTHING, Entry(prefix[:-1], FOLDER, ANY_MODE)))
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

    def is_earlier(self, path: str, info: Optional[os.stat_result]) -> bool:
        """Reports whether the calls of an earlier start have left a path as it is. Their changes all come again."""
        written = self.journal and self.journal.find(path, state_of(info))
        return bool(written and written.is_earlier)

    def is_known(self, path: str, info: Optional[os.stat_result], identity: bytes, change: Change) -> bool:
        """Reports whether a path has what the call has found, or the work of calls that it could not see."""
        if identity in (change.base, NOTHING) or self.is_earlier(path, info):
            return True
        called_at = self.timeline.moments.get(self.task["id"]) if self.timeline and submitted.RUN else None
        if self.timeline and called_at is not None and not self.timeline.steps_around(path, called_at)[1]:
            # The result is from an earlier start. The folder is only a copy, and the call would have replaced this now.
            if info is not None and self.index.signatures.get(path) in (UNSURE, signature_of(info)):
                return True
        is_output = info is not None and self.index.outputs.get(path) == signature_of(info)
        return is_output and change.base == NOTHING and change.entry.kind != FOLDER

    def put(self, change: Change) -> None:
        entry, (prefix, name) = change.entry, split(change.entry.path)
        path, info = self.path_for(self.prefix_for(prefix) + name)
        reason, found = self.scanner.why_stays(path, entry.kind == FOLDER)[1], self.index.get(path)
        if found and path != entry.path and folded(path) == folded(entry.path) and change.base == NOTHING:
            change = change._replace(base=found.identity())  # the call had it, in another spelling
        if change.has_node_paths:
            tell("%s has paths of a node, which cannot show the folder at %s: write relative paths into files" % (
                rules.listing([path]), self.root,
            ))
        if change.operation == APPEND and info and state_of(info) in (IS_FOLDER, IS_LINK):
            if self.is_earlier(path, info) and self.make_empty(path, info):
                self.remove(path, info, appender="-")  # the path stays that of an earlier start
                info = None
        if change.operation == APPEND and (info is None or stat.S_ISREG(info.st_mode)):
            return self.append(path, change, info)
        identity = self.identity_of(path, info)
        is_foreign = entry.kind == FOLDER and info is not None and reason in (rules.HISTORY, rules.ENVIRONMENT)
        is_foreign = is_foreign and path not in self.index.outputs  # two of these must not be mixed
        is_in_use = locks.is_in_use(self.index.full(path))  # a local call would have met that lock
        is_known = not is_in_use and self.is_known(path, info, identity, change)
        if identity == entry.identity() and not is_foreign:
            if is_known and entry.mode != ANY_MODE:
                self.write(path, change, info)
            elif entry.kind == change.base[:1] == FILE and identity != change.base and not self.is_derived(path):
                self.conflicts.tell_first(TWICE, [path])
        elif is_known and not is_foreign and self.make_empty(path, info):
            has_links = identity[:1] == FILE and info and info.st_nlink > 1
            is_on_node = runtime.current().id or submitted.RUN  # which makes such links itself
            if has_links and change.operation == WRITE and not is_on_node:
                self.conflicts.tell_first(LINKED, [path])
            self.write(path, change, info)
        elif entry.kind == FOLDER or not self.is_derived(path) and (path, entry.identity()) not in self.conflicts.kept:
            self.conflicts.kept.add((path, entry.identity()))
            text = IN_USE if is_in_use else UNSEEN if reason else CHANGED
            path = self.conflicts.name_for(path, self.is_free, text, reason)
            self.write(path, change, self.path_for(path)[1])
        if entry.kind == FOLDER:
            self.folders[entry.path + "/"] = path + "/"

    def is_derived(self, path: str) -> bool:
        """Reports whether any version of a file will do. Calls that miss the same entry of a joblib.Memory each write
        it, with their own times. And each reader of an SQLite database writes the index of its log."""
        is_index = path.endswith("-shm") and os.path.isfile(self.index.full(path[:-len("-shm")]))
        return is_index or bool(CACHED.fullmatch(path))

    def is_free(self, path: str) -> bool:
        info = lstat(self.index.full(path))
        return info is None or self.is_earlier(path, info) and self.make_empty(path, info)

    def make_empty(self, path: str, info: Optional[os.stat_result]) -> bool:
        """Removes from a folder what no call of this start could see, and reports whether that was all."""
        if state_of(info) != IS_FOLDER:
            return True
        names = self.index.names_for(path + "/", os.listdir(self.index.full(path)))
        for inside in (path + "/" + name for name in names):
            if inside.endswith("/__pycache__"):
                shutil.rmtree(self.index.full(inside), ignore_errors=True)
            elif self.is_free(inside):
                self.remove(inside, link_stat(self.index.full(inside)))
        return not os.listdir(self.index.full(path))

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

    def write(self, path: str, change: Change, info: Optional[os.stat_result]) -> None:
        entry, full = change.entry._replace(path=path), self.index.full(path)
        if info is not None and (entry.kind == FOLDER) != stat.S_ISDIR(info.st_mode):
            self.remove(path, info)
            info = None
        after = {FOLDER: IS_FOLDER, LINK: IS_LINK}.get(entry.kind, (entry.size, entry.mtime // TICK * TICK))
        with self.noted(path, info, after):
            if entry.kind == LINK:
                temporary = self.beside(path)
                try:
                    os.symlink(native(entry.content.decode(*ENCODING)), temporary)
                    os.replace(temporary, full)
                except OSError:
                    if os.name != "nt":
                        raise
                    return self.conflicts.tell_first(NO_LINK, [path])
            elif entry.kind == FOLDER:
                if info is None:
                    os.mkdir(full, entry.mode & 0o777)
                if entry.mode != ANY_MODE:
                    set_mode(full, entry.mode)
            elif info is not None and (change.operation == WRITE and self.is_open(info) or locks.is_held(full)):
                overwrite(full, change.staged, entry)
            else:
                self.move(change.staged, path)
        self.record(entry)

    def beside(self, path: str) -> str:
        return self.index.full(split(path)[0]) + own_name() + os.urandom(4).hex()

    def move(self, staged: str, path: str) -> None:
        try:
            os.replace(staged, self.index.full(path))
        except OSError as err:
            if err.errno != errno.EXDEV:
                raise
            temporary = self.beside(path)
            try:
                os.replace(shutil.copy2(staged, temporary), self.index.full(path))
            finally:
                with contextlib.suppress(FileNotFoundError):
                    os.remove(temporary)

    def record(self, entry: Entry) -> None:
        """Spares the next scan from reading what a call has written, and the program from sending it back."""
        info = os.lstat(self.index.full(entry.path))
        if self.scanner.why_stays(entry.path, entry.kind == FOLDER)[1]:
            self.index.outputs[entry.path], self.index.is_saved = signature_of(info), False
        elif entry.kind == LINK:
            with contextlib.suppress(ValueError, OSError):  # it leads outside, which is for the next scan to judge
                self.index.put(*Reader(self.index, opened=()).read(entry.path, info))
        else:
            entry = entry._replace(mode=mode_of_folder(info)) if entry.kind == FOLDER else entry
            self.index.put(entry, UNSURE if entry.path in self.scanner.watch.mapped else signature_of(info))
        self.note_step(entry.path)

    def is_open(self, info: os.stat_result) -> bool:
        """Reports whether the program would miss a new file in place of this one, as a connection of SQLite would."""
        if self.open is None:
            self.open = set()
            for name in os.listdir("/dev/fd") if os.name != "nt" and os.path.isdir("/dev/fd") else ():
                with contextlib.suppress(OSError):
                    other = os.fstat(int(name))
                    self.open.add((other.st_dev, other.st_ino))
        return (info.st_dev, info.st_ino) in self.open and info.st_nlink == 1

    def append(self, path: str, change: Change, info: Optional[os.stat_result]) -> None:
        if self.timeline and not self.scanner.why_stays(path, False)[1]:
            self.timeline.add_append(path, json.loads(self.task.get("reads", "{}")).get("grown", {}).get(path))
        if self.journal and self.name in self.journal.appended_to(path, state_of(info)):
            return
        full, size, now = self.index.full(path), info.st_size if info else 0, time.time_ns() // TICK * TICK
        if size and change.base in (NOTHING, Entry(path, FILE, 0).identity()):
            check_header(full, change.staged, path)
        with self.noted(path, info, (size + change.entry.size, now), self.name):
            with locks.opened(full, os.O_WRONLY | os.O_APPEND | os.O_CREAT | locks.PLAIN, change.entry.mode) as fd:
                if info is None:
                    set_mode(fd, change.entry.mode)
                add_to(fd, change.staged)
                with contextlib.suppress(PermissionError):  # it belongs to a colleague
                    os.utime(fd if os.utime in os.supports_fd else full, ns=(now, now))
                after = os.fstat(fd)
        if info is None and not self.scanner.why_stays(path, False)[1]:
            self.index.put(Entry(path, FILE, 0), UNSURE)
        if self.index.signatures.get(path) == (signature_of(info) if info else UNSURE):
            self.index.signatures[path], self.index.is_saved = signature_of(after), False
        if path in self.index.signatures:
            self.index.unread.add(path)

    def delete(self, change: Change) -> None:
        path = change.entry.path
        full = self.index.full(path)
        info = lstat(full)
        if info is None or not is_real(os.path.dirname(full)):
            return
        if locks.is_in_use(full) or locks.is_held(full):
            return self.conflicts.tell_first(NOT_DELETED, [path])
        if not self.is_known(path, info, self.identity_of(path, info), change) or not self.make_empty(path, info):
            return tell("a call has deleted %s, but it stays: it has content that the call has not seen" % (
                rules.listing([path])
            ))
        self.remove(path, info)

    def remove(self, path: str, info: os.stat_result, appender: str = "") -> None:
        with self.noted(path, info, ABSENT, appender):
            (os.rmdir if stat.S_ISDIR(info.st_mode) else os.remove)(self.index.full(path))
        self.index.remove(path)
        self.conflicts.written.discard(path)

    def note_step(self, path: str) -> None:
        """Notes that a path is now as the call has left it."""
        if self.timeline:
            self.timeline.add(path, self.index.get(path), True)


def is_real(path: str) -> bool:
    return os.path.normcase(os.path.realpath(path)) == os.path.normcase(path)


def turn_of(change: Change) -> int:
    """Orders changes. Appends come early, because only they need much more space than they already have."""
    if change.entry.kind == FOLDER:
        return 0
    return 1 if change.operation == APPEND else 2 if change.base == NOTHING else 3


def set_mode(file: Union[str, int], mode: int) -> None:
    """Undoes the umask. A folder keeps the bit with which it passes on its group, and some disks have no modes."""
    now = stat.S_IMODE(os.stat(file).st_mode)
    if now & 0o777 != mode and os.name != "nt":
        with contextlib.suppress(PermissionError):
            os.chmod(file, now & ~0o777 | mode)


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
    with locks.opened(full) as fd, open(staged, "rb") as new:
        first = new.readline(MAX_HEADER)
        if first == locks.read_at(fd, len(first), 0) and new.read(1):
            tell(
                "several calls have found %s empty, and each has begun it with the same line. If that is a header,"
                " write it in the program, before the calls" % rules.listing([path])
            )
