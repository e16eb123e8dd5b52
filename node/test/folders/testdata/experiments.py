"""The tests of watching, listing and chaining submitted programs."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
import time
import unittest

import submitted
from submitted import SAVE, Submitting
from support import PATIENCE, PRELUDE, ask


def setUpModule():
    submitted.setUpModule()


class Experiments(Submitting):
    def cli(self, *args, status=0):
        return self.end(self.begin(*args), status)

    def run_of(self, suffix):
        return self.name + "-" + suffix

    def detach(self, suffix, code, *flags, status=0):
        """Submits Python code to a run of this test."""
        witness = "WITNESS=%d" % self.witness.server_address[1]
        self.addCleanup(lambda: self.begin("runs", "cancel", "-y", self.run_of(suffix)).communicate())
        self.cli("submit", "-d", "--run", self.run_of(suffix), "--cpu", "0.1", "--env", witness, *flags,
                 "python", "-c", PRELUDE + code, status=status)

    def after(self, suffix):
        return "--after=" + self.run_of(suffix)

    def until(self, is_true):
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end:
            with contextlib.suppress(FileNotFoundError):
                if is_true():
                    return
            time.sleep(0.1)
        self.fail("it has not happened: %s" % sorted(map(str, self.folder.rglob("*"))))


class Live(Experiments):
    def watch(self, suffix="a"):
        self.copy = self.folder / "live" / self.run_of(suffix)
        return self.begin("runs", "attach", "--live", "live", self.run_of(suffix))

    def test_the_copy_follows_the_saves(self):
        first, second = self.hold("first")[1], self.hold("second")[1]
        self.detach("a", """
import random
os.makedirs("old/deep"); write("old/deep/gone", "x"); write("edited", "1"); write("kept", "1"); write("empty", "")
append("log", "one\\n"); write("score", "9")
Path("large").write_bytes(random.Random(1).randbytes(70 << 20))
SAVE; meet("first")
import shutil; shutil.rmtree("old"); os.remove("kept")
append("log", "two\\n"); write("edited", "2"); write("score", "10"); write("old", "a file now")
with open("large", "r+b") as file:
    file.seek(63 << 20); file.write(b"new" * 1000000)
