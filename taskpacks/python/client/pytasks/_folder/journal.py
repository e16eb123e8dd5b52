"""Remembers what the calls of a named run have written, for its next start.

That start finds their files in the folder, and gets their changes once more with their results. The files must not look
like new input if it repeats their calls, or no result could be used again. And no line must be appended twice.

Each line is a record. An object names a change, a list has one of its paths, and true ends it. Other objects end a
start, or turn paths into input. Up to 0.5.0, there were no objects, and each list was written before its change. So
null takes back the list before it."""

from __future__ import annotations

import contextlib
import glob
import hashlib
import json
import os
from typing import Any, Dict, Iterable, List, NamedTuple, Optional, Set, Tuple

from .._base import submitted
from .._base.notices import tell
from .format import digest_of
from .index import Index
from .merging.history import ABSENT, State, state_of
from .rules import IGNORE, listing
from .scan import lstat
from .timeline import Repeats, Timeline

NOT_REPEATED = (
    "some reused results are for %s as it was before an interrupted start changed it, but this start has not repeated"
    " that change. Start again to get the results for the files as they are now"
)


class Written(NamedTuple):
    """A path that only calls have changed, since it had its original."""

    original: int  # the Entry.term, or 0
    state: State  # as the last call has left it
    appended: Set[str]  # the changes that have added to it since it was last replaced
    covered: Set[str]  # those that have added to it in the start that has last replaced it
    is_earlier: bool  # an earlier start has done that


class Start(NamedTuple):
    """A start of the run that has changed files."""

    began: str  # as in Earlier
    program: str  # the task of the submitted program, or ""
    tasks: Set[str]  # the ids of those that it has taken from earlier starts

    def has_had(self, task: Dict[str, Any]) -> bool:
        return task["id"] in self.tasks or bool(task["created_at"].rstrip("Z") >= self.began)


def file_of(index: Index, run: str) -> str:
    if submitted.RUN:  # the next attempt may have the folder at another path
        inside = os.path.relpath(index.root, submitted.folder())
        return "%s/journal-%s" % (submitted.NOTES, hashlib.sha256(os.fsencode(inside)).hexdigest()[:16])
    return "%s.%s" % (index.file, hashlib.sha256(run.encode()).hexdigest()[:16])


def records_in(lines: Iterable[bytes]) -> List[Any]:
    records = []
    for line in lines:
        with contextlib.suppress(ValueError):  # the disk was full
            records.append(json.loads(line))
    return records


