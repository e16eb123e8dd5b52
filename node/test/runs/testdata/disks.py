"""Changes files on a disk of the nodes between the starts of a named run, or of a program that uses the cache."""

import json
import os
import pathlib
import sqlite3
import subprocess
import tempfile
import textwrap

from edits import Edited
from support import api, until

# The program never spells out the path of a file. Each result has a random part, which shows whether it is new.
START = """
import functools, glob, sqlite3, subprocess
def at(name): return os.path.join(sys.argv[2][::-1], name)
def mark(value): return "%s/%s" % (value, os.urandom(6).hex())
def read(name):
    with open(at(name)) as file:
        return file.read()
"""
EACH_READER = """
    @functools.lru_cache
    def remembered(): return read("1")

    def work(how):
        return mark({
            "listed": lambda: read(read("list")),
            "child": lambda: subprocess.check_output(["cat", at("1")], text=True),
            "native": lambda: sqlite3.connect(at("db")).execute("select * from t").fetchall(),
            "link": lambda: read("latest"),
            "entered": lambda: subprocess.check_output("cd %s && cat a" % at("current"), shell=True, text=True),
            "missing": lambda: os.path.exists(at("more/new")),
            "names": lambda: len(glob.glob(at("parts/*"))),
            "remembered": remembered,
            "other": lambda: read("2"),
        }[how]())

    if __name__ == "__main__":
        for how in "listed", "child", "native", "link", "entered", "missing", "names", "other":
            with pytasks.Pool(1, run=sys.argv[1], folder=sys.argv[3] or False) as pool:
                print(pool.apply(work, [how]))
        with pytasks.Pool(1, run=sys.argv[1], folder=sys.argv[3] or False) as pool:
            pool.apply(work, ["remembered"])
            print(pool.apply(work, ["remembered"]))
"""
STAGES = """
    @pytasks.task(concurrency=%d)
    def load(name): return read(name)

    @pytasks.task
    def save(text):
        if not os.path.exists(at("out/" + text)):
            os.umask(0)
            os.makedirs(at("out"), exist_ok=True)
            with open(at("out/" + text), "w") as file:
                file.write(text)
        return mark(text)

    if __name__ == "__main__":
        with pytasks.run(sys.argv[1]):
            print(save.submit(load.submit("1")).result())
"""


