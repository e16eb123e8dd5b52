"""Looks at the folders outside of the option folder that calls name. Nobody sees what they read there."""

from __future__ import annotations

import contextlib
import glob
import itertools
import os
import re
import sys
from typing import Iterable, Iterator

from .._base.conventions import is_inside

MAX_ENTRIES = 20_000  # that one start looks at
NO_INPUT = re.compile(r"/*$|/(tmp|var/tmp)/?$|/(dev|proc|sys)(/|$)")


class Outside:
    """Finds a reason to doubt reused results. It does not reject them: a new file may as well be an output."""

    def __init__(self, finished: float) -> None:
        """finished is the Unix time of the last earlier result."""
        self.finished, self.room = finished, MAX_ENTRIES
        self.seen: set[str] = set()  # the starts of paths, and the digests for once
        self.doubt = ""  # a path, and what is wrong with it

    def once(self, digest: str, paths: set[str]) -> set[str]:
        """Returns the paths of a Basis for its first call only. It may have thousands."""
        is_new = digest not in self.seen
        self.seen.add(digest)
        return paths if is_new else set()

    def look_at(self, paths: Iterable[str]) -> None:
        """Takes the absolute paths in the code and the values of a call. Its key covers those that are files."""
        for path in sorted(paths):
            if self.doubt or self.room <= 0:
                return
            start = re.split(r"[%{*?[\n]", path)[0]  # as of "/data/part-%d.csv"
            if start in self.seen or NO_INPUT.match(start) or is_inside(start, sys.path[0] or os.getcwd()):
                continue
            self.seen.add(start)
            with contextlib.suppress(OSError, ValueError):
                self.doubt = "" if os.path.isfile(path) else self.doubt_about(start)

    def doubt_about(self, start: str) -> str:
        if not os.path.isdir(os.path.dirname(start)):
            return "%s, which this machine cannot check" % start
        for path in itertools.islice(files_from(start), self.room):
            self.room -= 1
            if os.path.isfile(path) and os.stat(path).st_ctime > self.finished + 0.001:
                return "%s, which has changed since" % path
        return "%s, which is too large to check" % start if self.room <= 0 else ""


def files_from(start: str) -> Iterator[str]:
    """Yields the paths that begin with a text, or that are in the folder which it names."""
    for top in [start] if os.path.isdir(start) else glob.iglob(glob.escape(start) + "*"):
        yield top
        for folder, _, names in os.walk(top):
            yield from (os.path.join(folder, name) for name in names)
