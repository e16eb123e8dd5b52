"""Puts what a submitted program has changed into the folder: all of it, and once. If it cannot, the folder stays as it
is, and all files go into a new one that has the name of the run."""

from __future__ import annotations

import contextlib
import hashlib
import mmap
import os
import shlex
from typing import Any, Dict, List, Optional, Sequence

from ..._base import file_names
from ..._base.notices import tell
from .. import locks, rules
from ..format import FILE, FOLDER, MAX_BLOCK, NOTHING, OWN_PREFIX
from ..scan import split
from ..staging import APPEND, DELETE, Change
from .disk import Disk
from .history import digest, state_of
from .merge import Merge, Records, Target, is_touch
from .plan import APPLY, CHANGED, IN_USE, JOURNALS, SAME, TOGETHER, Found, main_of

FOREIGN = "this is not the folder that was submitted, nor a copy of it"
ARRIVED = "some of them have been here before"
UNFINISHED = "pytasks-unfinished"  # see node/internal/folders/unfinished.go
APART = (rules.CACHE, rules.LITTER, rules.ENVIRONMENT, rules.HISTORY)  # these are not the program's results


class ProgramMerge(Merge):
    is_program = True

    def __init__(self, target: Target, task: Dict[str, Any], is_named: bool, is_foreign: bool, is_again: bool) -> None:
        """is_named says that the user has chosen the folder, and is_again that some folder has got the files."""
        super().__init__(target, task["run"], task.get("folder", ""))
        self.is_named, self.is_foreign, self.is_again = is_named, is_foreign, is_again
        self.is_latest = True  # attach will still find this program
        self.grown: Dict[str, int] = {}  # the old sizes of the files to which it has only appended
        key = digest(" ".join(file.sha256 for file in task["changes"]))  # a retry has the same id
        self.record_file = os.path.join(self.history.home, key + ".arrived")

    def place(self) -> Optional[str]:
        """Returns where the files have gone: "." or a folder at the top. None means that they have not come."""
        with contextlib.suppress(FileNotFoundError), open(self.record_file, "rb") as file:
            place = os.fsdecode(file.read().rpartition(b"\n")[2])
            if place and not is_empty(self.index.root) and os.path.isdir(self.index.full(place)):
                return place
        return None

    def is_done(self) -> bool:
        """If so, it says where the files are."""
        place = self.place()
        if place == ".":
            tell("the files of %s have arrived in %s before. To get them again, attach in an empty folder" % (
                self.run, self.index.root,
            ))
        elif place and not self.is_named:
            tell("the files of %s are in %s" % (self.run, os.path.normpath(self.index.full(place))))
        return place == "." or bool(place) and not self.is_named

    def bring(self, changes: Sequence[Change]) -> None:
        super().bring(changes)
        self.history.start_again()  # submit may bring the next program, too

    def attempt(self, changes: Sequence[Change]) -> None:
        if self.is_done():  # another attach was faster
            return
        if self.is_foreign:
            return self.put_aside(changes, FOREIGN, "To bring them into this folder")
        disk = self.look([one._replace(operation=APPEND) if one.entry.path in self.grown else one for one in changes])
        count = len(disk.changes)
        disk.changes = [one for one in (self.joined(disk, change) for change in disk.changes) if one]
        self.find_mixtures(disk)
        conflicts = self.plan(disk)
        blocking = [change.entry.path for change in conflicts if self.is_blocking(disk, change)]
        if blocking:
            why = disk.verdicts[blocking[0]]
            if why == CHANGED and self.scanner.why_stays(blocking[0], False)[1]:
                why = "was not sent, and differs"
            text = "%s %s" % (rules.listing(blocking[:1]), why)
            text += " (other conflicts: %s)" % rules.listing(blocking[1:]) if blocking[1:] else ""
            return self.put_aside(changes, text, "To bring them in, %s, and then run" % (
                "close that program" if why == IN_USE else "move yours away"
            ))
        has_some = len(disk.changes) < count or any(
            disk.verdicts[one.entry.path] == SAME and one.entry.kind == FILE for one in disk.changes
        )
        if self.is_again and has_some and not self.is_named and any(self.alters(disk, one) for one in disk.changes):
            return self.put_aside(changes, ARRIVED, "To bring them into this folder")
        self.keep_both(disk, conflicts, self.records("."))
        tell(self.target.summary(self.run))

    def joined(self, disk: Disk, change: Change) -> Optional[Change]:
        """Leaves only the new end of an append, unless the file is gone. If the file has that end, it returns None."""
        path = change.entry.path
        size, offset = state_of(disk.infos[path])[0], self.grown.get(path, 0)
        if change.operation != APPEND or size < 0:
            return change
        if self.is_again and size > offset and change.entry.size > offset:
            with open(change.staged, "rb") as staged, locks.opened(self.index.full(path)) as fd:
                staged.seek(offset)
                with mmap.mmap(fd, 0, access=mmap.ACCESS_READ) as content:
                    if content.find(staged.read(), offset) >= 0:
                        return None
        return change._replace(offset=offset)

    def find_mixtures(self, disk: Disk) -> None:
        """Marks files that are free by themselves, but would lie beside another writer's part of the same result."""
        renewed = {
            split(one.entry.path)[0] for one in disk.changes
            if one.operation == DELETE and one.base[:1] == FILE and disk.infos[one.entry.path] is None
        }
        begun = [path.partition("/")[2] for path in disk.paths if path.startswith(UNFINISHED)]
        halves = {  # the folders that keep another writer's file in the place of an unfinished one
            split(path)[0]: path for path in begun
            if "/" in path and path not in disk.paths and os.path.isfile(self.index.full(path))
        }
        others: Dict[str, bool] = {"": False}  # whether each prefix has entries that the program has not written
        for change in disk.changes:
            path, prefix = change.entry.path, split(change.entry.path)[0]
            if prefix in halves and change.operation != APPEND and change.base[:1] == FILE:
                disk.found[path] = Found(b"", obstacle="may belong to %s, which the program has not finished" % (
                    rules.listing([halves[prefix]])
                ))
            if change.operation == DELETE or change.base != NOTHING and not path.endswith(JOURNALS):
                continue
            if path.endswith(JOURNALS) and change.entry.size and main_of(path) not in disk.found:
                if os.path.isfile(self.index.full(main_of(path))):  # older nodes do not say which one it has had
                    disk.found[path] = Found(b"", obstacle=TOGETHER)
            elif prefix in renewed and disk.is_real(prefix):  # somebody else has also deleted the old parts
                if prefix not in others:
                    names = os.listdir(self.index.full(prefix))
                    others[prefix] = any(prefix + name not in disk.found for name in names)
                if others[prefix]:
                    disk.found[path] = disk.found[path]._replace(obstacle="is in a folder that " + CHANGED)

    def is_blocking(self, disk: Disk, change: Change) -> bool:
        """A deleted folder may stay for what else is in it."""
        path = change.entry.path
        if change.operation == DELETE and change.base[:1] == FOLDER == disk.found[path].identity[:1]:
            return False
        if self.is_derived(path) or path.startswith(UNFINISHED):
            return False
        return self.scanner.why_stays(path, change.entry.kind == FOLDER)[1] not in APART

    def alters(self, disk: Disk, change: Change) -> bool:
        path = change.entry.path
        return disk.verdicts[path] == APPLY and disk.infos[path] is not None and not is_touch(disk, change)

    def put_aside(self, changes: Sequence[Change], why: str, how: str) -> None:
        place = self.place()
        if place is None:
            place = self.free_name(self.run)
            written = [change.at(place + "/" + change.entry.path) for change in changes if change.operation != DELETE]
            self.commit(self.look([]), written, self.records(place))
        deleted = [change.entry.path for change in changes if change.operation == DELETE]
        text = "nothing was replaced or deleted, because %s" % why
        if len(deleted) < len(changes):
            text += ". All files of %s are in %s" % (self.run, os.path.normpath(self.index.full(place)))
        if deleted:
            text += ". The program had deleted its copy of " + rules.listing(deleted)
        if self.is_latest:
            folder = "." if os.getcwd() == self.index.root else shlex.quote(self.index.root)
            text += ". %s: pytasks runs attach %s --folder %s" % (how, shlex.quote(self.run), folder)
        tell(text)

    def records(self, place: str) -> Records:
        def add() -> None:
            with open(self.record_file, "ab") as file:
                file.write(b"\n" + os.fsencode(place))

        return {self.record_file: add}


def is_empty(root: str) -> bool:
    return all(name == ".DS_Store" or name.startswith(OWN_PREFIX) for name in os.listdir(root))


def is_copy(root: str, sample: List[Dict[str, Any]]) -> bool:
    """Reports whether a folder has most of some files that were submitted. The sample has the first block of each."""
    same = 0
    for file in sample:
        path = os.path.join(root, *map(file_names.legal, file["path"].split("/")))
        with contextlib.suppress(OSError), locks.opened(path) as fd:
            same += hashlib.sha256(locks.read_at(fd, min(file["size"], MAX_BLOCK), 0)).hexdigest() == file["sha256"]
    return same > len(sample) / 2
