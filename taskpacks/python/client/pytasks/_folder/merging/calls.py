"""Puts what a call has changed into the folder.

In a named run, the changes of a reused call come again. They then fill in what is missing, but they append no line
twice, and leave what later calls have written."""

from __future__ import annotations

import json
import re
from typing import Any, Dict, List, Optional, Sequence

from ..._base.file_names import NOT_UTF8
from ..._base.notices import tell
from .. import locks, rules
from ..format import FILE, FOLDER, NOTHING, Entry
from ..index import UNSURE, signature_of
from ..journal import Journal
from ..scan import lstat, split
from ..staging import APPEND, DELETE, Change
from .disk import ANY_MODE, Disk
from .history import IS_FOLDER, state_of
from .merge import Merge, Target
from .plan import APPLY, CHANGED, INSIDE, SAME, is_conflict, main_of

MAX_HEADER = 4096  # bytes
TWICE = (
    "%s has got the same change twice, because calls that run at the same time share neither files nor locks. If they"
    " count or add something up in it, return their parts instead, or append them"
)
AGAIN = (
    "%s gets the lines of a reused call. It may have them already, because this folder has no record of the run's"
    " earlier starts"
)
NEWER = (
    "%s keeps what later calls have written, and not the older content from a reused call. If the program needs that,"
    " move this file away, and start again"
)


