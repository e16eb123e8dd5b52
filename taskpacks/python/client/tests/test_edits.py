"""Edits programs at random, and compares the answers that a cache would give with those of a local run.

For a longer search, set EDIT_SEED and EDIT_PROGRAMS."""

import contextlib
import difflib
import os
import random
import unittest
import warnings

import programs
from pytasks._source.digests import digests

SEED = int(os.environ.get("EDIT_SEED", 1))
PROGRAMS = int(os.environ.get("EDIT_PROGRAMS", 20))
EDITS = 20  # of each program
FEATURES = programs.STATIC * 2 + programs.RELATIVE * 2 + programs.DYNAMIC


def difference(old, new):
    return "".join(
        line for path in sorted({*old, *new}) if old.get(path) != new.get(path) for line in difflib.unified_diff(
            old.get(path, "(missing)\n").splitlines(True), new.get(path, "(missing)\n").splitlines(True), path, n=99,
        )
    )


class EditTest(unittest.TestCase):
    def test_edits(self):
        warnings.simplefilter("ignore", ResourceWarning)  # the programs do not close their files
        rng, stale = random.Random(SEED), []
        calls = hits = changes = 0
        with contextlib.closing(programs.Folder()) as folder:
            for _ in range(PROGRAMS):
                cache, last = {}, None
                for answers in programs.versions(rng, folder, FEATURES, EDITS):
                    with folder.imported() as tasks:
                        codes = digests(tasks, folder.path)
                    for name, answer in answers.items():
                        calls += 1
                        changes += last is not None and answer != last[name]
                        key = name, codes.get(name)
                        if key in cache:
                            cached, files = cache[key]
                            hits += files != folder.files
                            if cached != answer:
                                stale.append("%s returns %s, but the cache has %s from before this edit:\n%s" % (
                                    name, answer, cached, difference(files, folder.files),
                                ))
                        elif name in codes and answer is not None:  # as on a node, errors are not kept
                            cache[key] = answer, folder.files
                    last = answers
        summary = "seed %d: %d calls, %d changed answers, %d hits, %d stale" % (SEED, calls, changes, hits, len(stale))
        print(summary)
        if stale:
            self.fail("%s. The shortest:\n%s" % (summary, min(stale, key=len)))
        self.assertGreater(hits, calls / 5, "the cache misses too often")
        self.assertGreater(changes, calls / 20, "the edits change too few answers")


if __name__ == "__main__":
    unittest.main()
