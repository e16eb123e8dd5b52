"""How changes enter a folder, without a cluster. node/test/folders has the stories of real calls and programs."""

import contextlib
import hashlib
import io
import itertools
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import types
import unittest
from unittest import mock

from pytasks._base import notices
from pytasks._folder.format import BLOCK, FILE, FOLDER, LINK, NOTHING, Entry
from pytasks._folder.index import Index
from pytasks._folder.journal import Journal
from pytasks._folder.merging import apply, history, plan, writers
from pytasks._folder.merging.calls import CallMerge
from pytasks._folder.merging.merge import Target
from pytasks._folder.merging.programs import ProgramMerge
from pytasks._folder.merging.undo import Undo, last_log
from pytasks._folder.scan import Scanner
from pytasks._folder.staging import APPEND, DELETE, WRITE, Change, Staging

# A state of a folder has the text of each file. "/" is a folder, and "->x" a link.
BEFORE = {
    "kept": "same", "edited": "old", "gone": "old", "log": "1\n", "dir": "/", "dir/in": "x", "link": "->kept",
    "kind": "f",
}
AFTER = {
    "kept": "same", "edited": "new", "new": "new", "log": "1\n2\n", "dir": "file", "link": "->new", "kind": "/",
    "kind/in": "y",
}


def entry_of(path, text):
    if text == "/" or text.startswith("->"):
        return Entry(path, FOLDER, 0o755) if text == "/" else Entry(path, LINK, 0o777, content=text[2:].encode())
    blocks = BLOCK.pack(hashlib.sha256(text.encode()).digest(), len(text)) if text else b""
    return Entry(path, FILE, 0o644, time.time_ns(), len(text), content=blocks)


