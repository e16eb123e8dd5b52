"""What a folder has contained at each moment of one start of a run.

The disk cannot tell: it has moved on when a result arrives, and it may have the files of later calls from an earlier
start. So this begins with the folder as the start has found it, takes back the changes that the start will repeat, and
adds each change when it comes."""

from __future__ import annotations

import bisect
import os
from typing import AbstractSet, Any, Dict, FrozenSet, Iterable, List, Mapping, NamedTuple, Optional, Set, Tuple

from .format import ENCODING, Entry, digest_of, page_of, term_of
from .index import Index, Pages

NAME, CONTENT, LIST, ALL = 1, 2, 4, 8  # how a call has read a path: see node/internal/folders/reads.go


class Repeats(NamedTuple):
    """Tells which changes of earlier starts this one repeats. All others are its input."""

    writers: Mapping[str, Tuple[str, str]] = {}  # as in Journal
    taken: AbstractSet[str] = frozenset()  # the tasks whose calls this start has made
    continued: FrozenSet[str] = frozenset()  # the starts whose other calls it is expected to make, too

    def has(self, path: str) -> bool:
        start, task = self.writers.get(path, (None, None))
        return start in self.continued or task in self.taken


class Step(NamedTuple):
    moment: int
    term: int  # as in Entry; 0 if the path does not exist
    mtime: int  # 0 if it is unknown
    is_from_call: bool


