"""Finds out what the folder has at the paths of some changes. It only reads, and no path leads through a link."""

from __future__ import annotations

import contextlib
import os
import stat
import sys
from typing import Dict, List, Optional, Sequence, Set, Tuple

from ..._base import file_names
from ..._base.conventions import folded, ignores_case
from .. import locks, rules
from ..format import FILE, FOLDER, NOTHING, Entry
from ..index import signature_of
from ..reader import Reader
from ..scan import Scanner, lstat, split
from ..staging import APPEND, DELETE, WRITE, Change
from .plan import IN_USE, JOURNALS, TOGETHER, Found
from .writers import Writers

ANY_MODE = 0o1777  # of a folder that a call has not changed, but needs
DATABASE = b"SQLite format 3\0"
OPTUNA_JOURNAL = b'{"op_code"'  # its lines count the earlier ones, so those of two writers cannot be joined


class Names:
    """What this process knows about the paths that calls have written."""

    def __init__(self) -> None:
        self.spellings: Dict[str, str] = {}  # under which calls have written paths that the index has in another one
        self.written: Set[str] = set()  # the paths that calls have written under their own names
        self.made: Set[str] = set()  # the folders that calls have made

    def adopt(self, path: str) -> None:
        """Lets changes into the folders around a path, even if one is an environment, or that of version control."""
        while path := path.rpartition("/")[0]:
            self.made.add(path)


