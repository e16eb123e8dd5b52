"""The tests of files that a submitted program has open when it is saved, interrupted or killed."""

import contextlib
import os
import sqlite3
import subprocess
import threading
import unittest
import zipfile
from typing import Callable, List

from submitted import SAVE, Submitting, setUpModule  # noqa: F401
from support import PATIENCE, ask

ASIDE = "pytasks-unfinished/"
IS_BLIND = "blind" in os.environ["MACHINE"]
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

    def texts(self, *names: str) -> List[str]:
        return [(self.folder / name).read_text() for name in names]

    def check(self, archive: list, **texts: str) -> None:
        self.assertEqual(zipfile.ZipFile(self.folder / "results.zip").namelist(), archive)
        for name in "wal.db", "delete.db":
            with contextlib.closing(sqlite3.connect(self.folder / name)) as database:
                self.assertEqual(database.execute("SELECT count(*) FROM rows").fetchall(), [(1,)], name)
        want = {"rows": "old\nhalf\n", ASIDE + "model": "half\n", ASIDE + "logs/train": "half\n", **texts}
        self.assertEqual({name: (self.folder / name).read_text() for name in want}, want, self.errors)
        self.assertFalse((self.folder / "logs/train").exists())
        self.assertIn(ASIDE + "model", self.errors)

    def cancel(self, command: "subprocess.Popen[str]", reached: Callable[[], None]) -> str:
        reached()
        self.end(self.begin("runs", "cancel", self.name, "--yes"))
        return self.end(command, 255)

    def test_a_cancel_reaches_each_process(self) -> None:
        for line, printed in [
            ("python story.py | tee /dev/null", ""), ("python story.py | tee -i /dev/null", "cleaned up\n"),
            ("true && python story.py && echo next", "cleaned up\n"), ("bash run.sh; echo next", "cleaned up\n"),
        ]:
            with self.subTest(line):
                self.setUp()
                self.write({"run.sh": "python story.py\necho next"})
                reached, _ = self.hold("halfway")
                self.write_story(WORK, """
                    try:
                        with halfway():
                            time.sleep(0.2)  # a blind node cannot tell the last moment from one after the interrupt
                            meet("halfway")
                    finally:
                        write("final", "new")
                        print("cleaned up")
                """)
                self.assertEqual(self.cancel(self.submit(line), reached), printed)
                if IS_BLIND:  # the node cannot tell how a child has ended
                    self.check(["last week"], model="submitted", table="old", final="old", **{ASIDE + "final": "new"})
                else:
                    self.check(["last week", "today"], model="submitted", final="new", table="Nld")

    def test_a_parent_that_kills_its_child_after_the_interrupt(self) -> None:
        reached, _ = self.hold("child")
        command = self.program("", """
            ours, theirs = os.pipe()
            if child := os.fork():
                try:
                    time.sleep(100)
                finally:
                    os.read(ours, 1)
                    os.kill(child, signal.SIGKILL)
                    os.wait()
            table = open("table", "r+b", 0)
            table.write(b"N")
            try:
                meet("child")
            finally:
                model = open("model", "w", 1)
                model.write("half\\n")
                os.write(theirs, b".")
                time.sleep(100)
        """)
        self.cancel(command, reached)
        self.assertEqual(self.texts("table", "model", ASIDE + "model"), ["old", "submitted", "half\n"])

    def test_two_processes_that_update_one_file(self) -> None:
        reached, _ = self.hold("second")
        self.write_story("", """
            with open("table", "r+b", 0) as table:
                table.write(b"N")
                if sys.argv[1] == "first":
                    signal.signal(signal.SIGINT, lambda *_: os.kill(os.getpid(), signal.SIGKILL))
                    print(flush=True)
                    time.sleep(100)
                meet("second")
        """)
        self.cancel(self.submit("python story.py first | (read; python story.py second)"), reached)
        self.assertEqual(self.texts("table", ASIDE + "table"), ["old", "Nld"])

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
        self.assertEqual(self.cancel(command, reached), "cleaned up\n")
        if IS_BLIND:  # the node cannot tell an update from a rewrite
            self.check(["last week"], model="submitted", final="new", table="old")
        else:
            self.check(["last week", "today"], model="submitted", final="new", table="Nld")

    def test_a_kill(self) -> None:
        command = self.program(WORK, """
            write("model", "saved")
            flushed = open("flushed", "w", buffering=1)
            flushed.write("all\\n")
            %s
            with halfway():
                time.sleep(1)  # without a trap, the node knows only what it has seen at a look
                write("logs/next", "new")  # a file that the last look has found open would count as unfinished
                os.replace("logs/next", "final")
                os.kill(os.getpid(), signal.SIGTERM)
        """ % SAVE)
        self.end(command, 143)
        final = {"final": "old", ASIDE + "final": "new"} if IS_BLIND else {"final": "new"}
        self.check(["last week"], model="saved", table="old", flushed="all\n", **final)
        self.assertNotIn("flushed", self.errors)

    @unittest.skipIf(IS_BLIND, "only the trap sees how a child ends")
    def test_a_crash_that_a_pipeline_hides(self) -> None:
        self.write({"train.py": "import ctypes; f = open('model', 'w', 1); f.write('half\\n'); ctypes.string_at(0)"})
        self.end(self.submit("python train.py | tee final; echo new > table"))
        self.assertEqual(self.texts("model", ASIDE + "model", "final", "table"), ["submitted", "half\n", "", "new\n"])

    def test_a_pool_that_ends_its_workers(self) -> None:
        self.end(self.program("import multiprocessing", """
            with multiprocessing.Pool(2) as pool:
                pool.starmap(write, [("model", "new"), ("final", "new")])
                pool.map_async(time.sleep, [100, 100])
        """))
        self.assertEqual(self.texts("model", "final"), ["new", "new"], self.errors)

    def restarted(self, first: str, stop: Callable[[], None], then: str = "", save: str = SAVE) -> List[str]:
        """Returns what a restart finds. Before it, first has noted the progress in final, and has a file open."""
        reached, _ = self.hold("halfway")
        command = self.program(WORK, """
            if meet("start") == 1:
                write("model", "saved")
                %s
                %s
                meet("halfway")
            print(*map(read, ["model", "table", "final"]))
            %s
        """ % (save, first, then))
        reached()
        stop()
        return self.end(command).split()

    def kill(self) -> None:
        ask("kill 0")
        ask("start")

    def drain(self) -> None:
        self.end(self.begin("node", "drain", "n1", "--timeout", "1s", "--force"))
        self.end(self.begin("node", "resume", "n1"))

    def test_a_restart_does_not_find_progress_without_its_data(self) -> None:
        def await_notice() -> None:
            command = self.begin("runs", "attach", self.name)
            timeout = threading.Timer(PATIENCE, command.kill)
            timeout.start()
            self.addCleanup(timeout.cancel)
            self.assertTrue(any('middle of writing a file: "table"' in line for line in command.stderr))
            command.kill()
            self.kill()

        first = 'f = open("table", "r+b"); m = mmap.mmap(f.fileno(), 0); m[:] = b"new"; write("final", "done")'
        self.witness.actions["saved"] = lambda: self.await_save("model")  # a program that asks for saves gets no notice
        self.assertEqual(self.restarted(first, await_notice, save='meet("saved")'), ["saved", "old", "old"])

    def test_nor_does_it_find_a_half_written_checkpoint_after_a_drain(self) -> None:
        first = 'write("final", "done"); write("model", "whole"); f = open("model", "w"); f.write("half"); f.flush()'
        self.assertEqual(self.restarted(first, self.drain), ["saved", "old", "old"])

    def test_nor_the_progress_of_a_child_without_the_rows_of_its_parent(self) -> None:
        first = 'f = open("table", "w"); f.write("rows"); f.flush(); os.system("echo done > final")'
        self.assertEqual(self.restarted(first, self.drain), ["saved", "old", "old"])

    def logged(self, then: str) -> List[str]:
        first = 'f = open("table", "w"); f.write("rows"); f.flush(); write("final", "half"); write("final", "done")'
        return self.restarted(first, lambda: (self.await_save(ASIDE + "table"), self.kill()), then)

    @unittest.skipIf(IS_BLIND, "only the trap can tell a log from a checkpoint")
    def test_a_restart_continues_a_log(self) -> None:
        self.assertEqual(self.logged('append("table", " and more")'), ["saved", "rows", "done"])
        self.assertEqual(self.texts("table"), ["rows and more"])
        self.assertFalse((self.folder / ASIDE).exists())

    @unittest.skipIf(IS_BLIND, "only the trap can tell a log from a checkpoint")
    def test_a_log_that_it_leaves_stays_unfinished(self) -> None:
        self.logged("")
        self.assertEqual(self.texts("table", ASIDE + "table"), ["old", "rows"])
        self.end(self.submit("true"))
        self.assertIn("has files that a program did not finish", self.errors)

    @unittest.skipIf(IS_BLIND, "only the trap sees how a child ends")
    def test_a_new_file_that_is_opened_after_the_interrupt(self) -> None:
        reached, _ = self.hold("program")
        command = self.program("", """
            try:
                meet("program")
            finally:
                file = open("new", "w", 1)
                file.write("half\\n")
                time.sleep(100)
        """)
        self.cancel(command, reached)
        self.assertEqual((self.texts(ASIDE + "new"), (self.folder / "new").exists()), (["half\n"], False))

    def test_a_command_whose_child_is_killed(self) -> None:
        self.end(self.begin("exec", "--folder", ".", "--once", "sh -c 'echo half > model; kill -9 $$' || exit"), 137)
        self.assertEqual((self.folder / "model").read_text(), "submitted")
        self.assertIn("its changes to the folder are dropped", self.errors)


if __name__ == "__main__":
    unittest.main()
