"""The tests of files that a submitted program has open when it is saved, interrupted or killed."""

import contextlib
import os
import sqlite3
import unittest
import zipfile

from submitted import SAVE, Submitting, setUpModule  # noqa: F401
from support import ask

ASIDE = "pytasks-unfinished/"
WORK = """
    import contextlib, mmap, pickle, sqlite3, zipfile

    def insert(database):
        database.execute("INSERT INTO rows VALUES (?)", ["x" * 100_000])

    @contextlib.contextmanager
    def halfway():
        with contextlib.ExitStack() as stack:
            for name in "wal", "delete":
                database = stack.enter_context(contextlib.closing(sqlite3.connect(name + ".db")))
                database.executescript("PRAGMA journal_mode=%s; PRAGMA cache_size=1" % name)
                insert(database)
                database.commit()
                insert(database)
            stack.enter_context(zipfile.ZipFile("results.zip", "a")).writestr("today", "x" * 100_000)
            with open("table", "r+b") as file:
                stack.enter_context(mmap.mmap(file.fileno(), 0))[:1] = b"N"
            for name, mode in ("rows", "a"), ("model", "w"), ("logs/train", "w"):
                stack.enter_context(open(name, mode, buffering=1)).write("half\\n")
            yield
"""


class Unfinished(Submitting):
    def setUp(self) -> None:
        super().setUp()
        self.write({"rows": "old\n", "model": "submitted", "table": "old", "final": "old", "logs/old": ""})
        with zipfile.ZipFile(self.folder / "results.zip", "w") as archive:
            archive.writestr("last week", "text")
        for name in "wal", "delete":
            with contextlib.closing(sqlite3.connect(self.folder / (name + ".db"))) as database:
                database.executescript("PRAGMA journal_mode=%s; CREATE TABLE rows (text)" % name)

    def check(self, archive: list, **texts: str) -> None:
        self.assertEqual(zipfile.ZipFile(self.folder / "results.zip").namelist(), archive)
        for name in "wal.db", "delete.db":
            with contextlib.closing(sqlite3.connect(self.folder / name)) as database:
                self.assertEqual(database.execute("SELECT count(*) FROM rows").fetchall(), [(1,)], name)
        want = {"rows": "old\nhalf\n", ASIDE + "model": "half\n", ASIDE + "logs/train": "half\n", **texts}
        self.assertEqual({name: (self.folder / name).read_text() for name in want}, want, self.errors)
        self.assertFalse((self.folder / "logs/train").exists())
        self.assertIn(ASIDE + "model", self.errors)

    def test_a_cancel(self) -> None:
        reached, _ = self.hold("halfway")
        command = self.program(WORK, """
            try:
                with halfway():
                    meet("halfway")
            finally:
                write("final", "new")
                print("cleaned up")
        """)
        reached()
        self.end(self.begin("runs", "cancel", self.name, "--yes"))
        self.assertEqual(self.end(command, 255), "cleaned up\n")
        if "blind" in os.environ["MACHINE"]:  # the node cannot tell an update from a rewrite
            self.check(["last week"], model="submitted", final="new", table="old")
        else:
            self.check(["last week", "today"], model="submitted", final="new", table="Nld")

    def test_a_kill(self) -> None:
        reached, release = self.hold("halfway")
        command = self.program(WORK, """
            write("model", "saved")
            flushed = open("flushed", "w", buffering=1)
            flushed.write("all\\n")
            %s
            with halfway():
                meet("halfway")
                open("final", "w").write("half")
                os.kill(os.getpid(), signal.SIGTERM)
        """ % SAVE)
        reached()
        self.await_save(ASIDE + "logs/train")
        release()
        self.end(command, 143)
        self.check(["last week"], model="saved", table="old", final="old", flushed="all\n", **{ASIDE + "final": "half"})
        self.assertNotIn("flushed", self.errors)

    def test_a_lost_node(self) -> None:
        reached, _ = self.hold("halfway")
        command = self.program(WORK, """
            if meet("start") == 1:
                write("model", "saved")
                %s
                with halfway():
                    meet("halfway")
            print(read("model"))
        """ % SAVE)
        reached()
        self.await_save(ASIDE + "logs/train")
        ask("kill 0")
        ask("start")
        self.assertEqual(self.end(command), "saved\n")
        self.check(["last week"], model="saved", table="old")

    def test_a_command_whose_child_is_killed(self) -> None:
        self.end(self.begin("exec", "--folder", ".", "--once", "sh -c 'echo half > model; kill -9 $$' || exit"), 137)
        self.assertEqual((self.folder / "model").read_text(), "submitted")
        self.assertIn("its changes to the folder are dropped", self.errors)


if __name__ == "__main__":
    unittest.main()