class Timeline:
    """The lock of the folder guards it."""

    def __init__(self, index: Index, originals: Dict[str, int]) -> None:
        """originals has the terms that paths had before the calls of earlier starts wrote them."""
        self.index, self.pages, self.originals = index, Pages(index.pages.dump()), originals
        self.now, self.steps = 0, {}  # type: (int, Dict[str, List[Step]])
        self.unsure: Set[str] = set()  # calls have appended to these in an order that only the disk knows
        self.ahead: Set[str] = set()  # the disk has a later content of these than reused calls have read or written
        self.moments: Dict[str, int] = {}  # when this start has made the calls of an earlier task, by its id
        self.is_harmless: Dict[str, bool] = {}  # for the tasks that can run again: see reads_the_same
        self.outdated: Dict[str, str] = {}  # those that must, each with a file that it has to write again
        self.sums: Dict[object, Tuple[int, List[Tuple[bytes, int]]]] = {}  # for folder_fits
        self.has_outputs = {".": True}  # for folders: whether originals may have a path inside

    def add(self, path: str, entry: Optional[Entry], is_from_call: bool, term: int = 0) -> None:
        term, mtime = (entry.term(), entry.mtime) if entry else (term, 0)
        self.steps.setdefault(path, []).append(Step(self.now, term, mtime, is_from_call))
        self.unsure.discard(path)
        self.ahead.discard(path)
        self.now += 1

    def add_append(self, path: str, terms: Optional[List[str]], repeats: Repeats) -> None:
        """terms are those that the node has seen before and after it."""
        if terms and path not in self.unsure and self.state_at(path, self.now, repeats).term == int(terms[0], 16):
            self.add(path, None, True, int(terms[1], 16))
        else:
            self.unsure.add(path)

    def moment(self) -> int:
        """Returns the present. The index must have read what calls have appended."""
        for path in list(self.unsure):
            entry = self.index.get(path)
            self.add(path, None, True, entry.term() if entry else 0)
        return self.now

    def steps_around(self, path: str, moment: int) -> Tuple[Optional[Step], List[Step]]:
        """Returns the last change of a path before a moment, and those since."""
        steps: Any = self.steps.get(path, [])
        count = bisect.bisect(steps, (moment,))
        return steps[count - 1] if count else None, steps[count:]

    def found(self, path: str) -> Step:
        """Returns a path as the disk had it when this start began."""
        record = self.pages[page_of(path)].get(path)
        entry = Entry.unpack(record) if record else None
        return Step(-1, entry.term(), entry.mtime, False) if entry else Step(-1, 0, 0, False)

    def state_at(self, path: str, moment: int, repeats: Repeats) -> Step:
        last = self.steps_around(path, moment)[0]
        if last is None and path in self.originals and repeats.has(path):
            return Step(-1, self.originals[path], 0, False)
        return last or self.found(path)

    def fits(self, read: Dict[str, Any], moment: int, repeats: Repeats, newest: float) -> bool:
        """Reports whether a call that is made at a moment may find what an earlier one has read of a path. Unless the
        read has its time, that must be no later than newest."""
        path, how, was = parts_of(read)
        (last, later), found = self.steps_around(path, moment), self.found(path)
        states = [self.state_at(path, moment, repeats), *([] if last or path in self.ahead else [found])]
        if last is None and any(state.term == int(read.get("left", "-1"), 16) for state in (states[0], found)):
            return True  # it is the call's own output
        for state in states + [step for step in later if step.is_from_call]:  # other calls may be faster
            has_time = state.mtime == read["time"] if "time" in read else state.mtime <= newest
            if was == part_of(path, state.term, how) and (has_time or how == NAME or not state.mtime):
                return True
        return False

    def folder_fits(self, read: Dict[str, Any], moment: int, repeats: Repeats, newest: float) -> bool:
        """Is fits for the names or the files in a folder. Adding them up is slow, so it tries the last sums first."""
        path, how, was = parts_of(read)

        def is_among(sums: List[Tuple[bytes, int]]) -> bool:
            return any(digest == digest_of(was) and (how == LIST or mtime <= newest) for digest, mtime in sums)

        key = path, how, moment, repeats.continued
        calls, sums = self.sums.get(key, (-1, []))
        if calls != len(repeats.taken) and not is_among(sums):
            _, sums = self.sums[key] = len(repeats.taken), self.sums_of(path, how, moment, repeats)
        return is_among(sums)

    def note_reads(self, reads: Iterable[Dict[str, Any]], repeats: Repeats) -> None:
        """Takes what a call of this start has read. If it has seen the file of an earlier start, that is input for the
        calls after it, too. If it has seen the original, the disk is ahead of this start."""
        for read in reads:
            path, how, was = parts_of(read)
            if how < LIST and path in self.originals and path not in self.steps and not repeats.has(path):
                original, found = part_of(path, self.originals[path], how), part_of(path, self.found(path).term, how)
                if was == original != found:
                    self.ahead.add(path)
                elif was == found != original:
                    del self.originals[path]

    def ahead_in(self, reads: Iterable[Dict[str, Any]]) -> List[str]:
        """Returns the paths of which a call that has just run may have read a content from the future of this start."""
        paths: List[str] = []
        for read in reads:
            path, how, was = parts_of(read)
            if how == ALL:
                paths += [one for one in self.ahead if path == "." or (one + "/").startswith(path + "/")]
            elif how < LIST and path in self.ahead:
                own = self.steps[path][-1].term if path in self.steps else self.originals.get(path, 0)
                paths += [path] if was == part_of(path, self.found(path).term, how) != part_of(path, own, how) else []
        return paths

    def reads_the_same(self, read: Dict[str, Any]) -> bool:
        """Reports whether the disk itself is sure to have what a call has read, given that this fits."""
        (path, how, was), entry = parts_of(read), self.index.get(read["path"])
        if how == ALL and path not in self.has_outputs:
            self.has_outputs[path] = any((one + "/").startswith(path + "/") for one in self.originals)
        if how >= LIST:
            return how == LIST or not self.has_outputs[path]
        return part_of(path, entry.term() if entry else 0, how) == was

    def sums_of(self, folder: str, how: int, moment: int, repeats: Repeats) -> List[Tuple[bytes, int]]:
        """Returns the digest and the latest time of a folder, without and with the changes that this start repeats."""
        prefix = "" if folder == "." else folder + "/"
        paths = [
            path for path in {*self.steps, *self.originals}.union(*self.pages)
            if (path + "/").startswith(prefix) and (how == ALL or os.path.dirname(path) == prefix[:-1])
        ]
        sums = []
        for takes_back in repeats, Repeats():
            states = {path: self.state_at(path, moment, takes_back) for path in paths}
            terms = sum(part_of(path, state.term, how) for path, state in states.items())
            sums.append((digest_of(terms), max([0, *(one.mtime for one in states.values() if one.term)])))
        return sums


def parts_of(read: Dict[str, Any]) -> Tuple[str, int, int]:
    return read["path"], read["how"], int(read.get("was", "0"), 16)


def part_of(path: str, term: int, how: int) -> int:
    """Returns what stands for an entry in a read."""
    return term_of(path.encode(*ENCODING)) if term and how in (NAME, LIST) else term
