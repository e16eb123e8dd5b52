"""`pytasks task debug` for calls that have a folder."""

import json
import os
import shutil
import subprocess
import sys
import unittest
import urllib.error
import urllib.request

from data import WithData, setUpModule  # noqa: F401
from support import DATA_DIRS, PATIENCE, ask

ADDRS = os.environ["PYTASKS_ADDR"].split(",")
FAILING = """
    def divide():
        return 1 / int(read("n.txt"))
"""
CALL = """
    print(type(pytasks.Executor(folder=".").submit(divide).exception()).__name__)
"""


class Debugging(WithData):
    def setUp(self) -> None:
        super().setUp()
        self.write({"n.txt": "0"})
        self.scratch = self.top / "scratch"
        self.scratch.mkdir()

    def cli(self, *args: str) -> str:
        return self.end(self.begin(*args))

    def newest(self, type: str) -> str:
        return json.loads(self.cli("task", "ls", "--type", type, "--json"))[0]["id"]

    def debug(self, id: str, *flags: str, shows: list, typed: str = "", status: int = 1, **env: str) -> str:
        done = subprocess.run(
            [os.environ["PROGRAM"], "task", "debug", id, "--python", sys.executable, *flags],
            env={**os.environ, **self.homes(), "TMPDIR": str(self.scratch), **env}, cwd=self.top, input=typed,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=PATIENCE,
        )
        for text in shows:
            self.assertIn(text, done.stdout)
        self.assertEqual(done.returncode, status, done.stdout)
        self.assertEqual(os.listdir(self.scratch), [])
        return done.stdout

    def everything(self) -> list:
        paths = sorted([*self.folder.rglob("*"), *self.images.rglob("*")])
        return [(path, path.lstat().st_ctime_ns, path.is_file() and path.read_text()) for path in paths]


