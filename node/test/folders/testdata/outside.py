"""What calls and commands write outside of their folder is named once, whoever writes it."""

import os
import re
import unittest

from submitted import Submitting, setUpModule  # noqa: F401

FUNCTIONS = """
import ctypes, tempfile

def create(path):
    libc = ctypes.CDLL(None)
    libc.close(libc.creat(os.path.expanduser(path).encode(), 0o644))

def beside(n): create("../results/%d.png" % n)
def missing_in_home(n): create("~/plots/%d.png" % n)
def in_home(n): create("~/%d.bin" % n)
def in_child(n): subprocess.run("echo a >a%d; mv a%d ../moved 2>/dev/null" % (n, n), shell=True)
def in_folder_of_import(n): write(Path.home() / "made/a.txt", "a")
def with_error(n): Path("../results/a.txt").write_text("a")

def harmless(n):
    for path in "inside /dev/null /dev/stderr /tmp/a /var/cache/a ~/.cache/a ~/.arc ../.lock ~/gone".split():
        create(path)
    os.remove(os.path.expanduser("~/gone"))
    os.makedirs(os.path.expanduser("~/.config/a"), exist_ok=True), os.makedirs("/usr", exist_ok=True)
    create("~/.config/a/b"), create("~/.config/missing/b"), tempfile.mkstemp(), write(SCRATCH + "/a", "a")

@pytasks.task
def as_task(): create("../results/task.png")

@pytasks.task
def without_folder(): create("~/alone.bin")

if __name__ != "__main__":
    SCRATCH = tempfile.mkdtemp()
    os.makedirs(Path.home() / "made", exist_ok=True), write(Path.home() / "of_import", "a")
"""
IS_BLIND = "blind" in os.environ["MACHINE"]


class Calls(Submitting):
    def test_calls_that_share_a_process(self):
        lines = self.story("""
            @pytasks.task(concurrency=16)
            def in_home(n):
                sys.setswitchinterval(1e-6)
                write(Path.home() / str(n), "a")
                return n
        """, """
            print(sum(future.result() for future in [in_home.submit(n) for n in range(400)]))
        """)
        self.assertEqual(lines, [str(sum(range(400)))])
        self.assertIn("in_home wrote, or tried to write", self.errors)

    def test_each_function_is_named_once(self):
        (self.top / "results").mkdir()
        self.story(FUNCTIONS, """
            for function in harmless, beside, missing_in_home, in_home, in_child, in_folder_of_import, with_error:
                for n in range(2):
                    assert bool(pool.submit(function, n).exception()) == (function is with_error)
            as_task.options(folder=".").remote(), without_folder.remote()
        """)
        want = {"in_home": "~/0.bin", "in_folder_of_import": "~/made/a.txt", "without_folder": "~/alone.bin"}
        if not IS_BLIND:
            want.update(beside="%s/results/0.png" % self.top, missing_in_home="~/plots/0.png")
            want.update(in_child="%s/moved" % self.top, as_task="%s/results/task.png" % self.top)
        got = re.findall(r"(\w+) wrote, or tried to write, .* come back: (.*)\. Write", self.errors)
        self.assertEqual(sorted(got), sorted(want.items()), self.errors)
        self.assertRegex(self.errors, "with_error (tried to write|was denied)")


class Commands(Submitting):
    def notes(self, *args):
        self.end(self.begin(*args))
        return re.findall(r"a command wrote, or tried to write, .* come back: (.*); write", self.errors)

    def test_a_program(self):
        script = "mkdir ~/out; touch ~/out/model ~/.rc $TMPDIR/a inside ../beside; echo >/dev/stderr"
        want = "~/out/model" if IS_BLIND else "%s/beside, ~/out/model" % self.top
        self.assertEqual(self.notes("submit", "--environment", "nodes", "sh", "-c", script), [want])

    def test_a_cancelled_program(self):
        reached, _ = self.hold("program")
        command = self.program("", "write(Path.home() / 'model', 'a'); meet('program')")
        reached()
        self.end(self.begin("runs", "cancel", self.name, "--yes"))
        self.end(command, 255)
        self.assertIn("come back: ~/model;", self.errors)

    def test_many_commands_give_one_warning(self):
        (note,) = self.notes("exec", "--folder", ".", "--environment", "nodes", "touch ~/{}", ":::", "a", "b")
        self.assertIn(note, ("~/a", "~/b"))

    def test_the_advice_works(self):
        notes = self.notes("exec", "--folder", ".", "--environment", "nodes", "--once", "touch a $TMPDIR/b")
        self.assertEqual(notes, [])
        self.assertEqual(self.files(), {"a": ""})


if __name__ == "__main__":
    unittest.main()
