"""Remembers what the calls of a named run have written, for its next start.

That start finds their files in the folder, and gets their changes once more with their results. The files must not look
like new input, or no result could be used again. And no line must be appended twice. Each record is written before its
change, so a program that is killed leaves at most one record too many. The record null takes back the one before it,
and any other one confirms it."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import stat
from typing import Any, Dict, Iterable, List, NamedTuple, Optional, Set, Tuple

from .._base import submitted
from .._base.notices import tell
from .format import digest_of
from .index import Index
from .rules import IGNORE, listing
from .scan import lstat
from .timeline import Timeline

State = Tuple[int, int]  # of a path: the size and the time of a file, or one of these
ABSENT, IS_FOLDER, IS_LINK = (-1, 0), (-2, 0), (-3, 0)
APPEND_TIME = 1_000_000_000  # the longest that an append takes, in nanoseconds
PAGE = 4096  # a write that is killed ends at a multiple of so many bytes


def state_of(info: Optional[os.stat_result]) -> State:
    if info is None or not stat.S_ISREG(info.st_mode):
        return ABSENT if info is None else IS_FOLDER if stat.S_ISDIR(info.st_mode) else IS_LINK
    return info.st_size, info.st_mtime_ns


class Written(NamedTuple):
    """A path that only calls have changed, since it had its original."""

    original: int  # the Entry.term, or 0
    state: State  # as the last call has left it
    appended: Set[str]  # the changes that have added to it since it was last replaced
    is_earlier: bool  # an earlier start has done that


class Journal:
    def __init__(self, index: Index, run: str, start: int) -> None:
        """start counts those of the run, from 1."""
        self.index, self.run, self.start = index, run, start
        self.file = "%s.%s" % (index.file, hashlib.sha256(run.encode()).hexdigest()[:16])
        if submitted.RUN:  # the next attempt may have the folder at another path
            inside = os.path.relpath(index.root, submitted.folder())
            self.file = "%s/journal-%s" % (submitted.NOTES, hashlib.sha256(os.fsencode(inside)).hexdigest()[:16])
        is_first = start == 1 and not submitted.RUN  # other processes of the program may have begun
        self.paths: Dict[str, Written] = {}
        self.timeline: Optional[Timeline] = None  # only if this start may use earlier results
        self.inputs: Set[str] = set()  # the first results of inputs_key in earlier starts
        self.has_begun = self.is_confirmed = False  # the second says that an earlier start has ended with confirm
        self.fd = -1
        with contextlib.suppress(OSError):
            os.makedirs(os.path.dirname(self.file), 0o700, exist_ok=True)
            flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_TRUNC * is_first | getattr(os, "O_BINARY", 0)
            self.fd = os.open(self.file, flags, 0o600)
            with open(self.fd, "rb", closefd=False) as file:
                self.load(file)

    def load(self, lines: Iterable[bytes]) -> None:
        last: List[Any] = []  # the record whose change may not have happened
        for line in lines:
            with contextlib.suppress(ValueError):  # the disk was full
                record = json.loads(line)
                self.is_confirmed = record is True
                if last and record is not None:
                    self.add(last[0], last[1], last[2], last[3], last[4], is_earlier=True)
                last = [*record[:3], *map(tuple, record[3:])] if isinstance(record, list) else []
                if isinstance(record, str):
                    self.inputs.add(record)
        if last:
            self.write(None)
            self.recover(*last)

    def recover(self, path: str, appender: str, original: int, before: State, after: State) -> None:
        """Finds out whether the last change has happened. An append has several steps, and a part of one is undone."""
        full = self.index.full(path)
        state = state_of(lstat(full))
        has_begun = appender and state != before and abs(state[1] - after[1]) < APPEND_TIME
        is_cut = max(before[0], 0) <= state[0] < after[0] and 0 in (state[0] % PAGE, (state[0] - before[0]) % PAGE)
        if state == after or has_begun and state[0] == after[0]:
            self.write((path, appender, original, before, state))
            self.add(path, appender, original, before, state, is_earlier=True)
        elif has_begun and is_cut:
            with contextlib.suppress(OSError):
                os.remove(full) if before == ABSENT else os.truncate(full, before[0])
                os.utime(full, ns=(before[1], before[1]))

    def write(self, record: object) -> None:
        if self.fd >= 0:
            os.write(self.fd, b"\n" + json.dumps(record).encode())

    def find(self, path: str, state: State) -> Optional[Written]:
        written = self.paths.get(path)
        return written if written is not None and written.state == state else None

    def appended_to(self, path: str, state: State) -> Set[str]:
        """Returns the changes whose lines a file has. The program may have added its own."""
        written = self.paths.get(path)
        return written.appended if written is not None and written.state[0] <= state[0] else set()

    def add(self, path: str, appender: str, original: int, before: State, after: State, is_earlier: bool) -> None:
        written = self.find(path, before) or Written(original, before, self.appended_to(path, before), False)
        if appender:
            written.appended.add(appender)
        is_earlier = is_earlier or bool(appender) and written.is_earlier
        self.paths[path] = Written(written.original, after, written.appended if appender else set(), is_earlier)

    def note(self, path: str, appender: str, before: State, after: State) -> None:
        """Takes a change that is about to happen. appender names it if it appends."""
        entry = self.index.get(path)
        record = path, appender, entry.term() if entry else 0, before, after
        self.write(record)
        self.undo = path, self.paths.get(path), appender
        self.add(*record, is_earlier=False)

    def take_back(self) -> None:
        """Notes that the last change has failed."""
        path, written, appender = self.undo
        self.paths.pop(path).appended.discard(appender)
        self.paths.update({path: written} if written else {})
        with contextlib.suppress(OSError):
            self.write(None)

    def confirm(self) -> None:
        """Notes that all changes so far have happened."""
        with contextlib.suppress(OSError):
            self.write(True)

    def originals(self) -> Dict[str, int]:
        """Returns the Entry.term that each path had before the calls, if it is still as they have left it."""
        return {
            path: written.original for path, written in self.paths.items()
            if written.state == state_of(lstat(self.index.full(path)))
        }

    def inputs_key(self, changed: List[str]) -> str:
        """Returns the digest of the folder without the work of the calls, for the keys of commands. changed has the
        paths that are new to the index."""
        terms, own = self.index.terms, self.originals()
        for path, original in own.items():
            entry = self.index.get(path)
            terms += original - (entry.term() if entry else 0)
        key = digest_of(terms).hex()
        if not self.has_begun:
            self.has_begun, names = True, [path for path in changed if path not in own and not path.endswith(IGNORE)]
            if self.inputs and key not in self.inputs and os.environ.get("PYTASKS_REUSE") != "any":
                tell(
                    "the folder has changed%s, so the run %s cannot use earlier results. If calls do not read"
                    " such a file, list it in %s" % (" (%s)" % listing(names) if names else "", self.run, IGNORE)
                )
            with contextlib.suppress(OSError):
                self.write(key)
        return key
