"""Programs, packs and commands that use a folder of the node, before and after it is opened to tasks."""

import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

DISK, OUT = os.environ["NODE_FOLDER"] + "/disk", os.environ["NODE_FOLDER"] + "/write/out"
ADVICE = "`pytasks up --shared %s`, or start the nodes with --task-read or --task-write" % DISK
HEAD = """\
import configparser, glob, os, pathlib, sys, warnings
import pytasks
warnings.showwarning = lambda message, *more: print("warning:", message)
DISK, OUT = %r, %r

def name_in(path):
    settings = configparser.ConfigParser()
    settings.read([path])
    return settings.get("site", "name", fallback=None)

def library(folder):
    "Stands for an installed package that tries a file of its own."
    scope = {"__name__": "library", "__file__": "/usr/lib/library.py"}
    exec("def probe():\\n try: open(%%r)\\n except OSError: pass" %% (folder + "/site.cfg"), scope)
    scope["probe"]()
""" % (DISK, OUT)
FORMS = {"": "pytasks.Executor(1).submit(f).result()", "@pytasks.task\n": "f.remote()"}


class Case(unittest.TestCase):
    def run_in_folder(self, source, *command):
        with tempfile.TemporaryDirectory() as folder:
            pathlib.Path(folder, "site").mkdir()
            pathlib.Path(folder, "site/main.py").write_text(HEAD + source)
            done = subprocess.run(command, cwd=folder + "/site", capture_output=True, text=True, timeout=120)
        return done.stdout + done.stderr

    def cli(self, *args, source=""):
        return self.run_in_folder(source, os.environ["PYTASKS_BIN"], *args)

    def exec(self, command):
        said = self.cli("exec", "--shared", os.environ["NODE_FOLDER"], command)
        return "".join(line for line in said.splitlines(True) if "commands get only the files" not in line)

    def check(self, expression, pattern):
        """Checks what a program prints whose call returns the expression."""
        for decorator, call in FORMS.items():
            with self.subTest(expression, call=call):
                source = "%sdef f():\n    return %s\nif __name__ == '__main__':\n    print(%s)\n"
                output = self.run_in_folder(source % (decorator, expression, call), sys.executable, "-B", "main.py")
                self.assertRegex(output, pattern)

    def install(self, top=""):
        task = "@pytasks.task\ndef name() -> str:\n    return str(name_in(DISK + '/site.cfg'))\n"
        return self.cli("pack", "install", ".", "--name", "lab", source=top + "\n" + task)


class Closed(Case):
    def test_swallowed_errors(self):
        warning = "^warning: .*f was denied access to %s.*%s\n" % (DISK, ADVICE)
        self.check("glob.glob(DISK + '/*')", warning + r"\[\]\n$")
        self.check("name_in(DISK + '/site.cfg')", warning + "None\n$")
        self.check("library(DISK)", warning + "None\n$")
        self.check("name_in(DISK + '/.hidden/site.cfg')", "denied access to .*hidden")

    def test_errors(self):
        self.check("open(DISK + '/new', 'w')", "(?s)PermissionError.*" + ADVICE)
        self.check("name_in(DISK + '/site.cfg').upper()", "(?s)AttributeError.*" + ADVICE)
        self.check("open(DISK + '/../read/data', 'a')", "--task-write")

    def test_no_noise(self):
        self.check("library(DISK + '/.hidden')", "(?s)^(?!.*denied).*None\n$")  # this machine has it, too
        self.check("name_in(DISK + '/none.cfg') or glob.glob('/nowhere/*')", r"^\[\]\n$")
        self.check("__import__('tempfile').gettempdir() and None", "^None\n$")

    def test_commands(self):
        for command in "cat %s/site.cfg", "cat %s/site.cfg | wc -l", "cat %s/*.cfg", "echo > %s/new":
            with self.subTest(command):
                output = self.exec(command % DISK)
                self.assertIn(ADVICE, output)
                self.assertNotIn("--input", output)

    def test_packs(self):
        self.assertRegex(self.install("name_in(DISK + '/site.cfg').upper()"), "cannot be imported.*site.cfg.*" + ADVICE)
        self.assertRegex(self.install("name_in(DISK + '/site.cfg')"), "(?i)warning.*site.cfg.*" + ADVICE)
        self.assertNotIn("denied", self.install("library(DISK + '/.hidden')"))
        self.assertIn(ADVICE, self.cli("run", "lab.main.name", "--wait", "--logs"))


class OtherOwner(Case):
    def test_folder_of_the_caller(self):
        self.check("open(OUT + '/0.txt', 'w')", "--task-user NAME")
        self.assertIn("--task-user NAME", self.exec("echo > %s/0.txt" % OUT))


class Opened(Case):
    def test_all_works(self):
        self.check("name_in(glob.glob(DISK + '/*.cfg')[0])", "^lab\n$")
        self.check("pathlib.Path(OUT, '0.txt').write_text('a')", "^1\n$")
        self.assertEqual(self.exec("echo > %s/new; cat %s/*.cfg | wc -l" % (DISK, DISK)), "2\n")
        self.assertNotIn("denied", self.install("name_in(DISK + '/site.cfg').upper()"))
        self.assertIn('"lab"', self.cli("run", "lab.main.name", "--wait", "--logs"))


if __name__ == "__main__":
    unittest.main()
