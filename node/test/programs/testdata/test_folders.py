"""Each way to call takes the option folder. node/test/folders has the random programs and the faults."""

import os
import pathlib
import re
import textwrap
import unittest

from tools import ProgramTest

HEAD = """
import os, sys, time, warnings
from pathlib import Path
import pytasks
from pytasks import task
from checks import error_of

def copy(source, target, *earlier):
    Path(target).write_text(Path(source).read_text())
    return target

@task
def copy_task(source, target, *earlier):
    return copy(source, target)
"""


class FolderTest(ProgramTest):
    def job(self, main, definitions="", files={}):
        text = HEAD + textwrap.dedent(definitions) + '\nif __name__ == "__main__":\n'
        self.write({"a": "first", **files, "job.py": text + textwrap.indent(textwrap.dedent(main), "    ")})

    def text(self, name):
        return pathlib.Path(self.folder, name).read_text()


class Ways(FolderTest):
    def test_tasks(self):
        self.job("""
            with_folder = copy_task.options(folder=".")
            print(Path(with_folder.remote("a", "b")).read_text())
            print(list(with_folder.map(["a", "b"], ["c", "d"])), Path("d").read_text())
            chained = with_folder.submit(with_folder.submit("a", "e"), "f")
            last = with_folder.options(after=chained).submit("f", "g")
            print(last.result(), Path("g").read_text())
            print('folder="."' in error_of(copy_task.remote, "a", "h"))
            print("ZeroDivisionError" in error_of(fail.options(folder=".").remote), Path("failed").read_text())
            print(list(lines.options(folder=Path(".")).stream()))
            with_folder.submit("a", "unawaited")
        """, """
            @task
            def fail():
                return copy("a", "failed"), 1 / 0

            @task
            def lines():
                yield from open("a")
        """)
        output, _ = self.python("job.py")
        self.assertEqual(output, "first\n['c', 'd'] first\ng first\nTrue\nTrue first\n['first']")
        self.assertEqual(self.text("unawaited"), "first")

    def test_settings(self):
        self.job("""
            print(copy_task.remote("a", "b"), pytasks.Executor().submit(copy, "a", "c").result())
            print("FileNotFoundError" in error_of(copy_task.options(folder=False).remote, "a", "d"))
            pytasks.connect(folder="inner")
            print(copy_task.remote("inner/a", "inner/b"), beside.remote())
            with pytasks.workflow("w"):
                print("cannot have a folder" in error_of(copy_task.submit, "a", "e"))
                copy_task.options(folder=False).submit("a", "e")
        """, """
            @task
            def beside():
                return (Path(__file__).parent / "inner/b").read_text()
        """, {"pyproject.toml": '[tool.pytasks]\nfolder = "."\n', "inner/a": "inner"})
        self.assertEqual(self.python("job.py")[0], "b c\nTrue\ninner/b inner\nTrue")
        self.assertEqual(self.text("b") + self.text("c"), "firstfirst")

    def test_each_call_has_the_files_of_its_moment(self):
        self.job("""
            def items():
                for number in range(5):
                    Path("a").write_text(str(number))
                    yield "a"

            with pytasks.Executor(1, folder=".") as pool:
                futures = [pool.submit(read, name) for name in items()]
                print(*(future.result() for future in futures), *pool.map(read, items()))
                futures = [pool.submit(copy, *names) for names in ("ab", "bc", "cd")]
            with pytasks.Executor(folder=".") as pool:
                print(pool.submit(read, pool.submit(copy, pool.submit(copy, "d", "e"), "f")).result())
            with pytasks.Pool(folder=".") as pool:
                print(*pool.imap(read, items()))
                os.mkdir("inner"), os.chdir("inner")
                print(pool.apply(read, ["../a"]), pool.apply(os.getcwd) == os.getcwd())
        """, """
            def read(name):
                return Path(name).read_text()
        """)
        self.assertEqual(self.quiet("job.py"), "0 1 2 3 4 0 1 2 3 4\n4\n0 1 2 3 4\n4 True")

    def test_the_calls_of_a_call_have_its_folder(self):
        self.job("""
            print(outer.options(folder=".").remote(), Path("d").read_text())
        """, """
            @task
            def outer():
                Path("b").write_text("second")
                with pytasks.Executor() as pool:
                    return Path(pool.submit(copy, copy_task.remote("b", "c"), "d").result()).read_text()
        """)
        self.assertEqual(self.quiet("job.py"), "second second")

    def test_the_working_directory_beside_the_folder(self):
        self.job("""
            for name in "src", "docs":
                os.mkdir(name), os.chdir(name)
                print(copy_task.options(folder="../data").remote("../data/a", "../data/" + name))
                os.chdir("..")
            print("shutil.move" in error_of(move.options(folder=".").remote))
        """, """
            @task
            def move():
                import tempfile
                os.replace(tempfile.mkstemp()[1], "b")
                raise OSError("without a mount, there is no need for shutil.move")
        """, {"data/a": "inner"})
        self.assertEqual(self.quiet("job.py"), "../data/src\n../data/docs\nTrue")
        self.assertEqual(self.text("data/docs"), "inner")

    def test_imports(self):
        self.job("""
            print(look.options(folder=".").remote("plugin"))
        """, """
            import shop
            RATE = int(open("rate").read())

            @task
            def look(name):
                import importlib, pkgutil
                return RATE, shop.PRICE, pkgutil.get_data("shop", "../a").decode(), importlib.import_module(name).X
        """, {"rate": "3", "plugin.py": "X = 7", "shop/__init__.py": "PRICE = open('a').read()"})
        self.assertEqual(self.python("job.py")[0], "[3, 'first', 'first', 7]")