class Disk:
    """The folder at one moment."""

    def __init__(self, scanner: Scanner, names: Names, changes: Sequence[Change], is_program: bool) -> None:
        """A call may append to an open file, and replace one that only its caller has open. A program may not."""
        self.scanner, self.index, self.names, self.is_program = scanner, scanner.index, names, is_program
        self.changes: List[Change] = []  # for plan, with the spelling of this disk
        self.found: Dict[str, Found] = {}
        self.infos: Dict[str, Optional[os.stat_result]] = {}
        self.verdicts: Dict[str, str] = {}  # for the result of plan
        self.renamed: Dict[str, str] = {}  # for file_names.tell_changed
        self.writers = Writers(is_program)
        self.paths = {change.entry.path for change in changes}
        self.deleted = {change.entry.path for change in changes if change.operation == DELETE}
        self.prefixes = {"": ""}  # as this disk spells them, by those of the writer
        self.real = {"": True}  # whether each prefix is a folder on the disk
        self.claimed: Dict[str, str] = {}  # the first of these changes with each folded path
        names.written.update(self.paths - self.deleted)
        for change in sorted(changes, key=lambda change: change.entry.path):
            path = change.entry.path
            if change.operation != DELETE:
                self.add(change)
            else:
                self.look(change, lstat(self.index.full(path)) if self.is_real(split(path)[0]) else None)

    def is_real(self, prefix: str) -> bool:
        if prefix not in self.real:
            info = lstat(self.index.full(prefix[:-1])) if self.is_real(split(prefix[:-1])[0]) else None
            self.real[prefix] = info is not None and stat.S_ISDIR(info.st_mode)
        return self.real[prefix]

    def add(self, change: Change) -> None:
        prefix, name = split(change.entry.path)
        if prefix not in self.prefixes:
            self.add(Change(WRITE, NOTHING, Entry(prefix[:-1], FOLDER, ANY_MODE)))
        path, info = self.path_for(self.prefixes[prefix] + name)
        in_the_way: Tuple[str, ...] = ()
        if path in self.deleted:  # only its spelling changes
            in_the_way, path, info = (path,), self.prefixes[prefix] + name, None
        if change.entry.kind == FOLDER:
            self.prefixes[change.entry.path + "/"] = path + "/"
            self.real[path + "/"] = info is not None and stat.S_ISDIR(info.st_mode)
        self.look(change if path == change.entry.path else change.at(path), info)
        if in_the_way:
            self.found[path] = Found(inside=in_the_way)

    def path_for(self, path: str) -> Tuple[str, Optional[os.stat_result]]:
        """Returns which path a call has meant, and its state. As for a local call, that may be another spelling, unless
        calls have written both. Then, or if its name is illegal, it gets another name on this disk."""
        prefix, name = split(path)
        info = lstat(self.index.full(path)) if self.is_real(prefix) else None
        is_legal, names = file_names.legal(name) == name, self.index.names.get(prefix, {})
        if name in names or is_legal and (path in self.index.signatures if info else self.claim(path, path)):
            return path, info
        folder = self.index.full(prefix)
        found = file_names.spelling_in(folder, name) if is_legal and info else ""
        if folded(found) == folded(name) and found not in names.values():
            is_first = prefix + found not in self.names.written
            if found == name or prefix + found in self.deleted or (
                is_first and self.names.spellings.setdefault(prefix + found, name) == name
            ):
                return prefix + found, info
        here = file_names.first_free(name, lambda one: (
            lstat(folder + one) is None and one not in names.values() and self.claim(prefix + one, path)
        ))
        self.index.names.setdefault(prefix, {})[name], self.index.is_saved = here, False
        self.renamed[path] = self.index.full(path)[len(self.index.root) + 1:]
        return path, None

    def claim(self, here: str, path: str) -> bool:
        """Reports whether no other one of these changes will have a new name on the disk."""
        is_first = self.claimed.setdefault(folded(here), path) == path
        return is_first or sys.platform != "darwin" and not ignores_case(self.index.root)

    def look(self, change: Change, info: Optional[os.stat_result]) -> None:
        path = change.entry.path
        self.changes.append(change)
        self.infos[path] = info
        if info is None:
            found = Found()
        elif stat.S_ISDIR(info.st_mode):
            found = self.folder_at(change)
        elif change.operation == APPEND:
            is_file = stat.S_ISREG(info.st_mode)
            is_open = is_file and self.is_program and self.is_in_use(change, info)
            found = Found(FILE if is_file else b"", obstacle=IN_USE if is_open else "")
            if is_file and self.begins_with(path, OPTUNA_JOURNAL) and self.identity_of(path, info) != change.base:
                found = Found(b"")
        else:
            found = Found(self.identity_of(path, info))
            if stat.S_ISREG(info.st_mode):
                obstacle = IN_USE if self.is_in_use(change, info) else TOGETHER if self.has_journal(path) else ""
                found = found._replace(obstacle=obstacle)
        self.found[path] = found

    def folder_at(self, change: Change) -> Found:
        path = change.entry.path
        identity = Entry(path, FOLDER, 0).identity()
        if change.operation == DELETE or change.entry.kind != FOLDER:
            names = self.index.names_for(path + "/", os.listdir(self.index.full(path)))
            return Found(identity, tuple(path + "/" + name for name in names if name != "__pycache__"))
        part, reason = self.scanner.why_stays(path, True)
        is_other = part == path and reason in (rules.HISTORY, rules.ENVIRONMENT)  # two of these must not be mixed
        is_own = path in self.names.made and (change.base != NOTHING or change.entry.mode == ANY_MODE)
        return Found(b"" if is_other and not is_own else identity)

    def identity_of(self, path: str, info: os.stat_result) -> bytes:
        """Returns one that equals no other if the path cannot be read."""
        entry = self.index.get(path)
        if entry is not None and self.index.signatures[path] == signature_of(info) and path not in self.index.unread:
            return entry.identity()
        if stat.S_ISREG(info.st_mode) or stat.S_ISLNK(info.st_mode):
            with contextlib.suppress(PermissionError, FileNotFoundError):
                return Reader(self.index).read(path, info)[0].identity()
        return b""

    def is_in_use(self, change: Change, info: os.stat_result) -> bool:
        full = self.index.full(change.entry.path)
        if locks.is_in_use(full) or self.writers.has(full, info):
            return True
        return (self.is_program or change.operation == DELETE) and locks.is_held(full)

    def has_journal(self, path: str) -> bool:
        """Reports whether a database has rows beside it, in a journal that these changes would leave there."""
        for journal in (path + suffix for suffix in JOURNALS):
            info = None if journal in self.paths else lstat(self.index.full(journal))
            if info is not None and info.st_size:
                return self.begins_with(path, DATABASE)
        return False

    def begins_with(self, path: str, start: bytes) -> bool:
        with contextlib.suppress(PermissionError), locks.opened(self.index.full(path)) as fd:
            return locks.read_at(fd, len(start), 0) == start
        return False