SAVE; meet("second")
append("log", "three\\n")
""".replace("SAVE", SAVE))
        attach = self.watch()
        self.until(lambda: (self.copy / "large").exists() and len(list(self.copy.glob("[!.]*"))) == 7)
        self.end(self.watch(), 255)
        self.assertIn("another attach", self.errors)
        for name in "edited", "kept", "notes":
            (self.copy / name).write_text("mine")
        with open(self.copy / "log") as log:  # as TensorBoard does
            self.assertEqual(log.read(), "one\n")
            first()
            self.until(lambda: (self.copy / "log").stat().st_size > 4 and (self.copy / "old").is_file())
            self.assertEqual(log.read(), "two\n")
            second()
            self.end(attach)
            self.assertEqual(log.read(), "three\n")
        self.assertEqual((self.copy / "large").read_bytes(), (self.folder / "large").read_bytes())
        self.assertEqual({path.name: path.read_text() for path in self.copy.glob("[!.]*") if path.name != "large"}, {
            "log": "one\ntwo\nthree\n", "score": "10", "empty": "", "old": "a file now",
            "edited": "2", "edited.conflict-1": "mine", "kept": "mine", "notes": "mine",
        })

    def test_a_file_that_stays_open(self):
        self.hold("end")
        self.detach("a", "log = open('events', 'w'); log.write('loss'); log.flush(); meet('end')")
        attach = self.watch()
        self.until(lambda: (self.copy / "pytasks-unfinished/events").read_text() == "loss")
        shutil.move(self.copy.parent, self.top / "trash")
        self.until(lambda: (self.copy / "pytasks-unfinished/events").read_text() == "loss")
        attach.send_signal(signal.SIGINT)
        self.end(attach, 130)

    def test_each_start_keeps_its_copy_which_stays_here(self):
        for text in "first", "second":
            self.detach("a", "write('out', %r); print(list(Path().glob('live/*/out')))" % text)
            self.assertEqual(self.end(self.watch()), "[]\n")
        self.assertEqual((self.copy / "out").read_text(), "second")
        self.assertEqual((self.copy.with_name(self.copy.name + ".start-1") / "out").read_text(), "first")
        self.write({"mine/%s/out" % self.run_of("a"): "mine"})
        self.cli("runs", "attach", "--live", "mine", self.run_of("a"), status=255)
        self.assertIn("has other files", self.errors)


class Chains(Experiments):
    def test_later_programs_get_the_files(self):
        self.write({"raw": "1", "gone": "", "log": "user\n", ".pytasksignore": "data/\n"})
        release = self.hold("prep")[1]
        self.detach("prep", "meet('prep'); os.mkdir('data'); write('data/x', read('raw') + '2'); write('raw', 'clean');"
                    " os.remove('gone'); append('log', 'prep\\n'); append('rows', 'head\\n')")
        for name in "ab":
            self.detach("fit-" + name, "assert not os.path.exists('gone'); append('rows', '%s\\n');"
                        " write('model-%s', read('data/x') + read('raw'))" % (name, name), self.after("prep"))
        self.detach("sum", "print(read('model-a'), read('model-b'), read('rows').split()); append('log', 'sum\\n')",
                    self.after("fit-*"))
        listed = self.cli("runs", "--status", "WAITING")
        self.assertRegex(listed, r"fit-a +\S+ +WAITING .* python -c .* # waits for run %s\n" % self.run_of("prep"))
        release()
        self.assertEqual(self.cli("runs", "attach", self.run_of("sum")), "12clean 12clean ['head', 'a', 'b']\n")
        want = {
            "raw": "clean", "log": "user\nprep\nsum\n", ".pytasksignore": "data/\n", "data/x": "12",
            "model-a": "12clean", "model-b": "12clean", "rows": "head\na\nb\n",
        }
        self.assertEqual(self.files(), want)
        self.cli("runs", "attach", self.run_of("*"))
        self.assertEqual(self.files(), want)

    def test_a_fetched_chain_and_an_edit(self):
        self.detach("a", "write('x', 'a')")
        self.detach("b", "write('x', read('x') + 'b')", self.after("a"))
        self.cli("runs", "attach", self.run_of("b"))
        self.detach("c", "print(read('x'))", self.after("b"))
        self.assertEqual(self.cli("runs", "attach", self.run_of("c")), "ab\n")
        self.write({"x": "edited"})
        self.detach("d", "print(read('x'))", self.after("b"))
        self.assertEqual(self.cli("runs", "attach", self.run_of("d"), status=255), "")
        self.assertRegex(self.errors, '"x".* without --after')

    def test_journals_of_optuna_are_not_joined(self):
        first, holds = '{"op_code": 0}\n', [self.hold(name) for name in "ab"]
        self.write({"study": first})
        for name in "ab":
            self.detach(name, "meet(%r); append('study', %r)" % (name, name))
        self.detach("c", "", self.after("[ab]"))
        for _, release in holds:
            release()
        self.cli("runs", "attach", self.run_of("c"), status=255)
        self.assertIn("two of them have added trials", self.errors)
        for name in "ab":
            self.cli("runs", "attach", self.run_of(name))
        self.assertEqual(self.files(), {"study": first + "a", self.run_of("b") + "/study": first + "b"})

    def test_a_pool_of_the_later_program(self):
        self.write({"pool.py": PRELUDE + "if __name__ == '__main__': print(pytasks.Pool().map(read, ['x']))"})
        self.detach("a", "write('x', 'a')")
        self.assertEqual(self.cli("submit", self.after("a"), "python", "pool.py"), "['a']\n")
        self.assertEqual(self.files(), {"x": "a"})

    def test_a_pipeline_that_hides_a_failure(self):
        for line, why in ("false | cat", "pipefail"), ("set -o pipefail; false | cat", "has not succeeded"):
            self.cli("submit", "--run", self.run_of("a"), line, status=int(line.startswith("set")))
            self.detach("b", "", self.after("a"), status=255)
            self.assertIn(why, self.errors)
        for line in "set -o pipefail; echo x | tee x", "false || echo 'a|b'":
            self.cli("submit", "--run", self.run_of("a"), line)
            self.assertEqual(self.cli("submit", self.after("a"), "cat x"), "x\n")

    def test_a_failure_and_a_wrong_name(self):
        release = self.hold("a")[1]
        self.detach("a", "print('of a'); write('half', ''); meet('a'); sys.exit(3)")
        self.detach("b", "print('of b')", self.after("a"))
        release()
        self.assertEqual(self.cli("runs", "attach", self.run_of("b"), status=255), "")
        self.assertIn("has not started, because %s has not succeeded" % self.run_of("a"), self.errors)
        self.assertEqual(self.files(), {})
        for name, why in ("a", "has not succeeded"), ("typo", "has no run"), ("typo*", "matches no run"):
            self.detach("c", "", self.after(name), status=255)
            self.assertIn(why, self.errors)
        self.cli("exec", self.after("a"), "true", status=255)
        self.assertIn("only `pytasks submit`", self.errors)
        program = json.loads(self.cli("runs", "show", self.run_of("a"), "--json"))["program"]
        self.assertEqual(self.cli("submit", "--after", program, "echo anyway"), "anyway\n")
        self.assertIn("gets none of its files", self.errors)


class ChainRestarts(Experiments):
    def test_a_restart_has_both(self):
        reached, _ = self.hold("b")
        self.detach("a", "write('x', 'a'); write('y', 'a')")
        self.detach("b", "append('x', 'b'); %s; meet('b'); print(read('x'), read('y'))" % SAVE,
                    self.after("a"), "--lost-after", "15s")
        reached()
        ask("kill 0")
        ask("start")
        self.assertEqual(self.cli("runs", "attach", self.run_of("b")), "abb a\n")
        self.assertEqual(self.files(), {"x": "abb", "y": "a"})


class Lists(Experiments):
    def test_several_runs(self):
        holds = [self.hold(name) for name in "abc"]
        for name in "abc":
            self.detach(name, "N = %r; print('50\\r', 'half', end=''); meet(N); print(' done'); write(N, N)" % name)
        for reached, _ in holds:
            reached()
        for _ in range(3):
            self.detach("a", "", status=255)
            self.assertRegex(self.errors, r"\Apytasks: .* has not ended.*\n\Z")
        self.assertEqual(self.cli("runs", "cancel", "-y", self.run_of("[a]"), self.run_of("b")).count("cancelled"), 2)
        holds[2][1]()
        out = self.cli("runs", "attach", self.run_of("*"), status=255)
        lines = sorted(out.replace(self.name, "").splitlines())
        self.assertEqual(lines, ["-a |  half", "-b |  half", "-c |  half done"])
        self.assertEqual(self.files(), {"c": "c"})
        self.cli("runs", "cancel", "-y", self.run_of("*"), status=1)
        self.assertIn("matches no run", self.errors)

    def test_commits_and_notices(self):
        def git(*args):
            command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *args]
            return subprocess.check_output(command, cwd=self.folder, text=True).strip()

        def commit_of(name):
            return re.search("commit +(.*)", self.cli("runs", "show", self.run_of(name)))[1]

        self.write({"pool.py": "import pytasks\npytasks.Pool(run=%r).map(abs, [1])" % self.run_of("pool")})
        git("init", "-q"), git("add", "."), git("commit", "-qm", "first")
        head = git("rev-parse", "HEAD")
        self.detach("a", "")
        self.assertRegex(self.errors, "(?s)(?=.*not sending .git:)(?=.*pytasks: using )")
        self.output("pool.py")
        for has_told in False, True:
            self.cli("exec", "--run", self.run_of("exec"), "true")
            self.assertEqual("add --folder ." in self.errors, not has_told)
        self.assertEqual([commit_of(name) for name in ("a", "pool", "exec")], [head] * 3)
        self.detach("b", "")
        self.assertNotRegex(self.errors, "not sending|pytasks: using ")
        self.write({".env": ""})
        self.detach("c", "")
        self.assertIn("not sending .env:", self.errors)
        self.output("pool.py")
        self.assertEqual([commit_of(name) for name in ("c", "pool")], [head + ", with uncommitted changes"] * 2)


if __name__ == "__main__":
    unittest.main()
