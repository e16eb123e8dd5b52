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

    def test_unknown_system_call(self):
        for text in "old", "new":
            self.write({"any": text})
            self.story("""
                import ctypes

                def look():
                    meet("look")
                    return ctypes.CDLL(None).syscall(999)
            """, """
                with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                    assert named.submit(look).result() == -1
            """, self.run_name)
        self.assertEqual(self.witness.runs["look"], 2, self.errors)

    def test_what_a_worker_remembers(self):
        for text in "old", "new", "new":
            self.write({"table": text})
            os.utime(self.folder / "table", (1, 1))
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

    def steps(self, *starts):
        """Starts a program once for each text, and returns what the last start prints. Each word is a call."""
        for words in starts:
            got = self.story("""
                def look(*_):
                    meet("look")
                    return read("state")

                def add(text):
                    meet("add")
                    write("state", read("state") + text)
                    return "-"
            """, """
                with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                    for word in sys.argv[2:]:
                        if word == "die":
                            os._exit(0)
                        try:
                            print(named.submit(add if word[0] == "+" else look, word[1:]).result(), flush=True)
                        except RuntimeError as err:
                            sys.exit(print(err))
            """, self.run_name, *words.split())
        return " ".join(got)

    def test_what_an_earlier_start_has_written_is_input(self):
        for starts in ("look", "+a"), ("look +a",), ("look die", "+a die"):
            with self.subTest(starts):
                self.run_name += "x"
                self.write({"state": "0"})
                self.assertEqual(self.steps(*starts, "look"), "0a", self.errors)

    def test_a_call_changes_its_own_file_once(self):
        self.write({"state": "0"})
        self.assertEqual(self.steps("+a look", "+a look"), "- 0a", self.errors)
        self.assertEqual(self.witness.runs, {"add": 1, "look": 1})
        if not IS_BLIND:  # once a call has seen the file, it is the input of the next one
            self.assertEqual(self.steps("lookfirst +a look"), "0a - 0aa", self.errors)

    def test_an_interrupted_start_is_continued(self):
        self.write({"state": "0"})
        self.assertEqual(self.steps("look +a die", "look +a look +b die", "look +a look +b look"), "0 - 0a - 0ab")
        self.assertEqual(self.witness.runs, {"add": 2, "look": 3})

    @unittest.skipIf(IS_BLIND, "nobody knows which file the first call has read")
    def test_a_start_that_does_not_continue(self):
        self.write({"state": "0"})
        self.assertEqual(self.steps("look +a die", "look"), "0")
        self.assertIn("state as it was before an interrupted start changed it", self.errors)
        self.assertEqual(self.steps("look"), "0a", self.errors)

    def test_a_new_call_gets_no_file_from_the_future(self):
        self.write({"state": "0"})
        self.assertRegex(self.steps("+a +b die", "+a look +b"), "^- This call may have read state .* Start the program")
        self.assertIn("state keeps what later calls have written", self.errors)
        self.assertEqual(self.steps("+a look +b"), "- 0aba -", self.errors)
        self.assertEqual(self.files(), {"state": "0abab"})

    def test_the_newest_file(self):
        self.write({"a": "", "b": ""})
        os.utime(self.folder / "a", (1, 1))
        for want in "bba":
            if want == "a":
                (self.folder / "a").touch()
            got = self.story("""
                def newest():
                    meet("call")
                    return max("ab", key=os.path.getmtime)
            """, """
                with pytasks.run(sys.argv[1]):
                    print(pool.submit(newest).result())
            """, self.run_name)
            self.assertEqual(got, [want], self.errors)
        self.assertEqual(self.witness.runs["call"], 2)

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
