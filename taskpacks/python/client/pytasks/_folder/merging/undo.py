"""Takes back what the last start of a run has done to a folder.

That is one more merge, whose writer has seen what the run has left. So it replaces nothing that has changed since, and
can itself be undone."""

from __future__ import annotations

import glob
import json
import os
import shlex
from typing import Dict, List, Optional, Sequence, Tuple

from ..._base.conventions import is_inside, portable
from ..._base.notices import tell
from .. import locks, rules
from ..format import ENCODING, FOLDER, LINK, NOTHING, Entry
from ..reader import Reader
from ..scan import lstat
from ..staging import DELETE, REPLACE, Change, Staging
from .apply import copy_without, duplicate, has_end
from .disk import Disk
from .history import ABSENT, DAY, INSIDE, IS_FOLDER, IS_LINK, KEPT, Step, digest, homes, state_of, steps_of
from .merge import Merge, Target
from .plan import IN_USE, NO_ROOM

UNDONE = "undone\n"  # the last line of a log


def last_log(run: str) -> Tuple[str, str]:
    """Returns the log of the latest start that is not undone, and its folder. That is around the working directory,
    or else in it. If the folder has moved, the working directory stands for it."""
    here, found = os.path.realpath(os.getcwd()), []
    for home in glob.escape(homes()) + "/*", glob.escape(os.path.join(here, INSIDE)):
        for log in glob.glob("%s/%s-*.log" % (home, digest(run))):
            with open(log) as file:
                lines = file.readlines()
            if len(lines) > 1 and lines[-1] != UNDONE:
                found.append((os.path.basename(log), log, json.loads(lines[0])))
    if not found:
        raise ValueError(
            "there is nothing to undo: in the last %d days, the run %s has changed no files on this machine, or you"
            " have already asked to undo each of its starts" % (KEPT // DAY, run)
        )
    near = [one for one in found if is_inside(here, one[2])] or [one for one in found if is_inside(one[2], here)]
    near = near or [one for one in found if not os.path.isdir(one[2])]
    if len({root for _, _, root in near}) != 1:
        roots = " and ".join(sorted({root for _, _, root in found}))
        raise ValueError("the run %s has changed %s; go there, and undo it again" % (run, roots))
    _, log, root = max(near)
    return log, root if os.path.isdir(root) else here


class Undo(Merge):
    is_program = True

    def __init__(self, target: Target, run: str, log: str, staging: Staging) -> None:
        super().__init__(target, run + ".undo")
        self.undone, self.log, self.staging = run, log, staging
        self.stores = [os.path.join(home, "kept") for home in (os.path.dirname(log), self.index.full(INSIDE))]
        self.lost: List[str] = []  # the paths that cannot be as they were
        self.spent: List[str] = []  # the kept files that go back into the folder

    def attempt(self, _: Sequence[Change]) -> None:
        with open(self.log) as file:
            lines = file.read().partition("\n")[2].rpartition(UNDONE)[2].splitlines()  # a start may outlast an undo
        if not lines:  # another process was faster, or the only change has been cancelled
            return tell("there is nothing to undo")
        steps: Dict[str, List[Step]] = {}
        for step in (step for line in lines for step in steps_of(json.loads(line))):
            steps.setdefault(step.path, []).append(step)
            self.target.names.adopt(step.path)
        self.lost, self.spent, empty = [], [], self.look([])
        disk = self.look([change for change in (self.inverse(empty, some) for some in steps.values()) if change])
        conflicts = self.plan(disk)
        blocking = [one.entry.path for one in conflicts if self.is_blocking(disk, one)]
        busy = [one.entry.path for one in conflicts if disk.verdicts[one.entry.path] == IN_USE]
        if busy:
            raise ValueError("nothing was undone, because %s %s; close it first" % (rules.listing(busy[:1]), IN_USE))
        records = {self.log: self.mark_undone}
        if blocking:
            place = self.free_name(self.undone + ".before")
            old = [one.at(place + "/" + one.entry.path) for one in disk.changes if one.operation != DELETE]
            self.commit(empty, old, records)
            tell("nothing was replaced or deleted, because %s %s. The files from before %s are in %s" % (
                rules.listing(blocking[:1]), NO_ROOM if disk.verdicts[blocking[0]] == NO_ROOM else "has changed since",
                self.undone, os.path.normpath(self.index.full(place)),
            ))
        else:
            self.commit(disk, [], records)
            tell("%s is undone; %s" % (shlex.quote(self.undone), self.target.summary(self.run).partition(" in ")[2]))
            staying = [one.entry.path for one in conflicts if one.base[:1] != FOLDER]
            if staying:
                tell("these files of the run stay, because they have changed since, or are too large to keep: %s"
                     % rules.listing(staying))
        self.history.start_again()
        self.tell_rest(steps)
        for path in filter(os.path.exists, self.spent):
            os.remove(path)

    def is_blocking(self, disk: Disk, change: Change) -> bool:
        return change.operation != DELETE

    def tell_rest(self, steps: Dict[str, List[Step]]) -> None:
        if self.lost:
            tell("these files stay as they are, because their old content was given up for lack of room, or the run's"
                 " lines have moved: %s" % rules.listing(self.lost))
        later = [self.kept(step) for some in steps.values() for step in [one for one in some if one.start is None][1:]]
        later = [path for path in later if path]
        if later:
            tell("the run has also replaced %d later versions of these files. They are in %s" % (
                len(later), os.path.dirname(later[0]),
            ))

    def mark_undone(self) -> None:
        with open(self.log, "a") as file:
            file.write(UNDONE)

    def kept(self, step: Step) -> str:
        """Returns the path of the content that a step has replaced, or "" if there is none."""
        paths = [os.path.join(store, step.old) for store in self.stores] if step.before[0] >= 0 else []
        return next(filter(os.path.isfile, paths), "")

    def inverse(self, disk: Disk, steps: List[Step]) -> Optional[Change]:
        """Returns the change that makes a path what it was before some steps, apart from others' appends."""
        first, last, path = steps[0], steps[-1], steps[0].path
        info = lstat(self.index.full(path))
        appends = steps[:next((at for at, step in enumerate(steps) if step.start is None), len(steps))]
        is_as_left = appends == steps or state_of(info) == last.after and last.after[0] >= 0
        seen = disk.identity_of(path, info) if info and is_as_left else bytes.fromhex(last.new)
        if first.before == IS_FOLDER:
            return Change(REPLACE, seen, Entry(path, FOLDER, first.mode & 0o777))
        if first.before == IS_LINK:
            return Change(REPLACE, seen, Entry(path, LINK, 0o777, content=portable(first.old).encode(*ENCODING)))
        if first.before == ABSENT and (not appends or info is None):
            return Change(DELETE, seen, Entry(path, NOTHING[:1], 0))
        source = self.kept(steps[len(appends)]) if appends != steps else self.index.full(path)
        staged = self.staging.new_path()
        if not self.rebuild(source, appends, staged):
            self.lost.append(path)
            return None
        now = os.lstat(staged)
        if first.before == ABSENT and not now.st_size:
            return Change(DELETE, seen, Entry(path, NOTHING[:1], 0))
        with locks.opened(staged) as fd:
            entry = Reader(self.index).read_file(path, fd, now, True)[0]
        return Change(REPLACE, seen, entry, staged)

    def rebuild(self, source: str, appends: List[Step], staged: str) -> bool:
        if state_of(lstat(source) if source else None)[0] < 0:
            return False
        if not appends:
            duplicate(source, staged)
            self.spent.append(source)
            return True
        with locks.opened(source) as fd:
            if not all(has_end(fd, step) for step in appends):
                return False
        copy_without(source, sorted(appends, key=lambda step: step.before), staged)
        return True
