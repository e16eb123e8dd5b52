"""Decides whether the result of an earlier start still holds: are the files that its call has read the same?

node/internal/folders/reads.go writes what a task has read. That is known only when it has finished, so the key of a
call says nothing about files, and each result is checked when it arrives."""

from __future__ import annotations

import json
import threading
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple
from urllib.parse import quote

from .._values.failures import ClusterError
from .receiver import WAIT, Receiver
from .timeline import Timeline

UNKNOWN = "."  # stands for any file


class Moment(NamedTuple):
    """When a call was made."""

    reuse: Reuse
    number: int  # see Timeline

    def guard(self, future: Any, id: str, calls: int, again: Callable[[], object]) -> None:
        """Takes the TaskFuture that follows an earlier task. If its result is outdated, again is called instead."""
        def is_outdated(nodes: Any, task: Dict[str, Any]) -> bool:
            earlier, has_run = self.reuse.earlier, task["status"] == "SUCCESS" or "reads" in task
            changed = self.reuse.changed_for(nodes, task) if has_run and not earlier.takes_any else ""
            if changed:
                earlier.note_unused(calls, "the folder" if changed == UNKNOWN else "./" + changed)
                again()
            return bool(changed)

        self.reuse.timeline.moments[id], future._is_outdated = self.number, is_outdated


class Reuse:
    """It belongs to one start of a run, and is safe to use from several threads."""

    def __init__(self, receiver: Receiver, timeline: Timeline, earlier: Any) -> None:
        """earlier is a pytasks._runs.earlier.Earlier."""
        self.receiver, self.timeline, self.earlier, self.lock = receiver, timeline, earlier, threading.Lock()
        self.verdicts: Dict[Tuple[str, int], str] = {}  # the results of changed_for, by tree and serial number

    def changed_for(self, nodes: Any, task: Dict[str, Any]) -> str:
        """Returns a path that a finished task may have read, and that is different now; or "". Its worker may have
        remembered files from earlier tasks, so those count, too."""
        moments, fits = self.timeline.moments, self.timeline.fits
        with self.lock:
            chain, changed = self.chain_to(nodes, task)
            for one, reads in reversed(chain):
                moment = moments.get(one["id"], moments[task["id"]])
                with self.receiver.lock:
                    different = (read["path"] for read in reads.get("paths", ()) if not fits(read, moment))
                    changed = changed or next(different, "")
                if "paths" in reads or "changes" in one:
                    changed = self.verdicts.setdefault((reads["tree"], reads["serial"]), changed)
                if not changed and "changes" in one and one["id"] in moments:  # the next one may have read these
                    with self.receiver.lock:
                        self.timeline.is_harmless[one["id"]] = self.timeline.reads_the_same(reads.get("paths", ()))
                    self.receiver.receive(nodes, one)
        return changed or self.timeline.outdated.get(task["id"], "")

    def chain_to(self, nodes: Any, task: Dict[str, Any]) -> Tuple[List[Tuple[Any, Any]], str]:
        """Returns the tasks of a worker that have no verdict yet, from the last, and the verdict before them."""
        chain: List[Tuple[Any, Any]] = []
        wanted: Optional[Tuple[str, int]] = None
        while True:
            reads = json.loads(task.get("reads", "{}"))
            if not reads or wanted not in (None, (reads["tree"], reads["serial"])):
                return chain, UNKNOWN
            chain.append((task, reads))
            wanted = reads["tree"], reads["serial"] - 1
            if "prior" not in reads or wanted in self.verdicts:
                return chain, self.verdicts.get(wanted, "")
            try:
                task = nodes.request("GET", "/task/%s?wait=%d" % (quote(reads["prior"]), WAIT), wait=WAIT)
            except ClusterError as err:
                if err.status != 404:
                    raise
                task = {}