class Journal:
    def __init__(self, index: Index, run: str, start: int, earlier: Any = None) -> None:
        """start counts those of the run, from 1. earlier is a pytasks._runs.earlier.Earlier; commands have none."""
        self.earlier, self.program = earlier, os.environ.get("PYTASKS_TASK_ID", "") if submitted.RUN else ""
        self.index, self.run, self.start, self.file = index, run, start, file_of(index, run)
        is_first = start == 1 and not submitted.RUN  # other processes of the program may have begun
        self.paths: Dict[str, Written] = {}
        self.applied: Dict[str, str] = {}  # for each change, the task of the submitted program that first had it, or ""
        self.appends: Dict[Tuple[str, str], Set[str]] = {}  # the changes that each start has had for each path
        self.starts: Dict[str, Start] = {}  # by token
        self.finished: Set[str] = set()  # the tokens of the starts that were not interrupted
        self.writers: Dict[str, Tuple[str, str]] = {}  # the start and the task that have last changed each path
        self.noted = 0  # how many of the taken tasks it has written down
        self.timeline: Optional[Timeline] = None  # only if this start may use earlier results
        self.inputs: Set[str] = set()  # the first results of inputs_key in earlier starts
        self.has_begun = self.is_confirmed = False  # the second says that the last change has ended
        self.is_unknown = False  # the earlier starts were in another folder, or on another machine
        self.token, self.fd, self.size = os.urandom(4).hex(), -1, 0  # the token stands for this start
        with contextlib.suppress(OSError):
            os.makedirs(os.path.dirname(self.file), 0o700, exist_ok=True)
            flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_TRUNC * is_first | getattr(os, "O_BINARY", 0)
            self.fd = os.open(self.file, flags, 0o600)
            self.is_unknown = start > 1 and not submitted.RUN and not os.fstat(self.fd).st_size and not self.adopt()
            self.catch_up()

    def adopt(self) -> bool:
        """Takes over the run's journal of a folder that has been moved or copied here, and reports whether one has."""
        others = glob.glob("%s/*%s" % (glob.escape(os.path.dirname(self.file)), os.path.splitext(self.file)[1]))
        for other in sorted(others, key=os.path.getmtime, reverse=True):
            with open(other, "rb") as file:
                records = records_in(file)
            steps = [record for record in records if isinstance(record, list) and record[4][0] >= 0]
            if any(list(state_of(lstat(self.index.full(step[0])))) == step[4] for step in reversed(steps)):
                self.write(*records)
                self.size = 0
                return True
        return False

    def catch_up(self) -> None:
        """Reads what other processes have added."""
        if self.fd < 0 or os.fstat(self.fd).st_size <= self.size:
            return
        with open(self.fd, "rb", closefd=False) as file:
            file.seek(self.size)
            records = records_in(file)
            self.size = file.tell()
        if records and isinstance(records[-1], list):  # 0.5.0 was killed there
            path, appender, original, before, after = records[-1]
            state = state_of(lstat(self.index.full(path)))
            has_happened = list(state) == after or appender and state[0] == after[0] != before[0]
            end = [None, [path, appender, original, before, state], True] if has_happened else [None]
            self.write(*end)
            records += end
        self.load(records, is_earlier=True)

    def load(self, records: List[Any], is_earlier: bool) -> None:
        token = task = ""
        for record, following in zip(records, [*records[1:], True]):
            self.is_confirmed = record is True
            if isinstance(record, str):
                self.inputs.add(record)
            elif isinstance(record, dict):
                self.finished.update(record.get("finished", ()))
                for path in record.get("inputs", ()):
                    self.paths.pop(path, None)
                if "change" in record:
                    token, task = record["start"], record.get("task", "")
                    start = self.starts.setdefault(token, Start(record.get("began", ""), record["program"], set()))
                    start.tasks.update(record.get("taken", ()))
                    self.applied.setdefault(record["change"], record["program"])
                    for path in record["appends"]:
                        self.appends.setdefault((token, path), set()).add(record["change"])
            elif isinstance(record, list) and following is not None:
                self.writers[record[0]] = token, task
                self.add(token, is_earlier, record)

    def add(self, token: str, is_earlier: bool, record: List[Any]) -> None:
        path, appender, original = record[:3]
        before, after = (record[3][0], record[3][1]), (record[4][0], record[4][1])
        written = self.find(path, before) or Written(original, before, self.appended_to(path, before), set(), False)
        if appender:
            self.applied.setdefault(appender, "")
            written.appended.add(appender)
            is_earlier = is_earlier or written.is_earlier and before != ABSENT
            self.paths[path] = written._replace(state=after, is_earlier=is_earlier)
        else:
            covered = self.appends.setdefault((token, path), set()) if token else written.appended | written.covered
            self.paths[path] = Written(written.original, after, set(), covered, is_earlier)

    def write(self, *records: object) -> None:
        if self.fd >= 0:
            with open(self.fd, "ab", closefd=False) as file:
                file.write("".join("\n" + json.dumps(record) for record in records).encode())
            self.size = os.fstat(self.fd).st_size

    def find(self, path: str, state: State) -> Optional[Written]:
        written = self.paths.get(path)
        return written if written is not None and written.state == state else None

    def appended_to(self, path: str, state: State) -> Set[str]:
        """Returns the changes whose lines a file has. The program may have added its own."""
        written = self.paths.get(path)
        return written.appended if written is not None and written.state[0] <= state[0] else set()

    def repeats(self, task: Optional[Dict[str, Any]] = None) -> Repeats:
        """Returns the changes that this start has repeated. For the call of an earlier task, those of the interrupted
        starts that have had that task count, too: this start continues them."""
        continued = [
            token for token, start in self.starts.items() if task and (
                token not in self.finished and start.has_had(task) or start.program == self.program != ""
            )
        ]
        # 0.5.0 has no tokens, and does not say how a start has ended. If it has made only one, a call that might change
        # a file twice continues that.
        continued += [""] if task and "changes" in task and self.start == 2 else []
        return Repeats(self.writers, self.earlier.taken, frozenset(continued))

    def take_as_input(self, paths: Iterable[str], **fields: object) -> None:
        """Lets later starts treat some paths as if the user had written them."""
        records: List[Any] = [{"inputs": sorted(paths), **fields}]
        with contextlib.suppress(OSError):
            self.catch_up()
            self.write(*records)
        self.load(records, is_earlier=False)

    def finish(self) -> None:
        """Notes that this start has ended without an error, so no start will continue it."""
        paths = sorted(self.timeline.ahead.difference(self.timeline.steps)) if self.timeline else []
        if paths:
            tell(NOT_REPEATED % listing(paths))
        self.take_as_input(paths, finished=[self.token])

    def note(self, name: str, task: str, appends: List[str], paths: List[Tuple[str, bool, State, State]]) -> None:
        """Takes a change that has happened, before the index knows of it. appends has the files that have its lines.
        Each of paths says whether it has been appended to now, and has the states before and after."""
        head: Dict[str, Any] = {"change": name, "start": self.token, "program": self.program, "appends": appends}
        if self.earlier:
            inputs = [
                path for path, is_append, _, _ in paths
                if path in self.paths and not is_append and self.writers[path][0] != self.token
                and name not in self.applied and not self.repeats().has(path)
            ]
            taken = self.earlier.order[self.noted:]
            head.update(task=task, began=self.earlier.began, taken=taken, inputs=inputs)
            self.noted += len(taken)
        records: List[Any] = [head]
        for path, is_append, before, after in paths:
            entry = self.index.get(path)
            records.append([path, name if is_append else "", entry.term() if entry else 0, before, after])
        self.write(*records, True)
        self.load(records, is_earlier=False)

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
                self.catch_up()
                self.write(key)
        return key
