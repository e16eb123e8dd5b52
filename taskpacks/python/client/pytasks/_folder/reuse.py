"""Decides whether the result of an earlier start still holds: are the files that its call has read the same?

node/internal/folders/reads.go writes what a task has read. That is known only when it has finished, so the key of a
call says nothing about files, and each result is checked when it arrives."""

from __future__ import annotations

import datetime
import json
import math
import threading
from typing import Any, Dict, List, NamedTuple, Optional, Tuple
from urllib.parse import quote

from .._values.failures import ClusterError
from .journal import Journal
from .receiver import WAIT, Receiver
from .rules import listing
from .timeline import ALL, LIST, Repeats, Timeline

UNKNOWN = "."  # stands for any file
MIXED = (
    "This call may have read %s as later calls of an earlier start have left it, although calls before it were reused"
    " with an older content. Start the program again to run it on the files as they are now."
)


class Moment(NamedTuple):
    """When a call was made."""

    reuse: Reuse
    number: int  # see Timeline

    def note(self, id: str) -> None:
        """Notes that the call follows a task of an earlier start."""
        self.reuse.timeline.moments[id] = self.number

    def changed_for(self, nodes: Any, task: Dict[str, Any]) -> str:
        """Names what makes the result of that task outdated, or returns ""."""
        has_run = task["status"] == "SUCCESS" or "reads" in task
        changed = self.reuse.changed_for(nodes, task) if has_run and not self.reuse.earlier.takes_any else ""
        return changed and ("the folder" if changed == UNKNOWN else "./" + changed)


class Reuse:
    """It belongs to one start of a run, and is safe to use from several threads."""

    def __init__(self, receiver: Receiver, journal: Journal, timeline: Timeline) -> None:
        self.receiver, self.journal, self.timeline, self.earlier = receiver, journal, timeline, journal.earlier
        self.lock = threading.Lock()
        self.verdicts: Dict[Tuple[str, int], str] = {}  # the results of changed_for, by tree and serial number

    def changed_for(self, nodes: Any, task: Dict[str, Any]) -> str:
        """Returns a path that a finished task may have read, and that is different now; or "". Its worker may have
        remembered files from earlier tasks, so those count, too."""
        moments = self.timeline.moments
        with self.lock:
            chain, changed = self.chain_to(nodes, task)
            for one, reads in reversed(chain):
                moment = moments.get(one["id"], moments[task["id"]])
                with self.receiver.lock:
                    changed = changed or self.first_changed(one, reads, moment, self.journal.repeats(task))
                if "paths" in reads or "changes" in one:
                    changed = self.verdicts.setdefault((reads["tree"], reads["serial"]), changed)
                if not changed and "changes" in one and one["id"] in moments:  # the next one may have read these
                    with self.receiver.lock:
                        is_harmless = all(map(self.timeline.reads_the_same, reads.get("paths", ())))
                    self.timeline.is_harmless[one["id"]] = is_harmless
                    self.receiver.receive(nodes, one)
        changed = changed or self.timeline.outdated.get(task["id"], "")
        with self.receiver.lock:
            self.timeline.note_reads([] if changed else chain[0][1].get("paths", ()), self.journal.repeats())
        return changed

    def first_changed(self, task: Dict[str, Any], reads: Dict[str, Any], moment: int, repeats: Repeats) -> str:
        """Where the node has not noted times, a file must be older than the result."""
        end = datetime.datetime.fromisoformat(task["finished_at"].replace("Z", "+00:00")).timestamp() * 1e9 + 1e6
        for read in reads.get("paths", ()):
            newest = math.inf if reads.get("times") and read["how"] != ALL else end
            fits = self.timeline.folder_fits if read["how"] >= LIST else self.timeline.fits
            if not fits(read, moment, repeats, newest):
                return str(read["path"])
        return ""

    def check_new(self, task: Dict[str, Any]) -> None:
        """Takes a task that has run for this start. Raises an error if no local run could have its result."""
        reads, repeats = json.loads(task["reads"]).get("paths", ()), self.journal.repeats()
        with self.receiver.lock:
            mixed = [path for path in self.timeline.ahead_in(reads) if not repeats.has(path)]
            if mixed:
                self.journal.take_as_input(self.timeline.ahead)
                self.receiver.count, self.receiver.failures = self.receiver.count + 1, self.receiver.failures + 1
                raise RuntimeError(MIXED % listing(mixed))
            self.timeline.note_reads(reads, repeats)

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
