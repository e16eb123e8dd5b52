"""A named run computes a call again if, and only if, a file that it may have read has changed."""

import os
import shutil
import unittest

from support import Case

IS_BLIND = "blind" in os.environ["MACHINE"]  # then any file counts

WAYS = {
    "plain": "read('plain')",
    "child": "subprocess.getoutput('cat child')",
    "binary": "subprocess.call('./binary')",
    "size": "os.path.getsize('size')",
    "new/deep/file": "subprocess.call(['test', '-e', 'new/deep/file'])",
    "listed/b": "sorted(os.listdir('listed'))",
    "many/7": "''.join(read('many/%d' % n) for n in range(600))",
    "link": "read('link/file')",
    "late.py": "__import__('importlib.util').util.find_spec('la' + 'te') is None",
}


class Reads(Case):
    def setUp(self):
        super().setUp()
        self.run_name = "run-" + os.urandom(4).hex()

    def test_each_way_to_read(self):
        names = ["plain", "child", "size", "listed/a", "one/file", "two/file", *("many/%d" % n for n in range(600))]
        self.write({name: name for name in names})
        (self.folder / "link").symlink_to("one")
        shutil.copy("/bin/true", self.folder / "binary")

        def start(**env):
            lines = self.story("""
                def look(code):
                    meet(code)
                    return eval(code)
            """, """
                for code in sys.argv[2:]:
                    with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                        print(named.submit(look, code).result() == eval(code))
                append("written by the program", "line\\n")
            """, self.run_name, *WAYS.values(), **env)
            return lines, {self.witness.runs[code] for code in WAYS.values()}

        right = ["True"] * len(WAYS)
        self.assertEqual(start(), (right, {1}))
        self.write({"unrelated": "", "listed/a": "other content"})
        self.assertEqual(start(), (right, {1 + IS_BLIND}), self.errors)
        self.write({name: "# a new content" for name in WAYS if name != "link"})
        (self.folder / "link").unlink()
        (self.folder / "link").symlink_to("two")
        shutil.copy("/bin/false", self.folder / "binary")
        self.assertEqual(start(PYTASKS_REUSE="any"), (["False"] * len(WAYS), {1 + IS_BLIND}), self.errors)
        self.assertEqual(start(), (right, {2 + IS_BLIND}), self.errors)
        self.assertRegex(self.errors, "reused 0 .* %s" % ("the folder" if IS_BLIND else "./plain, ./child"))

    def test_what_a_worker_remembers(self):
        for text in "old", "new", "new":
            self.write({"table": text})
            got = self.story("""
                import functools

                remembered = functools.lru_cache()(read)

                @pytasks.task
                def look(n: int) -> str:
                    meet("call")
                    return remembered("table")

                def plain(n):
                    meet("call")
                    return remembered("table")
            """, """
                with pytasks.run(sys.argv[1]):
                    print(*pool.map(plain, range(8)), *look.options(folder=".").map(range(8)))
            """, self.run_name)
            self.assertEqual(got, [" ".join([text] * 16)])
        self.assertEqual(self.witness.runs["call"], 32, self.errors)

    def test_a_file_that_stays_open_and_bytecode(self):
        for second, answer in ("b", "1"), ("c", "1"), ("c", "22"):
            self.write({"tool.py": "print(%s)" % answer})
            got = self.story("""
                def look():
                    sys.kept = getattr(sys, "kept", None) or os.open("table", os.O_RDWR)
                    return os.pread(sys.kept, 1, 0).decode()

                def start(n):
                    return subprocess.getoutput("python3 -Ec 'import tool'")
            """, """
                with pytasks.Executor(1, folder=".", run=sys.argv[1]) as named:
                    for text in "a", sys.argv[2]:
                        write("table", text)
                        print(named.submit(look).result())
                for n in range(3):
                    with pytasks.Executor(folder=".", run=sys.argv[1], max_tasks_per_child=1) as named:
                        print(named.submit(start, n).result())
            """, self.run_name, second)
            self.assertEqual(got, ["a", second, answer, answer, answer], self.errors)

    def test_a_file_that_another_run_has_replaced(self):
        for run, text in ("a", "5"), ("b", "7"), ("a", "5"):
            got = self.story("", """
                with pytasks.run(sys.argv[1]):
                    pool.submit(write, "between", sys.argv[2]).result()
                    print(pool.submit(read, "between").result())
            """, self.run_name + run, text)
            self.assertEqual((got, self.files()), ([text], {"between": text}), self.errors)

    @unittest.skipIf(IS_BLIND, "the first stage may have read its own file")
    def test_a_new_second_stage_after_a_first_one_that_reads_much(self):
        self.write({"many/%d" % n: "" for n in range(600)})
        for end in "12":
            got = self.story("""
                def first(text):
                    write("between", text + "".join(read("many/%d" % n) for n in range(600)))

                def second(end):
                    return read("between") + end
            """, """
                with pytasks.Executor(folder=".", run=sys.argv[1], max_tasks_per_child=1) as named:
                    for text in "ab":
                        named.submit(first, text).result()
                        print(named.submit(second, sys.argv[2]).result())
            """, self.run_name, end)
            self.assertEqual(got, ["a" + end, "b" + end], self.errors)

    def test_the_advice_for_a_file_that_is_ahead(self):
        def start(end):
            return self.story("""
                def add(text):
                    write("state", (read("state") if os.path.exists("state") else "") + text)

                def look(end):
                    return read("state") + end
            """, """
                with pytasks.Executor(folder=".", run=sys.argv[1], max_tasks_per_child=1) as named:
                    for text in "ab":
                        named.submit(add, text).result()
                        print(named.submit(look, sys.argv[2]).result())
            """, self.run_name, end)

        start("1")
        start("2")
        self.assertIn("move this file away, and start again", self.errors)
        (self.folder / "state").rename(self.top / "state")
        self.assertEqual(start("2"), ["a2", "ab2"], self.errors)

    def test_files_between_stages(self):
        """Equal calls find other files, which the program and other calls have written."""
        for texts in "ab", "ab", "ac", "ab":
            self.witness.runs.clear()
            got = self.story("""
                def both():
                    meet("call")
                    return read("of program") + read("of call")
            """, """
                with pytasks.run(sys.argv[1]):
                    for text in sys.argv[2]:
                        write("of program", "p")
                        pool.submit(write, "of call", text).result()
                        first = pool.submit(both)
                        write("of program", text)
                        print(first.result(), pool.submit(both).result())
            """, self.run_name, texts)
            self.assertEqual(got, ["p%s %s" % (text, text * 2) for text in texts], self.errors)
        self.assertLessEqual(self.witness.runs["call"], 4 if IS_BLIND else 2, self.errors)


if __name__ == "__main__":
    unittest.main()