class Copies(Debugging):
    def test_the_call_has_the_files_of_its_time(self) -> None:
        self.write({"sub/run.sh": "#!/bin/sh\necho ran\n"})
        (self.folder / "sub/run.sh").chmod(0o750)
        os.utime(self.folder / "sub/run.sh", ns=(0, 1_500_000_000_123_456_789))
        (self.folder / "sub/link").symlink_to("../own.txt")
        (self.folder / "empty").mkdir(0o700)
        self.script("""
            IMPORTED = read(Path(__file__).parent / "own.txt")

            def look():
                info = os.stat("run.sh")
                seen = [IMPORTED, read("link"), read("../../images/sub/b.txt"), read("../in/tables/t.txt")]
                seen += [os.readlink("link"), oct(info.st_mode), info.st_mtime_ns, oct(os.stat("../empty").st_mode)]
                return 1 / int(read("../n.txt"))

            @pytasks.task
            def as_task():
                look()
        """, """
            os.chdir("sub")
            options = {"folder": "..", "data": ["../../images", "../in/tables"]}
            pytasks.Executor(**options).submit(look).exception()
            as_task.options(**options).submit().exception()
        """)
        want = ["own", "own", "b", "t", "../own.txt", "0o100750", 1_500_000_000_123_456_789, "0o40700"]
        ids = self.newest("story.call.look"), self.newest("story.main.as_task")
        self.write({"n.txt": "1", "own.txt": "today", "../images/sub/b.txt": "today"})
        for id in ids:
            self.debug(id, typed="print(seen)\n", shows=["-> return 1 / int(", str(want)])
        shutil.rmtree(self.folder)  # as on another machine
        shutil.rmtree(self.images)
        for id in ids:
            self.debug(id, typed="print(seen)\n", shows=["-> return 1 / int(", str(want)])
        self.assertFalse(self.folder.exists())

    def test_writes_stay_in_the_copy(self) -> None:
        self.write({"../.settings": "mine", **dict.fromkeys("abcdefg", "old")})
        home = {"HOME": str(self.top)}
        self.story("""
            LITERAL, AS_PATH, SENT = "%s/b", Path("%s/c"), None

            def link():
                os.symlink(os.path.abspath("g"), "made")

            def change(argument):
                if "pytasks-debug-" in os.getcwd():
                    for path in argument, LITERAL, AS_PATH, SENT, Path.home() / "project/e", "f", "made":
                        subprocess.run(["sh", "-c", 'printf new >"$0"', path], check=True)
                    print(("".join(map(read, "abcdefg")), read(Path.home() / ".settings")))
        """ % (self.folder, self.folder), """
            SENT = os.path.abspath("d")
            pool.submit(link).result()
            pool.submit(change, Path("a").resolve()).result()
        """, **home)
        before, id = self.everything(), self.newest("story.call.change")
        self.debug(id, status=0, shows=[str(("new" * 7, "mine"))], **home)
        self.assertEqual(self.everything(), before)
        other = self.top / "other"
        self.write({"../other/.settings": "other"})
        self.debug(id, status=0, shows=[str(("new" * 7, "other"))], HOME=str(other))
        self.assertEqual(os.listdir(other), [".settings"])

    def test_python_cannot_change_the_originals(self) -> None:
        self.write({"path.txt": str(self.folder)})
        self.script("""
            import shutil, sqlite3

            def change():
                real, refused = Path(read("path.txt")), []
                for attempt in [
                    lambda: write(real / "own.txt", "new"), lambda: append(real / "../images/a.txt", "new"),
                    lambda: os.remove(real / "own.txt"), lambda: os.replace("n.txt", real / "own.txt"),
                    lambda: shutil.rmtree(real / "in"), lambda: shutil.copy("n.txt", real), (real / "new").mkdir,
                    lambda: sqlite3.connect(real / "db"), (real / "own.txt").touch,
                ] * ("pytasks-debug-" in os.getcwd()):
                    try:
                        attempt()
                    except PermissionError as err:
                        refused.append("Use a relative path" in str(err))
                write("own.txt", "new")
                print(refused)
        """, 'pytasks.Executor(data="../images").submit(change).result()')
        before = self.everything()
        self.debug(self.newest("story.call.change"), status=0, shows=[str([True] * 9)])
        self.assertEqual(self.everything(), before)

    def test_its_own_calls_get_the_copy(self) -> None:
        self.script("""
            @pytasks.task
            def inner():
                write("out", read("own.txt") + read("../images/a.txt"))

            @pytasks.task
            def outer():
                inner.remote()
                return read("out")
        """, 'outer.options(data="../images").remote()')
        (self.folder / "out").unlink()
        self.debug(self.newest("story.main.outer"), status=0, shows=["'owna'"])
        self.assertFalse((self.folder / "out").exists())

    def test_a_submitted_program(self) -> None:
        self.end(self.program("""
            def divide(path):
                return len(read("../images/a.txt")) / int(read(path))
        """, """
            write("made.txt", "0")
            pytasks.Executor().submit(divide, os.path.abspath("made.txt")).result()
        """, "--data", "../images"), 1)
        self.write({"made.txt": "1"})
        advice = self.debug(self.describe()["program"], shows=["is a submitted program"]).split("`")[1]
        listed = json.loads(self.cli(*advice.split()[1:], "--json"))
        id = next(task["id"] for task in listed if task["type"] == "story.call.divide")
        self.debug(id, shows=["-> return len(", "(Pdb)"])

    def test_only_the_owner_gets_the_folder(self) -> None:
        self.script(FAILING, CALL)
        id = self.newest("story.call.divide")
        self.cli("user", "add", "bob", "--scopes", "packs:write,tasks:read,tasks:write", "--allow", "*")
        token = self.cli("apikey", "add", "test", "--for", "bob").strip()
        out = self.debug(id, "--yes", shows=["only that user can download it"], PYTASKS_TOKEN=token)
        self.assertNotIn("(Pdb)", out)
        reader = self.cli("apikey", "add", "reader", "--scopes", "tasks:read").strip()  # of the owner
        request = urllib.request.Request(ADDRS[0] + "/task/%s/folder" % id, None, {"Authorization": "Bearer " + reader})
        self.assertRaisesRegex(urllib.error.HTTPError, "403", urllib.request.urlopen, request)


class Elsewhere(Debugging):
    def forget(self, *nodes: int) -> None:
        for node in nodes:
            ask("kill %d" % node)
            shutil.rmtree(DATA_DIRS[node] + "/folders")
        ask("start")

    def test_another_node_has_it_and_then_none(self) -> None:
        self.write({"large": "x" * (9 << 20)})
        self.script(FAILING, CALL.replace('folder="."', 'folder=".", run="%s"' % self.name))
        id, size = self.newest("story.call.divide"), "p os.path.getsize('large')\n"
        self.forget(2)
        self.debug(id, "--addr", ADDRS[2], typed=size, shows=["-> return 1 / int(", str(9 << 20)])
        self.forget(0, 1, 2)
        self.assertNotIn("(Pdb)", self.debug(id, shows=["no running node has", "run the program again"]))
        (self.folder / "story.py").unlink()
        self.script(FAILING, CALL)
        self.debug(self.newest("story.call.divide"), shows=["-> return 1 / int("])


if __name__ == "__main__":
    unittest.main()
