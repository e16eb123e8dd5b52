"""Runs small programs in a folder of their own."""

import os
import subprocess
import sys
import tempfile
import textwrap
import unittest

# The programs import this. It is a module of their project, like any other.
CHECKS = """
import io, zipfile
import pytasks

def same(task, *args):
    got, want = task.remote(*args), task(*args)
    assert got == want, (got, want)
    return got

def same_call(fn, *args):
    with pytasks.Executor(1) as pool:
        got, want = pool.submit(fn, *args).result(), fn(*args)
    assert got == want, (got, want)
    return got

def error_of(call, *args):
    import traceback
    try:
        got = call(*args)
    except Exception:
        return traceback.format_exc()
    raise AssertionError("got %r, want an error" % (got,))

def scripts():
    "Returns the files of each script that this program has made."
    archives = [zipfile.ZipFile(io.BytesIO(script.archive)) for script in pytasks._program.script._scripts.values()]
    return [{name: archive.read(name) for name in archive.namelist()} for archive in archives]
"""


class ProgramTest(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = os.path.realpath(folder.name)
        self.write({"checks.py": CHECKS})

    def write(self, files):
        for name, text in files.items():
            path = os.path.join(self.folder, name)
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "wb") as file:
                file.write(text if isinstance(text, bytes) else textwrap.dedent(text).lstrip("\n").encode())

    def command(self, *command, paths=(), stdin="", **variables):
        """Returns the standard output and error of a command that must succeed. paths are added to PYTHONPATH."""
        paths = [os.environ["PYTHONPATH"], *(os.path.join(self.folder, path) for path in paths)]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths), **variables}
        done = subprocess.run(
            command, cwd=self.folder, env=environment, input=stdin, capture_output=True, text=True, timeout=120,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout.strip(), done.stderr

    def python(self, *args, **options):
        return self.command(sys.executable, *args, **options)

    def quiet(self, *args, **options):
        """Runs Python, and returns its output. It must not warn."""
        output, warnings = self.python(*args, **options)
        self.assertRegex(warnings, r"\A(pytasks: the run \S+ (reused \d|computes calls again).*\n)*\Z")
        return output

    def cli(self, *args, **options):
        return self.command(os.environ["PYTASKS_BIN"], *args, "--addr", os.environ["PYTASKS_ADDR"], **options)[0]