class CallMerge(Merge):
    def __init__(self, target: Target, journal: Optional[Journal], name: str, task: Dict[str, Any]) -> None:
        """name is different for the changes of each task."""
        super().__init__(target, task.get("run") or task["id"], task.get("folder", ""))
        self.journal, self.name, self.task = journal, name, task
        self.timeline = journal.timeline if journal else None
        self.is_repeated = self.is_restart = False

    def attempt(self, changes: Sequence[Change]) -> None:
        if self.journal:
            self.journal.catch_up()
            self.is_repeated = self.name in self.journal.applied
            self.is_restart = self.journal.applied.get(self.name) == self.journal.program != ""
        disk = self.look(changes)
        appends = [change.entry.path for change in disk.changes if change.operation == APPEND]
        if self.is_repeated:
            disk.changes = [self.as_seen(disk, change) for change in disk.changes if not self.has_end(disk, change)]
        conflicts = self.plan(disk)
        older = self.older_ones(disk, conflicts) if self.is_repeated else {}
        conflicts = [change for change in conflicts if change.entry.path not in older]
        files = [path for path, change in older.items() if change.operation != DELETE and change.entry.kind != FOLDER]
        if self.is_repeated and self.timeline and self.task["id"] in self.timeline.is_harmless:
            # A reused call never replaces a newer file, although the next call may need its version. So it runs again,
            # as it does for another input. But the run's own later files must not make it add anything twice.
            outdated = [one.entry.path for one in conflicts if self.is_outdated(disk, one)]
            outdated += files if self.timeline.is_harmless[self.task["id"]] and not appends else []
            if outdated:
                self.timeline.outdated[self.task["id"]] = outdated[0]
                return
        for change in disk.changes:
            self.check(disk, change)
        noted = [change for change in disk.changes if self.is_own(disk, change)]
        records = {self.journal.file: lambda: self.note(disk, noted, appends)} if self.journal else {}
        self.keep_both(disk, conflicts, records)
        self.note_steps(disk, appends, older)
        if files:
            self.target.tell_first(NEWER, files)

    def is_outdated(self, disk: Disk, change: Change) -> bool:
        """Reports whether a call that ran now would replace a file that conflicts with its earlier version."""
        path = change.entry.path
        if disk.verdicts[path] != CHANGED or change.operation in (APPEND, DELETE) or change.entry.kind != FILE:
            return False
        return not (self.is_derived(path) or self.scanner.why_stays(path, False)[1] or self.has_second(change))

    def is_ahead(self, disk: Disk, path: str) -> bool:
        """Reports whether the calls of an earlier start have left a path as it is."""
        written = self.journal and self.journal.find(path, state_of(disk.infos.get(path)))
        return bool(written and written.is_earlier)

    def has_end(self, disk: Disk, change: Change) -> bool:
        """Reports whether a file has got the lines of an append, even if a later call has then rewritten it."""
        if change.operation != APPEND or self.journal is None:
            return False
        path, info = change.entry.path, disk.infos[change.entry.path]
        if self.name in self.journal.appended_to(path, state_of(info)):
            return True
        is_anew = self.is_restart if info else change.base == NOTHING
        return not is_anew and self.is_ahead(disk, path) and self.name in self.journal.paths[path].covered

    def as_seen(self, disk: Disk, change: Change) -> Change:
        """A submitted program that has restarted goes through its own steps again. Its folder is only a copy, and the
        user gets none of these states. So the call replaces what the last attempt has saved."""
        path, info = change.entry.path, disk.infos[change.entry.path]
        if not self.is_restart or change.operation == APPEND or info is None:
            return change
        called_at = self.timeline.moments.get(self.task["id"]) if self.timeline else None
        is_as_called = False
        if self.timeline and called_at is not None and not self.timeline.steps_around(path, called_at)[1]:
            is_as_called = self.index.signatures.get(path) in (UNSURE, signature_of(info))
        return change._replace(base=disk.found[path].identity) if is_as_called or self.is_ahead(disk, path) else change

    def older_ones(self, disk: Disk, conflicts: List[Change]) -> Dict[str, Change]:
        """Returns the conflicts that the run has had, and has moved on from. They need no second versions."""
        older: Dict[str, Change] = {}
        ahead = {main_of(one.entry.path) for one in conflicts if self.is_ahead(disk, one.entry.path)}
        for change in conflicts:
            path = change.entry.path
            if disk.verdicts[path] == INSIDE:
                is_older = path.rpartition("/")[0] in older
            else:
                is_older = main_of(path) in ahead and (change.operation == DELETE or not self.has_second(change))
            older.update({path: change} if is_older else {})
        folders = {split(path)[0] for path in older} - {""}
        for change in disk.changes:  # a part that the run has deleted would now lie beside its newer ones
            path = change.entry.path
            if split(path)[0] in folders and change.operation not in (APPEND, DELETE) and change.entry.kind == FILE:
                if disk.infos[path] is None and self.is_ahead(disk, path):
                    older[path], disk.verdicts[path] = change, CHANGED
        return older

    def check(self, disk: Disk, change: Change) -> None:
        """Looks for signs that calls have expected to share a file."""
        path, verdict = change.entry.path, disk.verdicts[change.entry.path]
        if verdict == SAME and change.entry.kind == change.base[:1] == FILE and not self.is_repeated:
            if change.base != disk.found[path].identity and not self.is_derived(path):
                self.target.tell_first(TWICE, [path])
        elif verdict == APPLY and change.operation == APPEND and state_of(disk.infos[path])[0] > 0:
            if self.journal and self.journal.is_unknown and self.timeline and self.task["id"] in self.timeline.moments:
                self.target.tell_first(AGAIN, [path])
            elif change.base in (NOTHING, Entry(path, FILE, 0).identity()):
                check_header(self.index.full(path), change.staged, path)

    def is_own(self, disk: Disk, change: Change) -> bool:
        """Reports whether a path will be as this call leaves it, and not just happen to have the same content."""
        path = change.entry.path
        if change.entry.kind == FOLDER and state_of(disk.infos[path]) == IS_FOLDER:  # it may have later calls' files
            return False
        return disk.verdicts[path] == APPLY or disk.verdicts[path] == SAME and self.is_ahead(disk, path)

    def note(self, disk: Disk, changes: List[Change], appends: List[str]) -> None:
        assert self.journal
        self.journal.note(self.name, self.task["id"], appends, [
            (one.entry.path, one.operation == APPEND, state_of(disk.infos[one.entry.path]),
             state_of(None if one.operation == DELETE else lstat(self.index.full(one.entry.path))))
            for one in changes
        ])

    def note_steps(self, disk: Disk, appends: List[str], older: Dict[str, Change]) -> None:
        """Tells the timeline what the call has left, also where the disk is ahead of that."""
        if self.timeline is None or self.journal is None:
            return
        grown, repeats = json.loads(self.task.get("reads", "{}")).get("grown", {}), self.journal.repeats(self.task)
        for path in appends:
            if not self.scanner.why_stays(path, False)[1]:
                self.timeline.add_append(path, grown.get(re.sub(NOT_UTF8, "\ufffd", path)), repeats)  # as JSON has it
        for change in disk.changes:
            path = change.entry.path
            if change.operation == APPEND or change.entry.mode == ANY_MODE and disk.infos[path] and path not in older:
                continue
            if path in older or not is_conflict(disk.verdicts[path]):
                stays = change.operation == DELETE or self.scanner.why_stays(path, change.entry.kind == FOLDER)[1]
                self.timeline.add(path, None if stays else change.entry, True)
        self.timeline.ahead.update(older)


def check_header(full: str, staged: str, path: str) -> None:
    """Takes the lines that a call has appended to a file that was empty for it, and is not here."""
    with locks.opened(full) as fd, open(staged, "rb") as new:
        first = new.readline(MAX_HEADER)
        if first == locks.read_at(fd, len(first), 0) and new.read(1):
            tell(
                "several calls have found %s empty, and each has begun it with the same line. If that is a header,"
                " write it in the program, before the calls" % rules.listing([path])
            )
