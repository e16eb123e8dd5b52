"""Replaces a file for `pytasks exec` without a folder. The user has allowed that, so its content counts as seen."""

from __future__ import annotations

from typing import Sequence

from ..staging import Change
from .merge import Merge


class Overwrite(Merge):
    why = ""  # the file stays as it is

    def attempt(self, changes: Sequence[Change]) -> None:
        self.target.names.adopt(changes[0].entry.path)
        disk = self.look(changes)
        disk.changes = [change._replace(base=disk.found[change.entry.path].identity) for change in disk.changes]
        conflicts = self.plan(disk)
        if conflicts:
            self.why = disk.verdicts[conflicts[0].entry.path]
        else:
            self.commit(disk, [], {})

    def record(self, *_: object) -> None:
        """This folder is not sent, so it needs no index."""