class Keys(FolderTest):
    def test_a_cached_result_is_for_one_content(self):
        self.job("""
            print(stamp.options(folder=".").remote())
        """, """
            @task(cache=True)
            def stamp():
                return Path("a").read_text() + str(time.time())
        """)
        first = self.quiet("job.py")
        self.write({"a": "first"})
        self.assertEqual(self.quiet("job.py"), first)
        self.write({"a": "other"})
        self.assertRegex(self.quiet("job.py"), "^other")

    def test_a_cached_result_brings_its_files_again(self):
        self.job("""
            for color in "red", "blue", "red", "blue":
                paint.options(folder=".").remote(color)
                print(Path("plot").read_text()), os.remove("plot")
        """, """
            @task(cache=True)
            def paint(color):
                Path("plot").write_text(color)
        """)
        self.assertEqual(self.quiet("job.py").split(), ["red", "blue"] * 2)

    def test_a_named_run(self):
        self.job("""
            with pytasks.run(os.path.basename(os.getcwd())):
                print(list(note.options(folder=".").map([1, 2])), pytasks.Pool(folder=".").map(note, [3]))
        """, """
            @task
            def note(number):
                with open("log", "a") as log:
                    print(number, file=log)
                return Path("a").read_text() + str(time.time())
        """)
        first = self.python("job.py")[0]
        self.assertEqual((self.python("job.py")[0], sorted(self.text("log").split())), (first, ["1", "2", "3"]))
        os.remove(self.folder + "/log")
        self.assertEqual((self.python("job.py")[0], sorted(self.text("log").split())), (first, ["1", "2", "3"]))
        self.write({".pytasksignore": "summary", "summary": ""})
        self.assertEqual(self.python("job.py")[0], first)
        self.write({"a": "other"})
        output, warnings = self.python("job.py")
        self.assertNotIn("first", output)
        self.assertIn("./a has changed", warnings)


