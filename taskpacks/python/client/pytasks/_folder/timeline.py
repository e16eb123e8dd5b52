"""What a folder has contained at each moment of one start of a run.

The disk cannot tell: it has moved on when a result arrives, and it may have the files of later calls from an earlier
start. So this begins with the folder as it was before any call, and adds the changes of this start."""

from __future__ import annotations

import bisect
import os
from typing import Any, Dict, Iterable, List, NamedTuple, Optional, Set, Tuple

from .format import ENCODING, Entry, digest_of, page_of, term_of
from .index import Index, Pages

NAME, CONTENT, LIST, ALL = 1, 2, 4, 8  # how a call has read a path: see node/internal/folders/reads.go


class Step(NamedTuple):
    moment: int
    term: int  # as in Entry; 0 if the path does not exist
    is_from_call: bool


class Timeline:
    """The lock of the folder guards it."""

    def __init__(self, index: Index, originals: Dict[str, int]) -> None:
        """originals has the terms that paths had before the calls of earlier starts wrote them."""
        self.index, self.found, self.originals = index, Pages(index.pages.dump()), originals
        self.now, self.steps = 0, {}  # type: (int, Dict[str, List[Step]])
        self.unsure: Set[str] = set()  # calls have appended to these in an order that only the disk knows
        self.moments: Dict[str, int] = {}  # when this start has made the calls of an earlier task, by its id
        self.is_harmless: Dict[str, Optional[bool]] = {}  # for the tasks that can run again: see reads_the_same
        self.outdated: Dict[str, str] = {}  # those that must, each with a file that it has to write again
        self.sums: Dict[Tuple[str, int, int], List[bytes]] = {}
        self.has_outputs = {".": True}  # for folders: whether originals may have a path inside

    def add(self, path: str, entry: Optional[Entry], is_from_call: bool, term: int = 0) -> None:
        self.steps.setdefault(path, []).append(Step(self.now, entry.term() if entry else term, is_from_call))
        self.unsure.discard(path)
        self.now += 1

    def add_append(self, path: str, terms: Optional[List[str]]) -> None:
        """terms are those that the node has seen before and after it."""
        if terms and path not in self.unsure and self.term_at(path, self.now) == int(terms[0], 16):
            self.add(path, None, True, int(terms[1], 16))
        else:
            self.unsure.add(path)

    def moment(self) -> int:
        """Returns the present. The index must have read what calls have appended."""
        for path in list(self.unsure):
            self.add(path, self.index.get(path), True)
        return self.now

    def steps_around(self, path: str, moment: int) -> Tuple[Optional[Step], List[Step]]:
        """Returns the last change of a path before a moment, and those since."""
        steps: Any = self.steps.get(path, [])
        count = bisect.bisect(steps, (moment,))
        return steps[count - 1] if count else None, steps[count:]

    def term_at(self, path: str, moment: int, is_as_found: bool = False) -> int:
        last = self.steps_around(path, moment)[0]
        if last or path in self.originals and not is_as_found:
            return last.term if last else self.originals[path]
        record = self.found[page_of(path)].get(path)
        return Entry.unpack(record).term() if record else 0

    def fits(self, read: Dict[str, Any], moment: int) -> bool:
        """Reports whether a call that is made at a moment may find what an earlier one has read."""
        path, how, was = read["path"], read["how"], int(read.get("was", "0"), 16)
        if how >= LIST:
            if (path, how, moment) not in self.sums:
                self.sums[path, how, moment] = self.sums_of(path, how, moment)
            return digest_of(was) in self.sums[path, how, moment]
        (last, later), term = self.steps_around(path, moment), self.term_at(path, moment)
        is_own_output = last is None and term == int(read.get("left", "-1"), 16)
        terms = [term, *(step.term for step in later if step.is_from_call)]  # other calls may be faster
        return is_own_output or any(was == part_of(path, one, how) for one in terms)

    def reads_the_same(self, reads: Iterable[Dict[str, Any]]) -> Optional[bool]:
        """Reports whether the disk itself has what a call has read, given that this fits. None means that the node has
        noted only a folder, and that earlier starts have written to it."""
        is_same: Optional[bool] = True
        for read in reads:
            path, how, entry = read["path"], read["how"], self.index.get(read["path"])
            if how == ALL:
                if path not in self.has_outputs:
                    self.has_outputs[path] = any((one + "/").startswith(path + "/") for one in self.originals)
                is_same = None if self.has_outputs[path] else is_same
            elif how != LIST and part_of(path, entry.term() if entry else 0, how) != int(read.get("was", "0"), 16):
                return False
        return is_same

    def sums_of(self, folder: str, how: int, moment: int) -> List[bytes]:
        """Returns the digests of a folder without and with what earlier starts have left."""
        prefix = "" if folder == "." else folder + "/"
        paths = [
            path for path in {*self.steps, *self.originals}.union(*self.found)
            if (path + "/").startswith(prefix) and (how == ALL or os.path.dirname(path) == prefix[:-1])
        ]
        return [
            digest_of(sum(part_of(path, self.term_at(path, moment, is_as_found), how) for path in paths))
            for is_as_found in (False, True)
        ]


def part_of(path: str, term: int, how: int) -> int:
    """Returns what stands for an entry in a read."""
    return term_of(path.encode(*ENCODING)) if term and how in (NAME, LIST) else term
