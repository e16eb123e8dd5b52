"""The option data: folders that calls only read."""

import os
import textwrap
import unittest

from submitted import Submitting, setUpModule  # noqa: F401
from support import DATA_DIRS, PRELUDE, ask, spoiled_files

TRANSLATES = "translated" in os.environ["MACHINE"]
IS_UNGUARDED = "blind" in os.environ["MACHINE"]
FILES = {"../images/a.txt": "a", "../images/sub/b.txt": "b", "in/tables/t.txt": "t", "own.txt": "own"}


class WithData(Submitting):
    def setUp(self):
        super().setUp()
        self.write(FILES)
        self.images = self.top / "images"

    def script(self, functions, main, *args):
        main = textwrap.indent(textwrap.dedent(main), "    ")
        if not (self.folder / "story.py").exists():  # a named run may depend on its time
            self.write({"story.py": PRELUDE + textwrap.dedent(functions) + "\nif __name__ == '__main__':\n" + main})
        return self.output("story.py", *args)

    def state(self):
        paths = sorted([*self.images.rglob("*"), *(self.folder / "in").rglob("*")])
        return [(path, path.stat().st_mode, path.is_file() and path.read_text()) for path in paths]


class Workers(WithData):
    def test_workers_share_one_layout(self):
        self.write({"../images/.env": "secret", "../images/once-%s" % self.top.name: "", ".pytasksignore": "in/"})
        (self.images / "a.txt").chmod(0o600)
        (self.top / "disk").mkdir()
        self.write({"../disk/d.txt": "d"})
        (self.folder / "linked").symlink_to(self.top / "disk")
        (self.top / "alias").symlink_to(self.images)
        self.together("0", "1", "2")
        lines = self.script("""
            BESIDE = read(Path(__file__).parent.parent / "images/sub/b.txt")

            def look(number, path):
                meet(str(number))
                write("out%d" % number, read("own.txt"))
                texts = map(read, ["../images/a.txt", "../alias/a.txt", path, "in/tables/t.txt", "linked/d.txt"])
                real = os.path.realpath("../images/a.txt")
                return "".join([*texts, BESIDE]), os.path.exists("../images/.env"), real
        """, """
            with pytasks.Pool(3, data=["../alias", Path("in/tables"), "linked"]) as pool:
                print(*set(pool.starmap(look, [(n, os.path.abspath("../images/a.txt")) for n in range(3)], 1)))
        """)
        self.assertEqual(lines, [str(("aaatdb", False, str(self.images / "a.txt")))], self.errors)
        self.assertIn("add the line !/.env to %s/.pytasksignore" % self.images, self.errors)
        self.assertEqual((self.folder / "out2").read_text(), "own")
        self.assertEqual(sorted(os.listdir(self.folder / "in/tables")), ["t.txt"])
        once = [top for top, _, names in os.walk(DATA_DIRS[0]) if "once-" + self.top.name in names]
        if not TRANSLATES:
            self.assertEqual(sorted(map(os.path.basename, once)), ["alias", "images"], once)

    def test_data_is_a_real_folder(self):
        command = "find ../images in -type f | sort >out; cp -rfT in/tables copy; test -f in/tables/../../own.txt"
        for text in "1", "2":  # the second time, the node has the tree already
            self.write({"in/tables/" + text: text})
            self.end(self.begin("exec", "--data", "../images", "--data", "in/tables", "--once", command))
        found = ["../images/a.txt", "../images/sub/b.txt", "in/tables/1", "in/tables/2", "in/tables/t.txt"]
        self.assertEqual((self.files()["out"].split(), self.files()["copy/2"]), (found, "2"))
        self.assertEqual((self.folder / "copy").stat().st_mode & 0o555, 0o555)

    def test_nothing_changes_data(self):
        before = self.state()
        attempts = [
            "write(F, 'x')", "append(F, 'x')", "write(D + '/new', 'x')", "os.remove(F)", "os.mkdir(D + '/dir')",
            "os.rename(F, 'moved')", "os.rename(D, 'moved')", "os.utime(F, (1, 1))", "os.chmod(F, 0o777); write(F, '')",
        ]
        lines = self.script("""
            def attempt(code, folder):
                exec(code, {**globals(), "D": folder, "F": folder + "/" + min(os.listdir(folder))})

            def look():
                return read("../images/a.txt") + read("in/tables/t.txt"), os.access("../images/a.txt", os.X_OK)
        """, """
            with pytasks.Executor(1, data=["../images", "in/tables"]) as pool:
                for folder in "../images", "in/tables":
                    for code in sys.argv[1:]:
                        error = pool.submit(attempt, code, folder).exception()
                        text = "%s %s" % (error, error and error.__cause__)
                        is_clear = folder.lstrip(".") in text and " is in data=" in text
                        if not is_clear or pool.submit(look).result() != ("at", False):
                            print(folder, code, text)
        """, *attempts)
        self.assertEqual(lines, [], self.errors)
        command = "rm -rf in; mv in gone; mkdir -p in/tables; echo >in/tables/x"
        self.end(self.begin("exec", "--data", "in/tables", "--once", command), 255 if IS_UNGUARDED else 1)
        self.assertRegex(self.errors, "in/tables is in (--data|data=)")
        self.assertEqual(self.state(), before)
        self.assertEqual(spoiled_files(), [])