class Refusals(FolderTest):
    def test_options(self):
        self.job("""
            for value in "~", "/", "nowhere", "a", True, "":
                print(error_of(lambda: pytasks.Pool(folder=value)).splitlines()[-1].partition(": ")[2][:60])
        """)
        lines = self.quiet("job.py").splitlines()
        for line, want in zip(lines, ["whole home"] * 2 + ["no folder"] * 2 + ["use the path"] * 2):
            self.assertIn(want, line)

    def test_the_advice_works(self):
        self.job("""
            import re
            for _ in range(3):
                with warnings.catch_warnings(record=True) as caught, pytasks.Pool(folder=".") as pool:
                    warnings.simplefilter("always")
                    try:
                        print(pool.apply(look))
                    except ValueError as err:
                        caught = [err]
                for text in [str(getattr(one, "message", one)) for one in caught]:
                    print(re.search(r"add the line (.*) to .pytasksignore", text)[1], file=open(".pytasksignore", "a"))
        """, """
            def look():
                return [os.path.exists(name) for name in (".env", "deploy [key]", "env/lib")]
        """, {".env": "", "deploy [key]": "-----BEGIN OPENSSH PRIVATE KEY-----\n", "env/pyvenv.cfg": "", "env/lib": ""})
        os.symlink(os.path.dirname(__file__), self.folder + "/out")
        self.assertEqual(self.python("job.py")[0], "[False, False, False]\n[True, True, True]")

    def test_the_own_environment_is_not_named_as_missing(self):
        self.job("""
            sys.prefix = os.path.abspath("env")
            pytasks.Pool(folder=".").apply(abs, [1])
        """, files={"env/pyvenv.cfg": "", "other/pyvenv.cfg": ""})
        self.assertIn("not sending other: ", self.python("job.py")[1])

    def test_a_missing_file_gets_one_warning(self):
        self.job("""
            os.chdir("inner")
            error_of(pytasks.Pool(folder=".").apply, open, [os.path.abspath("../other/deep/b")])
        """, files={"inner/b": "", "other/deep/b": ""})
        warnings = self.python("job.py")[1]
        self.assertEqual(warnings.count("RuntimeWarning: "), 1, warnings)
        self.assertIn("looked for %s/other/deep/b, which" % self.folder, warnings)

    def test_a_write_beside_the_folder(self):
        self.job("""
            os.chdir("inner")
            error_of(pytasks.Pool(folder=".").apply, copy, ["b", "../new"])
            pytasks.Pool(folder="..").apply(copy, ["b", "../new"])
            print(Path("../new").read_text())
        """, files={"inner/b": "text"})
        out, warnings = self.python("job.py")
        self.assertEqual(out, "text")
        self.assertIn("pass a folder that contains both", warnings)

    def test_the_advice_names_the_file_with_the_rules(self):
        self.job("""
            os.chdir("inner")
            print(pytasks.Pool(folder="..").apply(os.path.exists, [".env"]))
        """, files={"inner/.env": ""})
        line, file = re.search(r"add a line such as (.*) to (.*)", self.python("job.py")[1]).groups()
        pathlib.Path(self.folder, "inner", file).write_text(line)
        self.assertEqual(self.quiet("job.py"), "True")

    def test_a_temporary_folder_of_the_program(self):
        self.job("""
            import tempfile
            with tempfile.TemporaryDirectory(dir=sys.argv[1] or None) as folder, pytasks.Pool(folder=".") as pool:
                pool.apply_async(copy, ["a", folder + "/b"]).wait()
                print(os.listdir(folder))
        """)
        self.assertIn('tempfile takes dir="."', self.python("job.py", "")[1])
        self.assertEqual(self.quiet("job.py", "."), "['b']")

    def test_a_global_file(self):
        main = 'pytasks.Pool(2, folder=".").map(note, "123"); print(*sorted(Path(out.name).read_text().split()))'
        definitions = 'out = open("out-{0}", "{0}")\ndef note(n): print(n, file=out, flush=True)\n'
        self.job(main, definitions.format("w"))
        self.assertIn('open it with the mode "a"', self.python("job.py")[1])
        self.job(main, definitions.format("a"))
        self.assertEqual(self.quiet("job.py"), "1 2 3")

    def test_a_large_folder_is_refused_before_it_is_read(self):
        self.job("""
            open("huge", "w").truncate(1 << 40)
            print(error_of(pytasks.Pool(folder=".").map, abs, [1]).splitlines()[-1])
        """)
        self.assertRegex(self.quiet("job.py"), r"The largest are huge \(1099512 MB\).*\.pytasksignore")


if __name__ == "__main__":
    unittest.main()
