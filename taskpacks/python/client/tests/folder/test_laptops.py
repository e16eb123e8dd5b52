"""The conventions of Macs and of Windows, as far as Linux can show them. node/test/laptops uses Windows Python."""

import os
import pathlib
import pickle
import subprocess
import sys
import tempfile
import textwrap
import time
import unittest
from unittest import mock

from pytasks._base import conventions, file_names
from pytasks._program import options, pickling
from pytasks._values import exact

WINDOWS, MAC = "windows,case,encoding=cp1252", "case,forms"
START = """
import os, pathlib, sys  # a .pth file may have loaded pathlib
from pytasks._program.laptop import at_start
at_start()
assert "pytasks" not in sys.modules
import fnmatch, glob, gzip, io, locale, pickle, posixpath, shutil, sqlite3, subprocess, tempfile
from pathlib import Path, PurePosixPath
def same(got, want):
    assert got == want, "got %r, want %r" % (got, want)
"""


class FormsTest(unittest.TestCase):
    def test_paths_there_and_back(self):
        for windows, node in {
            r"C:\a\b": "/C/a/b", "C:\\": "/C/", r"\\host\share\x": "/UNC/host/share/x", r"a\b": "a/b", r"\mnt": "/mnt",
        }.items():
            self.assertEqual(conventions.from_windows(windows), node)
            self.assertEqual(conventions.to_windows(node), windows.replace("\\", "/"))
        self.assertEqual(conventions.from_windows(r"\\?\d:\x"), "/D/x")
        self.assertEqual(conventions.from_windows(r"\\?\UNC\host\share"), "/UNC/host/share")

    def test_stored_paths_of_windows(self):
        for parts in ("data", "a.csv"), ("data\\a.csv",):
            stored = b"cpathlib\nWindowsPath\n" + pickle.dumps(parts, 0)[:-1] + b"R."
            loaded = pickling.load(pickling.Parcel([stored], [], [], {}), is_worker=True)
            self.assertEqual(loaded, pathlib.Path("data/a.csv"))
        tag = {**exact.encode(pathlib.Path("C:\\a"), "x", 100), "type": "WindowsPath"}
        self.assertEqual(exact.decode(tag), pathlib.Path("/C/a"))

    def test_rule_of_a_time_zone(self):
        self.addCleanup(time.tzset)
        for rule in "STD-1:00DST-2:00,M3.5.0/2:00,M10.5.0/3:00", "STD3:30DST2:30,M10.1.6/0:00,M4.2.0/3:00", "STD-5:45":
            with mock.patch.dict(os.environ, TZ=rule):
                time.tzset()
                self.assertEqual(options.rule_of_year.__wrapped__(), rule)

    def test_names_on_windows(self):
        with mock.patch.object(file_names, "ILLEGAL", file_names.ON_WINDOWS):
            for name, want in {
                "a:b": "a%3Ab", "..\\x": "..%5Cx", "a. ": "a.%20", "Con.txt": "Co%6E.txt", "nul .a.b": "nu%6C .a.b",
                "com\xb9": "com%C2%B9", "a\n": "a%0A", "\udcff": "%FF", "cons.txt": "cons.txt", "100%": "100%",
                "?" * 250 + ".csv": ("%3F" * 84)[:251] + ".csv",
            }.items():
                self.assertEqual(file_names.legal(name), want)
        self.assertEqual(file_names.first_free("a.txt", lambda name: name not in ("a.txt", "a~2.txt")), "a~3.txt")