class Case(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.top = pathlib.Path(tempfile.mkdtemp()).resolve()
        self.addCleanup(shutil.rmtree, self.top)
        self.root, self.errors, self.numbers = self.top / "project", io.StringIO(), itertools.count()
        self.root.mkdir()
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(mock.patch.dict(os.environ, XDG_CACHE_HOME=str(self.top), XDG_STATE_HOME=str(self.top)))
        stack.enter_context(mock.patch("os.getcwd", lambda: str(self.root)))
        stack.enter_context(mock.patch.object(notices, "_told", set()))
        stack.enter_context(contextlib.redirect_stderr(self.errors))

    def start(self):
        """Returns what a new process has."""
        scanner = Scanner(str(self.root), Index(str(self.root)))
        self.addCleanup(scanner.watch.close)
        scanner.scan()
        return Target(scanner)

    def write(self, state):
        for path, text in state.items():
            if text == "/" or text.startswith("->"):
                (self.root / path).mkdir() if text == "/" else (self.root / path).symlink_to(text[2:])
            else:
                (self.root / path).write_text(text)

    def state(self):
        return {
            str(path.relative_to(self.root)):
            "->" + os.readlink(path) if path.is_symlink() else "/" if path.is_dir() else path.read_text()
            for path in self.root.rglob("*") if not path.name.startswith(".pytasks-")
        }

    def changes(self, saw, left, is_program=False):
        """A file whose name has log in it is appended to."""
        for path in sorted({*saw, *left}):
            base = entry_of(path, saw[path]).identity() if path in saw else NOTHING
            if path not in left:
                yield Change(DELETE, base, Entry(path, b"-", 0))
            elif left[path] != saw.get(path):
                is_append = "log" in path and not is_program and left[path].startswith(saw.get(path, ""))
                text = left[path][len(saw.get(path, "")):] if is_append else left[path]
                entry, staged = entry_of(path, text), self.top / ("staged-%d" % next(self.numbers))
                staged.write_text(text)
                os.utime(staged, ns=(entry.mtime, entry.mtime))
                yield Change(APPEND if is_append else WRITE, base, entry, str(staged) * (entry.kind == FILE))

    def call(self, saw, left, target=None, journal=None, name="call"):
        merge = CallMerge(target or self.start(), journal, name, {"id": name, "run": "study"})
        merge.bring(list(self.changes(saw, left)))

    def attach(self, saw, left, run="study", is_named=False, is_foreign=False, is_again=False):
        task = {"run": run, "changes": [types.SimpleNamespace(sha256=run)]}
        merge = ProgramMerge(self.start(), task, is_named, is_foreign, is_again)
        merge.grown = {path: len(saw.get(path, "")) for path in left if "log" in path}
        merge.bring(list(self.changes(saw, left, is_program=True)))

    def undo(self, run="study"):
        target = self.start()
        with Staging(None, {}, target.scanner.index, str(self.top)) as staging:
            Undo(target, run, last_log(run)[0], staging).bring([])

    def aside(self, state, name="study"):
        return {name: "/", **{name + "/" + path: text for path, text in state.items() if path != "kept"}}


class Plan(unittest.TestCase):
    def test_only_what_was_seen_is_replaced(self):
        states = [None, "a", "b", "c", "/", "->a"]
        for saw, left, now in itertools.product(states, repeat=3):
            base, found = (entry_of("p", text).identity() if text else NOTHING for text in (saw, now))
            change = Change(WRITE, base, entry_of("p", left)) if left else Change(DELETE, base, Entry("p", b"-", 0))
            verdict = plan.plan([change], {"p": plan.Found(found)})["p"]
            is_free = now == saw and (saw or left) or now is None and left
            want = plan.APPLY if is_free else plan.SAME if now == left else plan.CHANGED
            self.assertEqual(verdict, want, (saw, left, now))


class Steps(Case):
    def test_undo_and_its_undo(self):
        for bring in self.call, self.attach:
            self.setUp()
            self.write(BEFORE)
            bring(BEFORE, AFTER)
            self.assertEqual(self.state(), AFTER)
            self.undo()
            self.assertEqual(self.state(), BEFORE)
            self.assertRaisesRegex(ValueError, "nothing to undo", self.undo)
            self.undo("study.undo")
            self.assertEqual(self.state(), AFTER)
        self.assertIn(": 3 new, 2 replaced, 3 deleted, 1 appended to. ", self.errors.getvalue())

    def test_a_kill_at_each_step(self):
        """Even the process that takes the steps back is killed."""
        def is_killed(action, at):
            if not (child := os.fork()):
                def hook(event, _, events=itertools.count()):
                    if (event.startswith("os.") or event == "open") and next(events) == at:
                        os._exit(9)

                sys.addaudithook(hook)
                try:
                    action()
                finally:
                    os._exit(int(sys.exc_info()[0] is not None))
            status = os.waitpid(child, 0)[1] >> 8
            self.assertIn(status, (0, 9))
            return status == 9

        for at in itertools.count():
            self.setUp()
            self.write(BEFORE)
            has_ended = not is_killed(lambda: self.attach(BEFORE, AFTER), at)
            is_killed(lambda: self.start().recover(), at % 17 + 5)
            self.start().recover()
            self.assertIn(self.state(), (BEFORE, AFTER), at)
            self.attach(BEFORE, AFTER)
            self.assertEqual(self.state(), AFTER, at)
            if has_ended:
                return self.assertGreater(at, 30)

    def test_lines_that_follow_a_cancelled_append_stay(self):
        self.write({"log": "1\n"})
        with mock.patch.object(apply, "cancel"), mock.patch.object(history.History, "add", side_effect=KeyError):
            self.assertRaises(KeyError, self.call, {"log": "1\n"}, {"log": "1\n2\n"})
        self.write({"log": "1\n2\nmine\n"})
        self.start().recover()
        self.assertEqual(self.state(), {"log": "1\nmine\n"})

    def test_an_edit_between_the_plan_and_its_steps(self):
        self.write({"a": "old", "b": "old"})
        take, edits = apply.take, iter([{}, {"b": "mine"}])
        with mock.patch.object(apply, "take", lambda *args: self.write(next(edits, {})) or take(*args)):
            self.call({"a": "old", "b": "old"}, {"a": "new", "b": "new"})
        self.assertEqual(self.state(), {"a": "new", "b": "mine", "b.conflict-1": "new"})

    def test_an_error_leaves_an_open_file_as_it_was(self):
        self.write({"db": "old"})
        with open(self.root / "db") as file, mock.patch.object(history.History, "add", side_effect=OSError):
            self.assertRaises(OSError, self.call, {"db": "old"}, {"db": "new"})
            self.assertEqual((file.read(), os.fstat(file.fileno()).st_nlink), ("old", 1))

    def test_undo_keeps_later_work(self):
        self.write({"model": "monday", "log": "1\n"})
        self.attach({"log": "1\n"}, {"log": "1\n2\n", "plot": "run", "notes": "run"})
        self.attach({"model": "monday", "log": "1\n"}, {"model": "tuesday", "log": "1\n3\n"}, "other")
        self.write({"notes": "mine", "model": "mine"})
        self.undo()
        want = {"model": "mine", "log": "1\n3\n", "notes": "mine"}
        self.assertEqual(self.state(), want)
        self.undo("other")
        self.assertEqual(self.state(), {**want, **self.aside({"model": "monday"}, "other.before")})

    def test_undo_in_another_folder(self):
        self.call({}, {"new": "text"})
        self.root = shutil.copytree(self.root, self.top / "copy")
        self.assertRaisesRegex(ValueError, "has changed .*project; go there", self.undo)

    def test_undo_of_a_mode(self):
        self.write({"key": "text"})
        os.chmod(self.root / "key", 0o600)
        change, = self.changes({}, {"key": "text"})
        CallMerge(self.start(), None, "", {"run": "study"}).bring([change._replace(base=change.entry.identity())])
        self.undo()
        self.assertEqual((self.state(), os.stat(self.root / "key").st_mode & 0o777), ({"key": "text"}, 0o600))

    def test_each_undo_takes_back_one_start(self):
        self.write({"f": "0"})
        for number in range(2):
            self.call({"f": str(number)}, {"f": str(number + 1)})
        for want in "10":
            self.undo()
            self.assertEqual(self.state(), {"f": want})


class Room(Case):
    def setUp(self):
        super().setUp()
        patch = mock.patch.object(history, "SHARE", 3.5 * history.COST / shutil.disk_usage(self.top).total)
        patch.start()
        self.addCleanup(patch.stop)

    def kept(self):
        return sorted(path.read_text() for path in self.top.glob("pytasks/undo/*/kept/*"))

    def test_what_was_there_before_goes_last(self):
        self.write({"a": "a", "b": "0"})
        self.call({"a": "a"}, {})
        target = self.start()
        for number in range(5):
            self.call({"b": str(number)}, {"b": str(number + 1)}, target)
        self.assertEqual(self.kept(), ["0", "4", "a"])

    def test_a_file_that_cannot_be_kept_is_not_replaced(self):
        before = {name: "old" for name in "abcd"}
        self.write(before)
        self.attach(before, dict.fromkeys(before, "new"))
        self.assertEqual(self.state(), {**before, **self.aside(dict.fromkeys(before, "new"))})
        self.call(before, {})
        self.assertEqual((self.kept(), self.state()["d"]), (["old"] * 3, "old"))
        self.assertIn("too large to keep", self.errors.getvalue())

    def test_thirty_days(self):
        self.write({"a": "a"})
        self.call({"a": "a"}, {})
        for days, want in (29, ["a"]), (31, []):
            with mock.patch("time.time", return_value=time.time() + days * history.DAY):
                self.call({}, {"day-%d" % days: ""})
            self.assertEqual(self.kept(), want)


class Programs(Case):
    def test_a_conflict_changes_nothing(self):
        self.write({**BEFORE, "edited": "mine", "study": "a file with that name"})
        want = {**self.state(), **self.aside(AFTER, "study-2")}
        for _ in range(2):
            self.attach(BEFORE, AFTER)
            self.assertEqual(self.state(), want)
        self.assertRegex(self.errors.getvalue(), "because edited has changed.*move yours away.* attach study --folder ")
        os.remove(self.root / "edited")
        self.attach(BEFORE, AFTER, is_named=True)
        self.assertEqual({path: text for path, text in self.state().items() if "study" not in path}, AFTER)

    def test_only_once(self):
        self.write(BEFORE)
        self.attach(BEFORE, AFTER)
        self.write({"gone": "old", "log": "1\n"})
        want = self.state()
        self.attach(BEFORE, AFTER)
        self.assertEqual(self.state(), want)
        shutil.rmtree(self.top / "pytasks")  # as in a copy on another machine
        self.attach(BEFORE, AFTER, is_again=True)
        self.assertEqual(self.state(), {**want, **self.aside(AFTER)})

    def test_parts_of_two_writers(self):
        saw = {"out": "/", "out/part-0": "0"}
        self.write(saw)
        for run in "12":
            self.attach(saw, {"out": "/", "out/part-" + run: run}, run)
        second = self.aside({"out": "/", "out/part-2": "2"}, "2")
        self.assertEqual(self.state(), {"out": "/", "out/part-1": "1", **second})

    def test_new_parts_beside_the_old_version_of_an_unfinished_one(self):
        saw = {"out": "/", "out/settings": "old", "out/model": "old"}
        unfinished = {"pytasks-unfinished": "/", "pytasks-unfinished/out": "/", "pytasks-unfinished/out/model": "half"}
        self.write(saw)
        self.attach(saw, {**saw, "out/settings": "new", **unfinished})
        self.assertEqual(self.state(), {**saw, **self.aside({"out": "/", "out/settings": "new", **unfinished})})
        self.assertIn("may belong to out/model", self.errors.getvalue())
        os.remove(self.root / "out/model")
        self.attach(saw, {**saw, "out/settings": "new", **unfinished}, is_named=True)
        self.assertEqual(self.state()["out/settings"], "new")

    def test_an_environment_does_not_hold_results_back(self):
        self.write({".venv": "/", ".venv/a": "mine"})
        self.attach({}, {".venv": "/", ".venv/b": "node", "result": "1"})
        self.assertEqual(self.state(), {
            ".venv": "/", ".venv/a": "mine", "result": "1", **self.aside({"b": "node"}, ".venv.conflict-1"),
        })

    def test_a_file_that_another_process_writes(self):
        for name, left in ("file", "new"), ("log", "old and new"):
            self.write({name: "old"})
            with open(self.root / name, "r+") as file:
                writer = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)
            with writer:
                self.attach({name: "old"}, {name: left}, "run-" + name)
                self.call({name: "old"}, {})
                if shutil.which("lsof"):
                    info = os.stat(self.root / name)
                    self.assertIn((info.st_dev, info.st_ino), writers.of_lsof())
            self.assertEqual(self.state()[name], "old")
            self.attach({name: "old"}, {name: left}, "run-" + name, is_named=True)
            self.assertEqual(self.state()[name], left)


