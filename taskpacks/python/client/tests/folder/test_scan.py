"""Changes a folder at random, and compares scans that follow the changes with a new one. SCAN_SEEDS sets how often."""

import contextlib
import mmap
import os
import pathlib
import random
import shutil
import sys
import tempfile
import unittest
from unittest import mock

from pytasks._folder import scan
from pytasks._folder.index import Index
from pytasks._folder.reader import Reader

SEEDS = int(os.environ.get("SCAN_SEEDS", 16))
NAMES = ["a", "b", "c", "d.log"] * 4 + [".env", ".git", "pyvenv.cfg", "node_modules"]
RULES = ["", "*.log", "a/", "/b", "!.env", "!node_modules/", "a/b\n!d.log"]


class Follower:
    """Keeps an index up to date, as Folder.refresh does."""

    def __init__(self, root):
        self.index = Index(root)
        self.scanner = scan.Scanner(root, self.index)

    def refresh(self):
        found, gone = self.scanner.scan()
        self.index.update([Reader(self.index).read(*one) for one in found], gone)
        self.scanner.done()
        return {path: self.index.get(path) for path in self.index.signatures}


def change(draw, root, outside):
    """Makes one change, and returns what it was. Many fail, because their path is of the wrong kind."""
    folders = sorted(pathlib.Path(folder) for folder, _, _ in os.walk(root))
    new = draw.choice(folders) / draw.choice(NAMES)
    old = draw.choice(sorted(folder / name for folder in folders for name in os.listdir(folder)) or [new])
    content = b"%d" % draw.randrange(100, 999)

    def write(path, mode):
        with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | mode), "wb") as file:
            file.write(content)

    def replace_with_folder():
        shutil.rmtree(old) if old.is_dir() and not old.is_symlink() else old.unlink()
        old.mkdir()
        write(old / "a", 0)

    changes = {
        "create": lambda: write(new, os.O_TRUNC),
        "overwrite": lambda: write(old, 0),
        "append": lambda: write(old, os.O_APPEND),
        "mkdir": new.mkdir,
        "makedirs": lambda: (os.makedirs(new / "a" / "b"), write(new / "a" / "b" / "c", 0)),
        "unlink": old.unlink,
        "rmtree": lambda: shutil.rmtree(old),
        "replace": replace_with_folder,
        "rename": lambda: old.rename(new),
        "move out": lambda: old.rename(outside / content.decode()),
        "move in": lambda: draw.choice(sorted(outside.iterdir()) or [new]).rename(new),
        "chmod": lambda: old.is_symlink() or old.chmod(draw.choice([0o700, 0o755])),
        "symlink": lambda: new.symlink_to("nowhere"),
        "rules": lambda: (new.parent / ".pytasksignore").write_text(draw.choice(RULES)),
    }
    name = draw.choice([*changes, "create", "create", "create", "mkdir"])
    if name == "replace" and old.name == ".pytasksignore":  # rules that cannot be read are an error
        name = "unlink"
    with contextlib.suppress(OSError):
        changes[name]()
    return "%s %s %s" % (name, old.relative_to(root), new.relative_to(root))


class ScanTest(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.top = pathlib.Path(folder.name).resolve()
        for patch in (
            mock.patch.dict(os.environ, XDG_CACHE_HOME=str(self.top / "cache")),
            mock.patch.object(scan, "SHARE", 1e-12),  # or a look at all files would hide what the Watch misses
        ):
            patch.start()
            self.addCleanup(patch.stop)

    def follow(self, root):
        follower = Follower(str(root))
        self.addCleanup(follower.scanner.watch.close)
        return follower

    def check(self, follower, why=None):
        got = follower.refresh()
        with mock.patch.object(scan, "Watch") as watch:  # closing a real one takes long
            watch().take.return_value = None
            fresh = Follower(follower.index.root)
        self.assertEqual(got, fresh.refresh(), why)

    def test_random_changes(self):
        for seed in range(SEEDS):
            draw, root, outside, history = random.Random(seed), self.top / str(seed), self.top / ("%d.out" % seed), []
            root.mkdir()
            outside.mkdir()
            follower = self.follow(root)
            if seed % 8 == 7:  # as on macOS
                follower.scanner.watch.close()
            with self.subTest(seed=seed):
                for _ in range(40):
                    history.append([change(draw, root, outside) for _ in range(draw.choice([1, 1, 2, 6]))])
                    self.check(follower, history[-2:])
            follower.scanner.watch.close()

    @unittest.skipUnless(sys.platform == "linux", "needs inotify")
    def test_a_changed_file_needs_no_walk(self):
        (self.top / "a").mkdir()
        follower = self.follow(self.top)
        follower.refresh()
        (self.top / "a" / "b").write_text("new")
        with mock.patch.object(follower.scanner, "walk", side_effect=AssertionError):
            self.assertEqual(sorted(follower.refresh()), ["a", "a/b"])

    def test_a_write_through_memory(self):
        (self.top / "a").write_text("old")
        follower = self.follow(self.top)
        follower.refresh()
        with open(self.top / "a", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
            memory[:] = b"new"
            self.check(follower)


if __name__ == "__main__":
    unittest.main()
