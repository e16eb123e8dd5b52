"""The tests of `pytasks submit` and `pytasks runs attach`."""

import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest.mock

from support import DATA_DIRS, PATIENCE, PRELUDE, SEEDS, Case, ask

ENVIRONMENT = tempfile.TemporaryDirectory()
SAVE = 'subprocess.run(os.environ["PYTASKS_SAVE"], check=True)'


def setUpModule():
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", ENVIRONMENT.name], check=True)
    (next(pathlib.Path(ENVIRONMENT.name).glob("lib/*/site-packages")) / "installed.py").write_text("ANSWER = 42")


class Submitting(Case):
    def setUp(self):
        super().setUp()
        self.name = "run-" + os.urandom(4).hex()

    def begin(self, *args, **env):
        env = {**os.environ, **self.homes(), "VIRTUAL_ENV": ENVIRONMENT.name, "PYTHONPATH": "", **env}
        command = subprocess.Popen([os.environ["PROGRAM"], *args], cwd=self.folder, env=env, text=True,
                                   stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        self.addCleanup(command.__exit__, None, None, None)
        self.addCleanup(command.kill)
        return command

    def end(self, command, status=0):
        out, self.errors = command.communicate(timeout=PATIENCE)
        self.assertEqual(command.returncode, status, self.errors)
        return out

    def submit(self, *args):
        return self.begin("submit", "--run", self.name, "--env", "WITNESS=%d" % self.witness.server_address[1], *args)

    def write_story(self, functions: str, main: str) -> None:
        main = textwrap.indent(textwrap.dedent(main), "    ")
        self.write({"story.py": PRELUDE + textwrap.dedent(functions) + "\nif __name__ == '__main__':\n" + main})

    def program(self, functions, main, *flags):
        self.write_story(functions, main)
        return self.submit(*flags, "python", "story.py")

    def attach(self, status=0):
        return self.end(self.begin("runs", "attach", self.name), status)

    def describe(self):
        return json.loads(self.end(self.begin("runs", "show", self.name, "--json")))

    def hold(self, name):
        """Makes the first process that meets with a name wait. Returns functions to wait for that, and to let it go."""
        reached, released = threading.Event(), threading.Event()
        self.witness.actions[name] = lambda: (reached.set(), released.wait(PATIENCE))
        self.addCleanup(released.set)
        return lambda: self.assertTrue(reached.wait(PATIENCE)), released.set

    def await_save(self, path):
        """Waits until the cluster has a file of the running program."""
        from pytasks import ClusterError, cluster

        address, end = "/task/%s/files/pytasks-files.json" % self.describe()["program"], time.monotonic() + PATIENCE
        while time.monotonic() < end:
            try:
                if path in str(cluster._queue.nodes.request("GET", address).get("files")):
                    return
            except ClusterError:
                pass
            time.sleep(0.1)
        self.fail("%s was not saved" % path)

    def second_laptop(self):
        self.folder, self.cache = self.top / "second", self.top / "second cache"
        self.folder.mkdir()


class Programs(Submitting):
    def test_ctrl_c_and_attach(self):
        self.write({"log": "old\n", "gone": "", "mine": "old"})
        reached, release = self.hold("program")
        command = self.program("", """
            print("first")
            meet("program")
            print("to", os.environ["PYTASKS_TOKEN"], file=sys.stderr)
            append("log", "program\\n")
            write("mine", "program")
            os.remove("gone")
            sys.exit(7)
        """)
        self.assertEqual(command.stdout.readline(), "first\n")
        command.send_signal(signal.SIGINT)
        self.end(command, 130)
        self.assertRegex(self.errors, "(?s)may go offline now.*goes on .* pytasks runs attach " + self.name)
        self.end(self.submit("true"), 255)
        self.assertIn("has not ended", self.errors)
        self.write({"log": "old\nuser\n", "mine": "user"})
        release()
        for _ in range(2):
            self.assertEqual(self.attach(7), "first\n")
            self.assertIn("to ***\n", self.errors)
            self.assertEqual(self.files(), {
                "log": "old\nuser\n", "mine": "user", "gone": "",
                self.name + "/log": "old\nprogram\n", self.name + "/mine": "program",
            })
        shutil.rmtree(self.folder / self.name)
        (self.folder / "mine").unlink()
        self.end(self.begin("runs", "attach", self.name, "--folder", "."), 7)
        self.assertEqual(self.files(), {"log": "old\nuser\nprogram\n", "mine": "program"})
        self.end(self.begin("runs", "undo", self.name))
        self.assertEqual(self.files(), {"log": "old\nuser\n", "gone": ""})
        self.second_laptop()
        self.attach(7)
        self.assertEqual(self.files(), {"log": "old\nprogram\n", "mine": "program"})
        self.assertEqual((self.witness.runs["program"], self.describe()["status"]), (1, "FAILURE"))

    def test_a_copy_and_another_project(self):
        self.write({"table": "a\n", "code": "text", "../other/table": "b\n"})
        shutil.copytree(self.folder, self.top / "copy")
        self.end(self.submit("echo row >> table"))
        for name, want in ("copy", {"table": "a\nrow\n", "code": "text"}), (
            "other", {"table": "b\n", self.name + "/table": "a\nrow\n"},
        ):
            self.folder = self.top / name
            self.attach()
            self.assertEqual(self.files(), want, self.errors)

    def test_a_typo_after_the_calls(self):
        self.write({"input": "text"})
        for last, status in ("prnt", 1), ("print", 0):
            got = self.end(self.program("""
                import installed

                def fit(n):
                    meet("call")
                    os.makedirs("models", exist_ok=True)
                    write("models/%d" % n, read("input"))
                    return installed.ANSWER + n

                @pytasks.task
                def count() -> int:
                    meet("call")
                    return len(os.listdir("models"))
            """, """
                append("log", "start\\n")
                with pytasks.Pool() as pool:
                    write("results", str(pool.map(fit, range(2))))
                n = count.remote()
                %s(read("results"), n)
            """ % last), status)
        self.assertEqual((got, self.witness.runs["call"]), ("[42, 43] 2\n", 3), self.errors)
        self.assertIn("reused 3 results", self.errors)
        self.assertEqual(sorted(self.files()), ["input", "log", "models/0", "models/1", "results"])

    def test_the_next_program_continues(self):
        """It gets the files that nobody has fetched. Reused calls append nothing, in whichever process they are."""
        self.write({"step.py": PRELUDE + textwrap.dedent("""
            def note(name):
                append("rows", "%s%s " % (name, subprocess.getoutput("sh scale.sh")))

            if __name__ == "__main__":
                pytasks.Executor().submit(note, sys.argv[1]).result()
        """), "scale.sh": "echo $SCALE"})
        loop = "for name in %s; do python step.py $name; done"
        self.end(self.submit("--detach", "--env", "SCALE=1", "echo text > first; " + loop % "b c"))
        self.end(self.begin("task", "get", self.describe()["program"], "--wait"))
        self.assertEqual(self.end(self.submit("--env", "SCALE=1", "cat first; " + loop % "a b")), "text\n")
        self.assertEqual(self.files()["rows"], "b1 c1 a1 ", self.errors)
        with unittest.mock.patch.dict(os.environ, PYTASKS_REUSE="any"):
            self.end(self.submit("--env", "SCALE=3", loop % "a"))
        self.end(self.submit("--env", "SCALE=2", loop % "a"))
        self.assertEqual(self.files()["rows"], "b1 c1 a1 a2 ", self.errors)
        self.assertIn("the variable SCALE has changed", self.errors)

    def test_two_programs_append_the_same_line(self):
        names = [self.end(self.begin("submit", "--detach", "echo line >> log")).strip() for _ in range(2)]
        for self.name in names * 2:
            self.attach()
        self.assertEqual(self.files(), {"log": "line\nline\n"})

    def test_programs_share_one_cpu(self):
        """Each starts one script twice, which must get new results."""
        self.write({"draw.py": "import os, pytasks\nif __name__ == '__main__':\n"
                               "    print(pytasks.Executor().submit(os.urandom, 8).result().hex())"})
        commands = [self.begin("submit", "python draw.py && python draw.py") for _ in range(3)]
        self.assertEqual(len({line for command in commands for line in self.end(command).split()}), 6)

    def test_cancel_keeps_the_last_save(self):
        reached, _ = self.hold("call")
        command = self.program("", """
            print("begun")
            write("early", "text")
            list(pytasks.Executor().map(meet, ["call"] * 3))
        """, "--detach")
        self.assertEqual(self.end(command), self.name + "\n")
        reached()
        self.await_save("early")
        self.end(self.begin("runs", "cancel", self.name, "--yes"))
        self.assertEqual((self.attach(255), self.files()), ("begun\n", {"early": "text"}))
        self.assertEqual((self.describe()["status"], self.witness.runs["call"]), ("CANCELLED", 1))
        self.end(self.begin("runs", "retry", self.name, "--yes"))
        self.assertEqual((self.attach(), self.witness.runs["call"]), ("begun\n", 4))

    def test_files_outlast_a_crash_and_a_timeout(self):
        for name, end, status in ("crash", "kill -SEGV $$", 139), ("hang", "sleep 100", 124):
            command = self.submit("--timeout", "100s" if name == "crash" else "3s", "echo a | tee %s; %s" % (name, end))
            self.assertEqual((self.end(command, status), self.files()[name]), ("a\n", "a\n"))

    def test_the_project_chooses_the_environment(self):
        self.write({"pyproject.toml": "[tool.pytasks]\nenvironment = 'nodes'\n"})
        code = ["python3", "-c", "import installed; print(installed.ANSWER)"]
        self.end(self.submit(*code), 1)
        self.assertIn("installed is in your environment; to send that, add --environment local", self.errors)
        self.assertEqual(self.end(self.submit("--environment", "local", *code)), "42\n")

    def test_the_advice_for_a_laptop_without_python_works(self):
        self.write({"pyproject.toml": "[tool.pytasks]\nfolder = '.'\n", "named": "42\n"})
        bare = {"PATH": str(self.folder), "VIRTUAL_ENV": "", "CONDA_PREFIX": ""}
        for command in ["submit"], ["exec", "--once"]:
            self.end(self.begin(*command, "cat", "named", **bare), 255)
            self.assertIn('"pytasks exec --folder="', self.errors)
        self.assertEqual(self.end(self.begin("exec", "--folder=", "--once", "cat", "named", **bare)), "42\n")

    def test_much_output(self):
        def used():
            return int(subprocess.getoutput("du -sm %s 2>/dev/null" % DATA_DIRS[0]).split()[0])

        self.end(self.submit("true"))
        before = used()
        self.end(self.submit("--detach", "echo first; head -c 1G /dev/zero; echo last"))
        self.end(self.begin("task", "get", self.describe()["program"], "--wait"))
        out = self.attach()
        self.assertEqual((out[:6], out[-5:], 32 <= len(out) / 1e6 < 40), ("first\n", "last\n", True))
        self.assertRegex(self.errors, r"about 9\d\d MiB of output are left out")
        self.assertLess(used() - before, 300)

    def test_what_its_token_cannot_do(self):
        self.write({"pack/package.json": '{"name": "planted", "version": "1"}', "pack/main.py": "def f(): pass"})
        shutil.make_archive(str(self.folder / "pack"), "zip", self.folder / "pack")
        got = self.end(self.program("", """
            for request in [
                ("POST", "/packs", Path("pack.zip").read_bytes(), {"Content-Type": "application/zip"}),
                ("POST", "/packs", b'{"name": "planted"}'), ("DELETE", "/packs/exec"),
                ("GET", "/env"), ("GET", "/users"),
            ]:
                try:
                    pytasks.cluster._queue.nodes.request(*request)
                except pytasks.ClusterError as err:
                    print(err.status)
        """))
        self.assertEqual(got.split(), ["403"] * 5)


class Restarts(Submitting):
    def restart(self):
        ask("kill 0")
        ask("start")

    def test_finished_calls_stay(self):
        self.write({"input": "text"})
        reached, _ = self.hold("between")
        command = self.program("""
            HERE = Path(__file__).parent

            def fit(n):
                append("calls", "%d\\n" % meet("call %d" % n))
                write("model-%d" % n, read(HERE / "input"))
                return n * n
        """, """
            with pytasks.Pool() as pool:
                print(pool.map(fit, range(4)))
                write("model-0", read("model-0").upper())
                write("half", "way")
                meet("between")
                print(pool.map(fit, range(4, 6)))
        """)
        self.assertEqual(command.stdout.readline(), "[0, 1, 4, 9]\n")
        reached()
        self.await_save("half")
        self.restart()
        self.assertEqual(self.end(command), "[16, 25]\n")
        self.assertIn("has restarted", self.errors)
        self.assertEqual(self.attach(), "[0, 1, 4, 9]\n[16, 25]\n")
        want = {"input": "text", "half": "way", "calls": "1\n" * 6, **{"model-%d" % n: "text" for n in range(6)}}
        if "blind" in os.environ["MACHINE"]:  # the calls may have read what the program has written
            want["calls"] = "1\n" * 4 + "2\n" * 4 + "1\n" * 2
        self.assertEqual(self.files(), {**want, "model-0": "TEXT"}, self.errors)

    def test_random_files_at_checkpoints(self):
        for seed in SEEDS:
            main = """
                state = Path(os.environ.get("PYTASKS_CHECKPOINT", "..")) / "step of %d"
                for step in range(int(read(state)) if state.exists() else 0, 3):
                    print(*Operations("%%d %d" %% step, "data").run(60), sep="\\n")
                    write(state, str(step + 1))
                    subprocess.run(os.environ.get("PYTASKS_SAVE", "true"), check=True)
                    meet("step %%d" %% step)
            """ % (seed, seed)
            self.fill(seed)
            self.witness.actions = {"step 0": self.restart, "step 1": self.restart}
            got = self.end(self.program("from operations import Operations", main)).splitlines() + self.outcome()
            again, source = self.attach().splitlines() + self.outcome(), (self.folder / "story.py").read_text()
            self.fill(seed)
            self.write({"story.py": source})
            want = self.output("story.py") + self.outcome()
            self.assertSame(got, want)
            self.assertSame(again, want)

    def test_a_drain_keeps_what_a_handler_writes(self):
        reached, _ = self.hold("program")
        command = self.program("", """
            try:
                meet("program")
                print(read("state"))
            except KeyboardInterrupt:
                write("state", "saved")
        """)
        reached()
        self.end(self.begin("node", "drain", "n1", "--timeout", "1s", "--force"))
        self.end(self.begin("node", "resume", "n1"))
        self.assertEqual(self.end(command), "saved\n")
        self.assertIn("node n1 is stopping", self.errors)

    def test_an_interrupted_program_that_exits_with_0_has_not_succeeded(self) -> None:
        def drain() -> None:
            self.end(self.begin("node", "drain", "n1", "--timeout", "1s", "--force"))
            self.end(self.begin("node", "resume", "n1"))

        for flags, stop, status, want in [
            ([], lambda: self.end(self.begin("runs", "cancel", self.name, "--yes")), 255, "CANCELLED"),
            ([], lambda: self.end(self.begin("task", "cancel", self.describe()["program"])), 255, "CANCELLED"),
            (["--timeout", "3s"], lambda: None, 124, "FAILURE"),
            (["--no-restart"], drain, 255, "FAILURE"),
        ]:
            self.setUp()
            self.write_story("", "try: print(flush=True); time.sleep(100)\nexcept KeyboardInterrupt: pass")
            command = self.submit(*flags, "python story.py; true")
            command.stdout.readline()
            stop()
            self.end(command, status)
            self.assertEqual(self.describe()["status"], want, flags)

    def test_no_restart(self):
        self.witness.actions["program"] = self.restart
        command = self.program("", "write('early', 'text')\n%s\nmeet('program')" % SAVE, "--no-restart")
        self.end(command, 255)
        self.assertIn("was lost", self.errors)
        self.assertEqual((self.witness.runs["program"], self.files()), (1, {"early": "text"}))


if __name__ == "__main__":
    unittest.main()