class Ways(WithData):
    def test_options_and_settings(self):
        self.write({"pyproject.toml": '[tool.pytasks]\ndata = ["../images"]\n'})
        lines = self.script("""
            @pytasks.task
            def inner(path): return read(path) + read("../images/sub/b.txt")

            @pytasks.task
            def outer(): return inner.remote(os.path.abspath("../images/a.txt"))

            @pytasks.task
            def has(): return [os.path.exists(path) for path in ("../images/a.txt", "in/tables/t.txt")]

            @pytasks.task
            def add(): write("in/tables/new.txt", "n")

            @pytasks.task
            def names(): return sorted(os.listdir("in/tables"))
        """, """
            print(outer.remote())
            print(has.remote(), has.options(data="in").remote(), has.options(folder=False).remote())
            print(names.options(data="in").remote(), add.remote(), names.options(data="in").remote())
            pytasks.connect(data=False, folder=".")
            print(has.remote())
        """)
        self.assertEqual(lines, [
            "ab", "[True, True] [False, True] [False, False]", "['t.txt'] None ['new.txt', 't.txt']", "[False, True]",
        ], self.errors)
        self.assertIn("name a folder that has it in data=", self.errors)

    def test_commands(self):
        command = "cat ../images/{} %s/{} >out" % self.images
        self.end(self.begin("exec", "--run", self.name, "--data", "../images", command, ":::", "a.txt"))
        self.assertEqual((self.files()["out"], "outside" in self.errors), ("aa", False), self.errors)
        self.write({"../images/a.txt": "z"})
        self.end(self.begin("exec", "--run", self.name, "--data", "../images", command, ":::", "a.txt"))
        self.assertEqual(self.files()["out"], "zz", self.errors)
        self.end(self.begin("exec", "--folder", ".", "--once", "cat ../images/a.txt"), 1)
        self.assertIn("name its folder with --data", self.errors)

    def test_submitted_program(self):
        program = self.program("", """
            for options in {}, {"data": "../images"}:
                with pytasks.Pool(1, **options) as pool:
                    print(read("../images/a.txt"), *pool.map(read, ["../images/sub/b.txt", "in/tables/t.txt"]))
        """, "--data", "../images", "--data", "in/tables")
        self.assertEqual(self.end(program), "a b t\n" * 2, self.errors)


class Changes(WithData):
    def test_calls_see_the_data_of_their_moment(self):
        lines = self.script("""
            def look():
                return read("../images/a.txt") + read("../images/sub/b.txt")
        """, """
            with pytasks.Executor(1, data="../images") as pool:
                futures = []
                for text in "123":
                    write("../images/a.txt", text), write("../images/sub/b.txt", text)
                    futures.append(pool.submit(look))
                print(*[future.result() for future in futures])
        """)
        self.assertEqual(lines, ["11 22 33"], self.errors)

    def test_earlier_results_need_the_same_data(self):
        def start():
            return self.script("""
                def look(name): return "%s%s%d" % (read("../images/a.txt"), read("in/tables/t.txt"), meet(name))

                @pytasks.task(cache=True)
                def cached(): return look("cached")

                @pytasks.task
                def named(): return look("named")
            """, """
                pytasks.connect(data=["../images", "in/tables"])
                with pytasks.Pool(1, run=sys.argv[1], keep_workers=True) as pool:
                    print(pool.apply(look, ["pool"]), cached.remote(), named.options(run=sys.argv[1] + "2").remote())
            """, self.name)

        self.assertEqual([start(), start()], [["at1 at1 at1"]] * 2, self.errors)
        self.write({"../images/a.txt": "z"})
        self.assertEqual(start(), ["zt2 zt2 zt2"], self.errors)
        self.write({"in/tables/t.txt": "u"})
        self.assertEqual(start(), ["zu3 zu3 zu3"], self.errors)


class Mistakes(WithData):
    def test_errors(self):
        cases = {
            "data='../none'": "there is no folder %s/none" % self.top,
            "data='../images/a.txt'": "is a file, so name its folder",
            "data=[3]": "use the path of a folder",
            "data='~'": "has your whole home folder",
            "data='..'": "contains the folder %s" % self.folder,
            "data=['../images', '../images/sub']": "sub is inside of %s" % self.images,
            "data='../images', folder=False": "data needs a folder",
            "data=[os.makedirs('many/%d' % n) or 'many/%d' % n for n in range(17)]": "The limit is 16",
        }
        lines = self.script("def nothing(): pass", """
            for options in sys.argv[1:]:
                try:
                    eval("pytasks.Executor(%s)" % options).submit(nothing).result()
                except ValueError as err:
                    print(err)
        """, *cases)
        self.assertEqual(len(lines), len(cases), lines)
        for want, got in zip(cases.values(), lines):
            self.assertIn(want, got)


class Nodes(WithData):
    disk = os.environ.get("SHARED")

    def test_data_outlasts_its_first_node(self):
        """The nodes share the folder, but with data it must travel, or calls could write there."""
        for path in self.top, self.folder, *self.top.rglob("*"):
            path.chmod(0o777)
        self.witness.actions["n3"] = lambda: ask("kill 0")
        lines = self.script("""
            @pytasks.task
            def look(name):
                meet(name)
                try:
                    write("in/tables/t.txt", "x")
                except OSError:
                    return read("../images/a.txt") + read("in/tables/t.txt")
        """, """
            pytasks.connect(data=["../images", "in/tables"])
            print(*[look.options(where={"name": name}).remote(name) for name in ("n3", "n2")])
        """)
        self.assertEqual(lines, ["at at"], self.errors)
        self.assertEqual(self.files()["in/tables/t.txt"], "t")


if __name__ == "__main__":
    unittest.main()