class Disks(Edited):
    def setUp(self):
        super().setUp()
        self.disk = pathlib.Path(tempfile.mkdtemp(dir=os.environ["SHARED_DISK"]))
        self.disk.chmod(0o777)
        (self.disk / "parts").mkdir()
        for name, text in ("1", "old"), ("2", "two"), ("3", "new"), ("list", "1"):
            (self.disk / name).write_text(text)

    def results(self, source, *args, **env):
        source = START + textwrap.dedent(source)
        return self.run_source(source, str(self.disk)[::-1], *args, **env).split("\n")

    def query(self, text):
        connection = sqlite3.connect(self.disk / "db")
        connection.executescript(text)
        connection.close()

    def check_each_reader(self, folder):
        self.query("create table t(n); insert into t values (1)")
        (self.disk / "latest").symlink_to("2")
        for name in "old", "new":
            (self.disk / name).mkdir()
            (self.disk / name / "a").write_text(name)
        (self.disk / "current").symlink_to("old")
        first = self.results(EACH_READER, folder)
        self.assertEqual(self.results(EACH_READER, folder), first)
        self.assertRegex(self.errors, r"reused 10 results\n")
        self.query("update t set n = 2")
        for name, target in ("latest", "3"), ("current", "new"):
            (self.disk / name).unlink()
            (self.disk / name).symlink_to(target)
        (self.disk / "more").mkdir()
        for name in "1", "more/new", "parts/a":
            (self.disk / name).write_text("new")
        self.assertEqual(self.results(EACH_READER, folder, PYTASKS_REUSE="any"), first)
        last = self.results(EACH_READER, folder)
        values = ["new", "new", "[(2,)]", "new", "new", "True", "1", "two", "new"]
        self.assertEqual([result.partition("/")[0] for result in last], values)
        self.assertEqual(last[7], first[7])
        self.assertIn("reused 1 result, but not 9 more, because %s/1, " % self.disk, self.errors)

    def test_each_reader(self):
        self.check_each_reader("")

    def test_each_reader_with_a_folder(self):
        self.check_each_reader(".")

    def test_later_stages_follow(self):
        for concurrency, text in (1, "new"), (4, "newer"):
            first = self.results(STAGES % concurrency)
            self.assertEqual(self.results(STAGES % concurrency), first)
            self.assertRegex(self.errors, r"^pytasks: the run \w+ reused 2 results\n$")
            (self.disk / "1").write_text(text)
            self.assertRegex(self.results(STAGES % concurrency)[0], "^%s/" % text, self.errors)

    def test_writer_runs_again_if_its_file_is_replaced(self):
        source = """
            def write(text):
                os.umask(0)
                with open(at("middle"), "w") as file, open(at("log"), "a") as log:
                    file.write(text), log.write(text)
            if __name__ == "__main__":
                with pytasks.Pool(run=sys.argv[1]) as pool:
                    print(pool.apply(write, [sys.argv[3]]) or pool.apply(read, ["middle"]))
        """
        self.assertEqual([self.results(source, text)[0] for text in "abaa"], list("abaa"))
        self.assertEqual((self.disk / "log").read_text(), "aba")

    def test_kept_worker_loads_again(self):
        source = """
            loaded = functools.lru_cache(lambda: mark(read("1")))
            def work(n): return loaded()
            if __name__ == "__main__":
                print(pytasks.Pool(run=sys.argv[1], keep_workers=True).apply(work, [os.environ["N"]]))
        """
        first = self.results(source, N=1)
        if "," not in os.environ["PYTASKS_ADDR"]:  # otherwise, another node may get the call
            self.assertEqual(self.results(source, N=2), first)
        (self.disk / "1").write_text("new")
        last = self.results(source, N=1)
        self.assertEqual((last[0][:4], self.results(source, N=1)), ("new/", last))

    def test_call_that_was_running(self):
        source = """
            import socket
            def work(port):
                text = read("1")
                with socket.create_connection(("127.0.0.1", port)) as witness:
                    witness.sendall(b"0\\n")
                    witness.recv(1)
                return text
            if __name__ == "__main__":
                result = pytasks.Pool(run=sys.argv[1]).apply_async(work, [int(os.environ["PORT"])])
                print("sent", flush=True)
                print(result.get())
        """
        witness = self.witness()
        witness.limit = 0
        self.write("import os, sys, pytasks\n" + START + textwrap.dedent(source))
        first = self.start(self.name, str(self.disk)[::-1])
        until(lambda: witness.count)
        first.kill()
        (self.disk / "1").write_text("new")
        second = self.start(self.name, str(self.disk)[::-1])
        self.assertEqual(second.stdout.readline(), "sent\n")
        witness.go_on.set()
        out, errors = second.communicate()
        self.assertEqual(out, "new\n", errors)

    def test_subtasks_are_named_as_a_doubt(self):
        source = """
            @pytasks.task
            def inner(): return 1
            @pytasks.task
            def outer(): return inner.remote()
            if __name__ == "__main__":
                with pytasks.run(sys.argv[1]):
                    print(outer.remote())
        """
        self.results(source)
        self.results(source)
        self.assertIn("reused 1 result. The nodes cannot tell which of their files these have read", self.errors)

    def test_cache(self):
        source = """
            remembered = functools.lru_cache(lambda: read("1"))
            @pytasks.task(cache=True, %s)
            def work(n): return mark(remembered())
            if __name__ == "__main__":
                futures = [work.submit(n) for n in (1, 2, 3, 3)]
                print(*(future.result() for future in futures), sep="\\n")
                print(*(future.logs() for future in futures), file=sys.stderr)
        """
        for options, text in ("cpu=1", "new"), ("concurrency=4", "newer"):
            first = self.results(source % options)
            self.assertEqual((self.results(source % options), first[2]), (first, first[3]))
            (self.disk / "1").write_text(text)
            last = self.results(source % options)
            self.assertEqual([result.partition("/")[0] for result in last], [text] * 4)
            self.assertIn("the cached result is not used, because %s/1 has changed" % self.disk, self.errors)
            self.assertEqual((self.results(source % options), last[2]), (last, last[3]))
        first = self.results(source % "version=1")
        (self.disk / "1").write_text("ignored")
        self.assertEqual(self.results(source % "version=1"), first)

    def test_cache_without_a_whole_record(self):
        source = """
            @pytasks.task
            def inner(): return read("1")
            @pytasks.task(cache=True, %s)
            def parent(): return mark(inner.remote())
            @pytasks.task(cache=True, max_attempts=2, %s)
            def resumed():
                if pytasks.current().saved is None:
                    pytasks.current().save(read("1"))
                    raise OSError
                return mark(pytasks.current().saved)
            TABLE = b''
            @pytasks.task(cache=True)
            def with_large_values(data: bytes): return mark(len(TABLE + data))
            if __name__ == "__main__":
                TABLE = bytes(5_000_000)
                futures = [parent.submit(), resumed.submit(), with_large_values.submit(bytes(5_000_000))]
                print(*(future.result() for future in futures), sep="\\n")
                print(*(future.logs() for future in futures), file=sys.stderr)
        """
        first = self.results(source % ("", ""))
        (self.disk / "1").write_text("new")
        last = self.results(source % ("", ""))
        self.assertEqual((last[0][:4], last[1][:4], last[2]), ("new/", "new/", first[2]))
        self.assertIn("the cached result is not used, because nobody knows all the files", self.errors)
        advised = source % ("version=1", "version=1")
        self.assertEqual(self.results(advised), self.results(advised))

    def test_version_also_counts_in_a_named_run(self):
        source = """
            @pytasks.task(cache=True, version=1)
            def work(): return mark(read("1"))
            if __name__ == "__main__":
                with pytasks.run(sys.argv[1] + os.environ["N"]):
                    print(work.remote())
        """
        first = self.results(source, N=1)
        (self.disk / "1").write_text("new")
        self.assertEqual(self.results(source, N=2), first)

    def test_cache_of_a_pack_whose_workers_live_on(self):
        source = """
            import functools, os, pytasks
            remembered = functools.lru_cache(lambda name: open(name).read())
            @pytasks.task(cache=True)
            def alone(name: str): return remembered(name) + "/" + os.urandom(6).hex()
            @pytasks.task(cache=True, concurrency=4)
            def shared(name: str): return remembered(name) + "/" + os.urandom(6).hex()
        """
        pack = pathlib.Path(self.folder, "p" + os.urandom(6).hex())
        pack.mkdir()
        (pack / "main.py").write_text(textwrap.dedent(source))
        subprocess.check_output([os.environ["PROGRAM"], "pack", "install", pack], stderr=subprocess.STDOUT)

        def run(name):
            path = "/run/%s.main.%s?wait=30s" % (pack.name, name)
            return api("POST", path, json.dumps({"name": str(self.disk / "1")}).encode())["result"]

        for text in "a", "bb", "ccc":
            (self.disk / "1").write_text(text)
            for name in "alone", "shared":
                first = run(name)
                self.assertEqual((first.partition("/")[0], run(name)), (text, first))

    def test_commands(self):
        def run():
            command = "cd %s; cat {}; od -An -N6 /dev/urandom" % self.disk
            words = [os.environ["PROGRAM"], "exec", "--run", self.name, "--shared", self.disk, command, ":::", "1", "2"]
            return sorted(subprocess.check_output(words, cwd=self.folder, text=True).splitlines())

        first = run()
        self.assertEqual(run(), first)
        (self.disk / "1").write_text("new")
        last = run()
        self.assertEqual((last[0][:3], last[1]), ("new", first[1]))
