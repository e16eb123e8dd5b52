"""Asks the nodes whether a file that a task has read on their disks has changed. See node/internal/outside."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from .._values.failures import ClusterError

UNWATCHED = ". The nodes cannot tell which of their files these have read: if one has changed, use a new name"


class Outside:
    """It belongs to one start of a run, and is safe to use from several threads."""

    def __init__(self, nodes: Any) -> None:
        self.nodes = nodes
        self.has_subtasks = False  # nobody notes what those read
        self.verdicts: dict[str, str] = {}  # the results of changed_for, by the names of records
        self.is_unsure = False  # a result was taken although nobody knows all that it depends on

    def changed_for(self, id: str, name: str | None) -> str:
        """Returns a file that a finished task or its worker has read, and that is different now; or "". name is the
        field outside of the task, or None if that was unfinished when this start began."""
        chain, changed = [], ""
        if name is None:
            changed, name = self.ask(id, "")
        while " " in name and not changed and name not in self.verdicts:
            chain.append(name)
            changed, name = self.ask(name.partition(" ")[2], name)
        changed = changed or self.verdicts.get(name, "")
        self.verdicts.update(dict.fromkeys(chain, changed))
        self.is_unsure |= not changed and (not name or self.has_subtasks and name != "closed")
        return changed

    def ask(self, id: str, name: str) -> tuple[str, str]:
        try:
            answer = self.nodes.request("GET", "/task/%s/outside?record=%s" % (quote(id), quote(name)))
        except ClusterError as err:
            if err.status != 404:
                raise
            return "the record of what an earlier call has read" if name else "", ""
        return answer.get("changed", ""), answer.get("prior", "")
