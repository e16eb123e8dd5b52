"""`pytasks task debug`, with the real pdb on a pipe and on a terminal."""

import json
import os
import pathlib
import pty
import select
import subprocess
import sys
import tempfile
import textwrap
import unittest

BIN = os.environ["PYTASKS_BIN"]
ROOT = tempfile.TemporaryDirectory()
SCRATCH = os.path.join(ROOT.name, "scratch")
os.mkdir(SCRATCH)


def tearDownModule():
    ROOT.cleanup()


def cli(*args, token="", typed=""):
    done = subprocess.run([BIN, *args], env=as_user(token), input=typed, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def as_user(token):
    return dict(os.environ, PYTASKS_TOKEN=token)


def add_user(name, scopes):
    cli("user", "add", name, "--scopes", scopes, "--allow", "*")
    return cli("apikey", "add", "test", "--for", name).strip()


def write(folder, files):
    path = pathlib.Path(ROOT.name, folder)
    path.mkdir(exist_ok=True)
    for name, text in files.items():
        (path / name).write_text(textwrap.dedent(text))
    return str(path)


def run_script(name, text, token):
    """Runs a program and deletes it, so that only the cluster has its code."""
    folder = write(name, {name + ".py": text})
    subprocess.run([sys.executable, "-B", name + ".py"], cwd=folder, env=as_user(token), check=True)
    os.remove(os.path.join(folder, name + ".py"))


def finished(*args, token):
    """Runs a task, which may fail."""
    subprocess.run([BIN, "run", *args, "--wait", "--token", token], capture_output=True)
    return newest(args[0])


def newest(type):
    return json.loads(cli("task", "ls", "--type", type, "--json"))[0]["id"]


def command(id, token, *flags, **env):
    return {
        "args": [BIN, "task", "debug", id, "--token", token, "--python", sys.executable, *flags],
        "env": dict(os.environ, TMPDIR=SCRATCH, XDG_CACHE_HOME=ROOT.name, **env),
    }


class Case(unittest.TestCase):
    def tearDown(self):
        self.assertEqual(os.listdir(SCRATCH), [], "temporary files are left")

    def debug(self, id, token, *flags, typed="", status=1, shows=(), **env):
        done = subprocess.run(
            **command(id, token, *flags, **env), input=typed, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, timeout=60,
        )
        for text in shows:
            self.assertIn(text, done.stdout)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def on_terminal(self, id, token, *dialogue, status=1, **env):
        """dialogue has pairs: what to wait for, and what to type then."""
        start = command(id, token, **env)
        pid, terminal = pty.fork()
        if pid == 0:
            os.execve(BIN, start["args"], dict(start["env"], TERM="dumb"))
        shown, seen = b"", 0

        def read():
            self.assertTrue(select.select([terminal], [], [], 60)[0], shown)
            try:
                return os.read(terminal, 4096)
            except OSError:  # the program has ended
                return b""

        try:
            for wanted, keys in dialogue:
                while wanted.encode() not in shown[seen:]:
                    more = read()
                    self.assertTrue(more, "got %r, want %r" % (shown, wanted))
                    shown += more
                seen = shown.index(wanted.encode(), seen) + len(wanted)
                os.write(terminal, keys.encode())
            shown += b"".join(iter(read, b""))
        finally:
            os.close(terminal)
            ended = os.waitpid(pid, 0)[1]
        self.assertEqual(ended, status << 8, shown)
        return shown.decode()


class Frames(Case):
    @classmethod
    def setUpClass(cls):
        cls.token = add_user("eve", "packs:write")
        run_script("sums", """
            import contextlib, datetime, os, time
            import pytasks

            FACTOR, BASE = 1, None

            def invert(n):
                return 1 / n

            @pytasks.task
            def total(n: float, day: datetime.date, file: pytasks.File):
                text = open(file).read()
                if "HANG" in os.environ:
                    print("\\x1b]0;title\\x07sleeping")
                    while True:
                        time.sleep(0.01)
                if "FIXED" in os.environ:
                    breakpoint()
                    return {FACTOR}
                return invert(n * FACTOR)

            def prepare(base):
                global BASE
                BASE = base

            def share(n):
                return BASE * FACTOR / (n % 3)

            if __name__ == "__main__":
                FACTOR = 7
                with open("in.txt", "w") as file:
                    file.write("hello")
                with contextlib.suppress(ZeroDivisionError):
                    total.remote(0, datetime.date(2020, 1, 2), pytasks.File("in.txt"))
                with contextlib.suppress(ZeroDivisionError), pytasks.Pool(1, prepare, (4,)) as pool:
                    pool.map(share, range(1, 8), chunksize=7)
        """, cls.token)
        cls.total = newest("sums.main.total")

    def test_stops_where_the_task_has_raised(self):
        out = self.debug(self.total, self.token, typed="list\nup\np n, day, text, FACTOR\nwhere\nup\n", shows=[
            "ZeroDivisionError", "invert()\n-> return 1 / n", "FACTOR, BASE = 1, None",
            "(0.0, datetime.date(2020, 1, 2), 'hello', 7)", "Oldest frame",
        ])
        self.assertNotIn("_pytasks_runner", out)

    def test_stops_in_the_first_failed_call_of_a_chunk(self):
        shows = ["share()", "(3, 4, 7)"]
        self.debug(newest("sums.call.share"), self.token, typed="p n, BASE, FACTOR\ncontinue\n", shows=shows)

    def test_the_call_has_its_folder(self):
        run_script("rates", """
            import pathlib, pytasks

            def rate():
                return 1 / int(pathlib.Path("n.txt").read_text())

            if __name__ == "__main__":
                pathlib.Path("n.txt").write_text("0")
                pytasks.Executor(folder=".").submit(rate).exception()
                pathlib.Path("n.txt").unlink()
        """, self.token)
        self.debug(newest("rates.call.rate"), self.token, shows=["\nZeroDivisionError", "rate()\n-> return 1 /"])

    def test_breakpoint_and_result(self):
        shows = ["'hello'", "did not fail here. Its result:\n{7}"]
        self.debug(self.total, self.token, typed="p text\ncontinue\n", status=0, shows=shows, FIXED="1")

    def test_ctrl_c_opens_pdb(self):
        out = self.on_terminal(
            self.total, self.token, ("sleeping\r\n", "\x03"), ("(Pdb) ", "p text\n"), ("'hello'", "quit\n"), HANG="1",
        )
        self.assertNotIn("\x1b]", out)


class Others(Case):
    @classmethod
    def setUpClass(cls):
        cls.ann, cls.bob = add_user("ann", "packs:write,tasks:read,tasks:write"), add_user("bob", "packs:write")
        cli("pack", "install", write("anns", {"main.py": """
            import os
            from pytasks import task

            if "MARK" in os.environ:
                open(os.environ["MARK"], "w").close()

            @task
            def fail(n: int):
                raise ValueError(n)
        """}), token=cls.ann)
        cli("pack", "install", write("bobs", {"main.py": """
            import pytasks

            @pytasks.task
            def relay():
                pytasks.cluster.anns.main.fail.remote(n=2)
        """}), token=cls.bob)

    def test_asks_before_anything_runs(self):
        id, mark = finished("anns.main.fail", "n=1", token=self.bob), os.path.join(ROOT.name, "imported")
        shows = ['This task belongs to the user "bob"', "outside of any sandbox", "pass --yes"]
        self.debug(id, self.ann, typed="y\n", status=2, shows=shows, MARK=mark)
        self.debug(id, self.bob, status=2, shows=['This task has code from the user "ann"'], MARK=mark)
        self.on_terminal(id, self.ann, ("[y/N]", "\n"), MARK=mark)
        self.on_terminal(id, self.ann, ("[y/N]", "\x03"), MARK=mark)
        self.assertFalse(os.path.exists(mark))
        self.on_terminal(id, self.ann, ("[y/N]", "y\n"), ("(Pdb) ", "p n + 41\n"), ("42", "quit\n"), MARK=mark)
        self.assertTrue(os.path.exists(mark))

    def test_asks_if_another_users_code_has_submitted_the_task(self):
        finished("bobs.main.relay", token=self.ann)
        id = newest("anns.main.fail")
        self.debug(id, self.ann, status=2, shows=['task bobs.main.relay, which has code from the user "bob"'])
        self.debug(id, self.ann, "--yes", shows=["ValueError: 2", "(Pdb)"])

    def test_asks_for_a_retry_of_another_users_task(self):
        cli("task", "retry", finished("anns.main.fail", "n=3", token=self.bob), token=self.ann)
        self.debug(newest("anns.main.fail"), self.ann, status=2, shows=["is a retry"])

    def test_needs_the_scope(self):
        id = finished("anns.main.fail", "n=4", token=self.ann)
        self.debug(id, add_user("cat", "tasks:read"), "--yes", shows=["needs the scope packs:write"])


class Kinds(Case):
    @classmethod
    def setUpClass(cls):
        cls.token = add_user("dan", "packs:write")
        cli("env", "set", "KEY", "--pack", "kinds", typed="on the cluster")
        cli("pack", "install", write("kinds", {"main.py": """
            import asyncio, os
            from pytasks import task

            if "LACKING" in os.environ:
                import not_installed_here

            @task
            async def later(n: int):
                await asyncio.sleep(0)
                return 1 / n

            @task
            def items(n: int):
                for i in range(n, -1, -1):
                    yield 1 / i

            @task(secrets=["KEY"])
            def secret():
                return os.environ["KEY"]
        """}), token=cls.token)

    def test_async_and_generators(self):
        self.debug(finished("kinds.main.later", "n=0", token=self.token), self.token, typed="up\n", shows=[
            "later()\n-> return 1 / n", "Oldest frame",
        ])
        id = finished("kinds.main.items", "n=2", token=self.token)
        self.debug(id, self.token, typed="p n, i\n", shows=["(2, 0)"])

    def test_secrets_come_from_the_caller(self):
        id = finished("kinds.main.secret", token=self.token)
        self.debug(id, self.token, shows=["needs the secrets KEY"])
        self.debug(id, self.token, status=0, shows=["'local'"], KEY="local")

    def test_missing_package(self):
        id = finished("kinds.main.later", "n=1", token=self.token)
        shows = ["not_installed_here", "choose another Python with --python"]
        out = self.debug(id, self.token, shows=shows, LACKING="1")
        self.assertNotIn("(Pdb)", out)

    def test_step_with_a_reference(self):
        folder = write("flow", {"flow.json": json.dumps({"steps": [
            {"name": "a", "type": "test.main.add", "args": {"x": 0, "y": 0}},
            {"name": "b", "type": "kinds.main.later", "args": {"n": {"$from": "a"}}},
        ]})})
        argv = [BIN, "workflow", "run", folder + "/flow.json", "--wait"]
        subprocess.run(argv, env=as_user(self.token), capture_output=True)
        self.debug(newest("kinds.main.later"), self.token, shows=["results of other steps"])

    def test_joblib(self):
        run_script("loop", """
            import contextlib, joblib, pytasks

            def invert(n):
                return 1 / (n - 2)

            if __name__ == "__main__":
                with contextlib.suppress(ZeroDivisionError), pytasks.joblib_backend():
                    joblib.Parallel(n_jobs=2, batch_size=4)(joblib.delayed(invert)(n) for n in range(4))
        """, self.token)
        self.debug(newest("loop.call.invert"), self.token, typed="p n + 40\n", shows=["invert()", "42"])

    def test_lambda_shows_the_source_of_the_release(self):
        run_script("short", """
            import contextlib, pytasks

            if __name__ == "__main__":
                with contextlib.suppress(ZeroDivisionError), pytasks.Executor() as executor:
                    executor.submit(lambda n: 1 / n, 0).result()
        """, self.token)
        shows = ["->\t        executor.submit(lambda n: 1 / n, 0)"]
        self.debug(newest("short.call.<lambda>"), self.token, typed="list\n", shows=shows)

    def test_celery_task_does_not_retry(self):
        cli("pack", "install", write("shop", {"app.py": """
            import celery
            import pytasks.celery

            app = celery.Celery("shop", broker="pytasks://")

            @app.task(bind=True, autoretry_for=(KeyError,), max_retries=1, default_retry_delay=0)
            def charge(self, order):
                return {}[order]
        """}), "--celery", "app:app", token=self.token)
        id = finished("shop.app.charge", "order=5", token=self.token)
        self.debug(id, self.token, typed="p order + 37\n", shows=["charge()\n-> return {}[order]", "42"])

    def test_tasks_that_cannot_run_here(self):
        self.debug(finished("test.main.add", "x=1", "y=2", token=self.token), self.token, shows=["is Go code"])
        subprocess.run([BIN, "exec", "false"], env=as_user(self.token), stdin=subprocess.DEVNULL, capture_output=True)
        self.debug(newest("exec.call.false"), self.token, shows=["belongs to a command pack"])

    def test_removed_release(self):
        source = "from pytasks import task\n@task\ndef f():\n    return %d\n"
        cli("pack", "install", write("old", {"main.py": source % 1}), token=self.token)
        id = finished("old.main.f", token=self.token)
        cli("pack", "install", write("old", {"main.py": source % 2}), token=self.token)
        self.debug(id, self.token, status=0, shows=["Its result:\n1\n"])
        cli("pack", "rm", "old", token=self.token)
        self.debug(id, self.token, shows=["no longer has the code"])


if __name__ == "__main__":
    unittest.main()