class Databases(Case):
    def test_a_journal_stays_with_its_database(self):
        self.write({"db": "mine"})
        self.call({"db": "old"}, {"db": "new", "db-wal": "rows"})
        self.assertEqual(self.state(), {"db": "mine", "db.conflict-1": "new", "db.conflict-1-wal": "rows"})
        self.attach({}, {"db-wal": "rows"})
        self.assertNotIn("db-wal", self.state())

    def test_a_database_is_kept_when_its_journal_arrives(self):
        self.write({"db": "old"})
        db, journal = self.changes({}, {"db": "old", "db-wal": "deletes all rows"})
        CallMerge(self.start(), None, "", {"run": "study"}).bring([db._replace(base=db.entry.identity()), journal])
        os.remove(self.root / "db-wal")
        self.write({"db": "no rows"})
        self.undo()
        self.assertEqual(self.state()["study.before/db"], "old")

    def test_a_database_with_rows_in_its_journal(self):
        saw = {"db": "SQLite format 3\0", "notes": "text"}
        self.write({**saw, "db-wal": "rows", "notes-journal": "text"})
        self.call(saw, dict.fromkeys(saw, "new"))
        self.assertEqual((self.state()["db"], self.state()["notes"]), (saw["db"], "new"))


class Starts(Case):
    def repeat(self, start, *calls):
        target = self.start()
        journal = Journal(target.scanner.index, "study", start)
        self.addCleanup(os.close, journal.fd)
        for name, saw, left in calls:
            self.call(saw, left, target, journal, name)
        return self.state()

    def test_a_reused_call_leaves_newer_files(self):
        first, second = ("first", {}, {"model": "10", "plot": "10"}), ("second", {"model": "10"}, {"model": "500"})
        self.repeat(1, first, second)
        os.remove(self.root / "plot")
        self.assertEqual(self.repeat(2, first), {"model": "500", "plot": "10"})
        self.assertIn("model keeps what later calls have written", self.errors.getvalue())

    def test_nor_does_it_put_a_deleted_part_beside_them(self):
        old, new = ({"out": "/", "out/settings": word, "out/part-" + word: word} for word in ("a", "b"))
        self.repeat(1, ("first", {}, old), ("second", old, new))
        self.assertEqual(self.repeat(2, ("first", {}, old)), new)
        self.assertEqual(self.repeat(3, ("first", {}, old), ("second", old, new)), new)

    def test_lines_that_a_later_call_has_sorted(self):
        calls = [("b", {}, {"log": "b\n"}), ("a", {}, {"log": "a\n"}), ("sort", {"log": "b\na\n"}, {"log": "a\nb\n"})]
        self.repeat(1, *calls[:2])
        for start in 2, 3, 4:
            self.assertEqual(self.repeat(start, *calls), {"log": "a\nb\n"})

    def test_a_folder_that_has_moved(self):
        self.repeat(1, ("a", {}, {"log": "a"}))
        self.root = self.root.rename(self.top / "moved")
        self.assertEqual(self.repeat(2, ("a", {}, {"log": "a"})), {"log": "a"})

    def test_lines_come_again_after_the_user_has_deleted_them(self):
        calls = [(name, {}, {"log": name}) for name in "abc"]
        self.repeat(1, *calls)
        os.remove(self.root / "log")
        self.repeat(2, calls[0])
        self.assertEqual(self.repeat(3, *calls), {"log": "abc"})


if __name__ == "__main__":
    unittest.main()
