"""Puts the changes of one writer into the folder. After a conflict, the folder's version stays, and the writer's gets
another name."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import shlex
from typing import Callable, Dict, List, Optional, Sequence, Set, Tuple

from ..._base import file_names
from ..._base.notices import tell
from .. import locks, rules
from ..format import ENCODING, FILE, FOLDER, LINK, NOTHING, Entry, digest_of
from ..index import UNSURE, signature_of
from ..reader import Reader, mode_of_folder
from ..scan import Scanner, lstat, split
from ..staging import APPEND, DELETE, REPLACE, WRITE, Change
from .apply import Action, Moved, apply, locked
from .disk import Disk, Names
from .history import IS_FOLDER, History, state_of
from .plan import (
    APPLY, CHANGED, IN_USE, INSIDE, JOURNALS, NO_ROOM, READERS, SAME, Found, is_conflict, left_by, main_of, plan,
)

TRIES = 10  # while the folder changes between the plan and its steps
MAX_TOLD = 10  # files with two versions, or runs, that get a line each
BOTH = "{path} {why}, so all versions are kept: that of the call is {name}, and further ones get higher numbers"
ADVICE = {IN_USE: '. Close it before the calls. If they only read it with SQLite, connect to "file:NAME?mode=ro" with'
                  " uri=True"}
GONE = (
    "a call has renamed or deleted a file that was gone here. Each call has its own copy of the folder, so if calls"
    " claim their work in that way, several have done the same work"
)
LINKED = "a call has written %s, whose hard links on this machine keep the old content"
CACHED = re.compile(r"(.*/)?joblib/.+/([0-9a-f]{32}/(metadata\.json|output\.pkl)|func_code\.py)")

Records = Dict[str, Callable[[], None]]  # see apply


class Target:
    """A folder, with what this process has brought into it. The lock of the Folder guards it."""

    def __init__(self, scanner: Scanner) -> None:
        self.scanner, self.history, self.names = scanner, History(scanner.root), Names()
        self.seconds: Dict[str, List[bytes]] = {}  # the identities of each path's second versions, in order
        self.told: Set[str] = set()  # texts for tell_first, and the paths with two versions
        self.reported: Set[str] = set()  # the lines of report

    def recover(self) -> None:
        """Waits for a change of another process, or cancels it if that was killed."""
        if self.history.is_interrupted():
            with locked(self.history):
                pass

    def tell_first(self, text: str, paths: List[str]) -> None:
        """Each call of a map may do the same to another file."""
        if text not in self.told:
            self.told.add(text)
            tell(text % rules.listing(paths) + ". Further files are not reported")

    def summary(self, run: str) -> str:
        counts = self.history.counts(run)
        text = ", ".join("%s %s" % (format(count, ","), word) for word, count in counts.items()
                         if count or word != "appended to")
        how = ". To take that back: pytasks runs undo " + shlex.quote(run) if any(counts.values()) else ""
        return "files of %s in %s: %s%s" % (run, self.history.root, text, how)

    def report(self) -> None:
        """Says which runs have replaced or deleted files that were there before them."""
        counts = {run: self.history.counts(run) for run in self.history.paths}
        lines = [self.summary(run) for run in counts if counts[run]["replaced"] or counts[run]["deleted"]]
        lines = [line for line in lines if line not in self.reported]
        self.reported.update(lines)
        for line in lines[:MAX_TOLD]:
            tell(line)
        if len(lines) > MAX_TOLD:
            tell("%d more runs have replaced or deleted files; `pytasks runs` lists them" % (len(lines) - MAX_TOLD))


class Merge:
    """The caller holds the lock of the Folder."""

    is_program = False  # see Disk

    def __init__(self, target: Target, run: str, version: str = "") -> None:
        """version is the id of the folder that the writer has got."""
        self.target, self.run, self.version, self.history = target, run, version, target.history
        self.scanner, self.index = target.scanner, target.scanner.index

    def bring(self, changes: Sequence[Change]) -> None:
        locks.close_unlocked()  # or they would count as open
        with locked(self.history):
            for _ in range(TRIES):
                with contextlib.suppress(Moved):
                    return self.attempt(changes)
        raise OSError(errno.EBUSY, "Another program keeps changing the same files")

    def attempt(self, changes: Sequence[Change]) -> None:
        raise NotImplementedError

    def look(self, changes: Sequence[Change]) -> Disk:
        disk = Disk(self.scanner, self.target.names, changes, self.is_program)
        if self.version.startswith(digest_of(self.index.terms).hex()):  # then the writer has had what the index has
            for number, change in enumerate(disk.changes):
                entry = None if change.entry.path in disk.paths else self.index.get(change.entry.path)
                if entry and change.base == NOTHING:  # in another spelling
                    disk.changes[number] = change._replace(base=entry.identity())
        return disk

    def plan(self, disk: Disk) -> List[Change]:
        """Sets the verdicts, and returns the conflicts. The smaller files get the room for their old contents first."""
        disk.verdicts = plan(disk.changes, disk.found)
        conflicts = [change for change in disk.changes if is_conflict(disk.verdicts[change.entry.path])]
        if any(self.is_blocking(disk, change) for change in conflicts):
            return conflicts
        kept = sorted(
            (state_of(disk.infos[change.entry.path])[0], change.entry.path) for change in disk.changes
            if disk.found[change.entry.path].identity[:1] == FILE and change.operation != APPEND
            and disk.verdicts[change.entry.path] == APPLY and not is_touch(disk, change)
        )
        without = [path for _, path in kept[self.history.room([size for size, _ in kept]):]]
        disk.found.update({path: Found(b"", obstacle=NO_ROOM) for path in without})
        return self.plan(disk) if without else conflicts

    def is_blocking(self, disk: Disk, change: Change) -> bool:
        """Reports whether a conflict keeps all other changes out of the folder, too."""
        return False

    def commit(self, disk: Disk, aside: Sequence[Change], records: Records) -> None:
        """Applies the changes without a conflict, and others that have new paths."""
        new = self.look([one._replace(operation=REPLACE, base=NOTHING, offset=0) for one in aside])
        if self.plan(new):
            raise Moved
        actions = [*self.actions_for(disk), *self.actions_for(new)]
        for fill in (fill for action in actions if not action.is_touch for fill in action.change.gaps):
            fill()
        apply(self.history, self.run, actions, records)
        for change, _, info, is_same, _ in actions:
            self.record(change, info)
            if change.operation == WRITE and change.base[:1] == FILE and info and info.st_nlink > 1:
                if self.history.keeps and not is_same:  # a node makes such links itself
                    self.target.tell_first(LINKED, [change.entry.path])
            if change.has_node_paths:
                tell("%s has paths of a node, which cannot show the folder at %s: write relative paths into files" % (
                    rules.listing([change.entry.path]), self.index.root,
                ))
        if disk.renamed or new.renamed:
            self.index.save()  # only the index knows the names of the nodes
            file_names.tell_changed({**disk.renamed, **new.renamed})

    def actions_for(self, disk: Disk) -> List[Action]:
        """A file that is renamed gets its new name before it loses the old one, unless something is in the way."""
        writes: List[Action] = []
        deletions: List[Action] = []
        is_in_the_way = False
        for change in disk.changes:
            path = change.entry.path
            if change.operation == DELETE and disk.verdicts[path] == SAME and "_PYTASKS_SPREAD" in os.environ:
                tell(GONE)  # an unchanged program may rely on one disk
            if disk.verdicts[path] != APPLY:
                continue
            full, info = self.index.full(path), disk.infos[path]
            action = Action(change, full[len(self.index.root) + 1:], info, is_touch(disk, change))
            if change.operation == DELETE or action.is_touch:
                (writes if action.is_touch else deletions).append(action)
                continue
            is_in_the_way = is_in_the_way or bool(disk.found[path].inside)
            if info is not None and (change.entry.kind == FOLDER) != (state_of(info) == IS_FOLDER):
                deletions.append(action._replace(change=change._replace(operation=DELETE)))
                action, is_in_the_way = action._replace(info=None), True
            elif info is not None and change.operation != APPEND and change.entry.kind == FILE:
                is_open = change.operation == WRITE and info.st_nlink == 1 and disk.writers.is_open_here(info)
                action = action._replace(in_place=is_open or locks.is_held(full))
            writes.append(action)
        deletions.reverse()
        return deletions + writes if is_in_the_way else writes + deletions

    def record(self, change: Change, before: Optional[os.stat_result]) -> None:
        """Spares the next scan from reading what a call has written, and the program from sending it back."""
        entry, path = change.entry, change.entry.path
        if change.operation == DELETE:
            self.target.names.written.discard(path)
            return self.index.remove(path)
        info = lstat(self.index.full(path))
        if entry.kind == FOLDER and before is None:
            self.target.names.made.add(path)
        if info is None or self.scanner.why_stays(path, entry.kind == FOLDER)[1]:
            return None
        if change.operation == APPEND:
            if before is None:
                self.index.put(Entry(path, FILE, 0), UNSURE)
            if self.index.signatures.get(path) == (signature_of(before) if before else UNSURE):
                self.index.signatures[path], self.index.is_saved = signature_of(info), False
            if path in self.index.signatures:
                self.index.unread.add(path)
        elif entry.kind == LINK:
            with contextlib.suppress(ValueError, OSError):  # it leads outside, which is for the next scan to judge
                self.index.put(*Reader(self.index, opened=()).read(path, info))
        elif entry.kind == FOLDER:
            self.index.put(entry._replace(mode=mode_of_folder(info)), signature_of(info))
        else:  # somebody may have written to it already
            is_sure = info.st_size == entry.size and abs(info.st_mtime_ns - entry.mtime) < 100
            self.index.put(entry, signature_of(info) if is_sure and path not in self.scanner.watch.mapped else UNSURE)
        return None

    def keep_both(self, disk: Disk, conflicts: Sequence[Change], records: Records) -> None:
        """Commits, with a second name for what each conflict has written."""
        places: Dict[str, str] = {}  # a database passes its own on to its journals, and a folder to its content
        aside: List[Change] = []
        written = [one for one in conflicts if one.operation != DELETE and not self.is_derived(one.entry.path)]
        has_journal = {main_of(one.entry.path) for one in written if main_of(one.entry.path) != one.entry.path}
        for change in written:
            path, (prefix, name) = change.entry.path, split(change.entry.path)
            if disk.verdicts[path] == INSIDE:
                places[path] = places[prefix[:-1]] + "/" + name
            elif main_of(path) in places:
                places[path] = places[main_of(path)] + path[len(main_of(path)):]
            elif path in has_journal or change.operation == APPEND or not self.has_second(change):
                places[path] = self.seconds_of(path)[0]
            aside += [change.at(places[path])] if path in places else []
        self.commit(disk, aside, records)
        for change in conflicts:
            self.tell_conflict(change, disk.verdicts[change.entry.path], places.get(change.entry.path))

    def tell_conflict(self, change: Change, why: str, place: Optional[str]) -> None:
        path, told = change.entry.path, self.target.told
        stays = self.scanner.why_stays(path, change.entry.kind == FOLDER)[1]
        advice = ADVICE.get(why, "")
        if stays and why == CHANGED:
            why, advice = "was not sent, because " + stays, ". Delete yours to let calls replace it"
        is_deletion = change.operation == DELETE and not self.is_derived(path)
        if path in told or why == INSIDE or not (place or is_deletion):
            return
        told.add(path)
        if len(told) > MAX_TOLD:
            tell("more files have conflicts, and stay as they are: look for names that end with .conflict-1")
        elif place:
            tell(BOTH.format(path=rules.listing([path]), why=why, name=rules.listing([place])) + advice)
        else:
            tell("a call has deleted %s, but it stays, because it %s" % (rules.listing([path]), why))

    def is_derived(self, path: str) -> bool:
        """Reports whether any version of a file will do. Calls that miss the same entry of a joblib.Memory each write
        it, with their own times. And each reader of an SQLite database writes the index of its log."""
        is_index = path.endswith(READERS) and os.path.isfile(self.index.full(main_of(path)))
        return is_index or bool(CACHED.fullmatch(path))

    def seconds_of(self, path: str) -> Tuple[str, List[bytes]]:
        """Returns the next name for a second version of a path, and the identities of those before it."""
        (prefix, name), found = split(path), self.target.seconds.setdefault(path, [])
        stem = prefix + name.encode(*ENCODING)[:230].decode(*ENCODING) + ".conflict-"
        if found and lstat(self.index.full(stem + str(len(found)))) is None:  # the user has tidied up
            found.clear()
        while (info := lstat(self.index.full(stem + str(len(found) + 1)))) is not None:
            found.append(self.look([]).identity_of(stem + str(len(found) + 1), info))
        return stem + str(len(found) + 1), found

    def has_second(self, change: Change) -> bool:
        return change.entry.kind != FOLDER and left_by(change) in self.seconds_of(change.entry.path)[1]

    def free_name(self, name: str) -> str:
        """Returns a name for a new folder at the top, where the user will see it."""
        name = file_names.legal(name.lstrip(".-") or "run")
        names = (name + "-%d" % number if number > 1 else name for number in range(1, 1 << 30))
        return next(one for one in names if lstat(self.index.full(one)) is None)


def is_touch(disk: Disk, change: Change) -> bool:
    """Reports whether a change leaves nothing to keep. A journal changes its database when somebody opens that."""
    path, info = change.entry.path, disk.infos[change.entry.path]
    if change.operation == APPEND or disk.found[path].identity != left_by(change):
        return False
    if info is None or change.entry.kind != FILE:
        return True
    has_mode = os.name == "nt" or info.st_mode & 0o777 == change.entry.mode
    return has_mode and not any(path + suffix in disk.paths for suffix in JOURNALS)