class NodeTest(unittest.TestCase):
    def run_as(self, words, source):
        """Returns what a program prints on standard error."""
        with tempfile.TemporaryDirectory() as folder:
            os.mkdir(folder + "/data")
            for name, content in {"a.csv": "1", "B.csv": "2", "e\u0301.txt": "Jos\xe9"}.items():
                pathlib.Path(folder, "data", name).write_bytes(content.encode())
            pathlib.Path(folder, "main.py").write_text(START + textwrap.dedent(source))
            env = {**os.environ, conventions.VARIABLE: words, "PYTHONUTF8": "1"}
            done = subprocess.run([sys.executable, "main.py"], cwd=folder, env=env, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stderr

    def test_windows(self):
        self.assertEqual(self.run_as(WINDOWS, r"""
            same(open(r"DATA\A.csv").read() + Path(r"data\b.CSV").read_text(), "12")
            same((os.path.isfile(r"data\a.csv"), Path("Data/A.csv").exists(), os.path.exists(r"data\c")), (1, 1, 0))
            same(glob.glob(r"data\[a-b]*.CSV"), ["data/a.csv", "data/B.csv"])
            same(sorted(Path().glob(r"Data\*.CSV")), [Path("data/a.csv"), Path("data/b.csv")])
            same([path.name for path in Path().rglob("b.*")], ["B.csv"])
            same(fnmatch.filter(os.listdir("data"), "*.CSV"), ["a.csv", "B.csv"])
            same((os.path.split(r"C:\a\b"), os.path.basename("a/b")), (("C:\\a", "b"), "b"))
            same((Path("a") / r"b\c").parts + Path(r"C:\x").parts, ("a", "b", "c", "/", "C", "x"))
            same((PurePosixPath("a\\b", "c").parts, posixpath.basename("a\\b")), (("a\\b", "c"), "a\\b"))
            same(pickle.loads(b"cpathlib\nWindowsPath\n(Va\nVb\ntR."), Path("a/b"))
            for value in Path("a/b"), open, os.stat, os.path.join:
                same(pickle.loads(pickle.dumps(value)), value)

            os.makedirs(r"out\deep")
            Path(r"out\deep\a").write_text("\xe9\n")
            with gzip.open(r"out\z", "wt") as file, open("out/run.sh", "w") as script:
                print("\xe9", file=file), print("echo", file=script)
            with tempfile.NamedTemporaryFile("w", dir="out", delete=False) as temporary:
                temporary.write("\xe9\n")
            shutil.copytree("OUT", r"copy\out")
            for content in Path("copy/out/deep/a"), Path(temporary.name):
                same(content.read_bytes(), b"\xe9\r\n")
            same((gzip.open("out/z").read(), Path("out/run.sh").read_bytes()), (b"\xe9\r\n", b"echo\n"))
            same(open(glob.glob("data/*.txt")[0]).read(), "Jos\xc3\xa9")
            same((os.linesep, locale.getpreferredencoding()), ("\r\n", "cp1252"))
            same(subprocess.run(["cat"], input="\u20ac\n", text=True, capture_output=True).stdout, "\u20ac\n")
            assert isinstance(sys.stdout, io.TextIOWrapper) and shutil.rmtree.avoids_symlink_attacks
            sqlite3.connect(r"out\db").execute("create table t(a)")
            shutil.rmtree(r"COPY\out")
            same((os.listdir("copy"), os.path.exists("out/db")), ([], True))
        """), "")

    def test_mac(self):
        self.assertEqual(self.run_as(MAC, r"""
            same(Path("Data/\xc9.txt").read_text(), "Jos\xe9")
            same((glob.glob("DATA/a.*"), glob.glob("data/*.CSV")), (["DATA/a.csv"], []))
            for name in "data/A.csv", "new", "NEW", "a\\b":
                Path(name).write_text(name + "\n")
            os.rename("data/B.csv", "data/b.csv")
            same(sorted(os.listdir("data")), ["a.csv", "b.csv", "e\u0301.txt"])
            same(sorted(os.listdir()), ["NEW", "a\\b", "data", "main.py", "new"])
            same(Path("data/a.csv").read_bytes(), b"data/A.csv\n")
        """), "")

    def test_says_what_stays_different(self):
        told = self.run_as(WINDOWS, r"""
            [path.split("\\")[-1] for path in glob.glob("data/*")]
            laptop, laptop.script = os._pytasks_laptop, __file__
            laptop.check_arguments(["a\\b".split(os.sep)])
            laptop.check_result({"key": [str(Path("a", "b"))]})
            assert "backslash in data\\\\A.csv" in laptop.hint_for("cannot open %r" % r"data\A.csv")
            assert laptop.hint_for("cannot open data/A.csv.").endswith("write it as data/a.csv")
            same(laptop.hint_for("cannot open data/a.csv or data\\none"), "")
        """)
        for part in "main.py looks for a backslash", "looks for os.sep", "returned a path as a string":
            self.assertEqual(told.count(part), 1, told)

    def test_says_when_a_program_looks_for_a_backslash(self):
        for code, is_told in {
            r"p.replace('data\\', 'out\\')": True, r"r'data\a' in p": True, r"{'data\\a': 1}.get(p)": True,
            r"re.findall(r'\\(.*)', p)": True, r"re.findall(r'\d', p)": False, r"p.replace('\\', '/')": False,
            r"re.split(r'[\\/]', p)": False, r"os.path.exists(r'data\a')": False,
        }.items():
            told = self.run_as(WINDOWS, "import re; [%s for p, _, _ in os.walk('data')]" % code)
            self.assertEqual("may use other files than on your machine" in told, is_told, code)

    def test_library_functions_ignore_case(self):
        self.assertEqual(self.run_as(WINDOWS, r"""
            import tarfile
            same(os.path.relpath(r"DATA\a.csv", "data"), "a.csv")
            same(os.path.commonpath([r"data\a", r"Data\b"]), "data")
            same(os.path.normcase("AB"), "ab")
            same(Path("DATA/A.CSV").resolve().name, "a.csv")
            same(shutil.ignore_patterns("B*")(".", ["a.txt", "b.txt"]), {"b.txt"})
            with tarfile.open("t.tar", "w") as tar:
                tar.add(r"data\a.csv")
                same(tar.getnames(), ["data/a.csv"])
            same(b"\xe9".decode("mbcs"), "\xe9")
            try:
                Path("t.tar").rename("data/A.csv")
            except FileExistsError:
                os.close(os.open("t.tar", os.O_RDONLY | os.O_BINARY))
            os.replace("t.tar", "data/A.csv")
        """), "")


if __name__ == "__main__":
    unittest.main()
