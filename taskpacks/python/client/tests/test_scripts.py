"""Tests of the code that the client sends. They need no node."""

import contextlib
import importlib
import io
import linecache
import os
import sys
import tempfile
import time
import unittest
import unittest.mock
import zipfile

from pytasks._calls.locate import locate, send_script
from pytasks._program import script


class Notebook:
    """Runs cells as IPython does."""

    def __init__(self):
        self.scope = {"__name__": "__main__", "In": [""]}

    def run(self, cell):
        file = "<cell %d of %d>" % (len(self.scope["In"]), id(self))
        linecache.cache[file] = len(cell), None, cell.splitlines(True), file
        self.scope["In"].append(cell)
        exec(compile(cell, file, "exec"), self.scope)

    def sent(self, task):
        """Returns the files that the cluster gets for a task."""
        return files_of(self.scope[task])


def files_of(fn):
    _, release = locate(fn.remote.__self__)
    archive = zipfile.ZipFile(io.BytesIO(script._scripts[release].archive))
    return {name: archive.read(name).decode() for name in archive.namelist()}


class ScriptsTest(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(folder.name)
        sys.path.insert(0, os.getcwd())
        self.addCleanup(sys.path.pop, 0)

    def write(self, name, text):
        with open(name, "w", newline="") as file:
            file.write(text)
        importlib.invalidate_caches()
        self.addCleanup(sys.modules.pop, name[:-3], None)

    def test_reload(self):
        self.write("phys.py", "def z(): return 1\n")
        notebook = Notebook()
        notebook.run("import phys\nfrom pytasks import task\n@task\ndef f(): return phys.z()\n")
        self.assertIn("return 1", notebook.sent("f")["phys.py"])
        self.write("phys.py", "def z(): return 222\n")
        self.assertIn("return 1", notebook.sent("f")["phys.py"], "the notebook still has the old module")
        notebook.run("import importlib\nimportlib.reload(phys)\n")
        self.assertIn("return 222", notebook.sent("f")["phys.py"])

    def test_edit_before_first_call(self):
        self.write("sim.py", "from pytasks import task\n@task\ndef f(): return 1\n")
        import sim

        self.write("sim.py", "from pytasks import task\n@task\ndef f(): return 222\n")
        self.assertIn("return 1", files_of(sim.f)["sim.py"], "this process has the old function")
        importlib.reload(sim)
        self.assertIn("return 222", files_of(sim.f)["sim.py"])

    def test_edited_module(self):
        """The client does not know the old text of a module without tasks, so it warns."""
        with unittest.mock.patch("sys.dont_write_bytecode", False):
            self.write("phys.py", "def z(): return 1\n")
            self.write("sim.py", "import phys\nfrom pytasks import task\n@task\ndef f(): return phys.z()\n")
            import sim

            self.assertEqual(self.warnings_of(sim.f), "")
            os.utime("phys.py", (time.time() + 10, time.time() + 10))
            importlib.reload(sim)
            self.assertIn("phys.py has changed since this program imported it", self.warnings_of(sim.f))
            importlib.reload(sim.phys)
            self.assertEqual(self.warnings_of(sim.f), "")

    def test_module_that_only_the_task_imports(self):
        self.write("phys.py", "Z = 1\n")
        self.write("sim.py", "from pytasks import task\n@task\ndef f():\n    import phys\n    return phys.Z\n")
        import sim

        with unittest.mock.patch("pytasks._program.late.PATIENCE", 0):
            self.assertEqual(self.warnings_of(sim.f), "")
            self.write("phys.py", "Z = 22\n")
            self.assertIn("phys.py has changed, but calls keep", self.warnings_of(sim.f))
        self.assertEqual(files_of(sim.f)["phys.py"], "Z = 1\n")
        self.assertEqual((sim.f(), files_of(sim.f)["phys.py"]), (22, "Z = 22\n"))
        self.write("phys.py", "Z = 333\n")
        self.assertEqual((sim.f(), files_of(sim.f)["phys.py"]), (22, "Z = 22\n"))

    def test_module_that_the_program_imports_after_its_first_call(self):
        self.write("phys.py", "Z = 1\n")
        self.write("sim.py", "from pytasks import task\n@task\ndef f():\n    import phys\n    return phys.Z\n")
        import sim

        files_of(sim.f)
        self.assertEqual((sim.f(), files_of(sim.f)["phys.py"]), (1, "Z = 1\n"))
        self.write("phys.py", "Z = 22\n")
        importlib.reload(sys.modules["phys"])
        self.assertEqual(files_of(sim.f)["phys.py"], "Z = 22\n")

    def warnings_of(self, fn):
        with contextlib.redirect_stderr(io.StringIO()) as stderr:
            files_of(fn)
        return stderr.getvalue()

    def test_autoreload(self):
        self.write("phys.py", "def z(): return 1\n")
        notebook = Notebook()
        notebook.run("import phys\nfrom pytasks import task\n@task\ndef f(): return phys.z()\n")
        notebook.sent("f")
        sys.modules["IPython.extensions.autoreload"] = None
        self.addCleanup(sys.modules.pop, "IPython.extensions.autoreload")
        self.write("phys.py", "def z(): return 222\n")
        os.utime("phys.py", (time.time() + 1, time.time() + 1))  # the clock for files may tick only every few milliseconds
        self.assertIn("return 222", notebook.sent("f")["phys.py"])

    def test_dependencies_in_a_cell(self):
        notebook = Notebook()
        notebook.run("from pytasks import task\n@task\ndef f(): pass\n")
        self.assertNotIn("numpy", notebook.sent("f")["notebook.py"])
        notebook.run('# /// script\n# dependencies = ["numpy"]\n# ///')
        self.assertIn('# dependencies = ["numpy"]', notebook.sent("f")["notebook.py"])

    def test_schedule(self):
        self.write("night.py", "from pytasks import task\n@task(schedule='@daily')\ndef f(): pass\n")
        import night

        nodes = unittest.mock.Mock()
        nodes.request.return_value = {"tasks": [{"type": "night.main.f", "schedule": {"cron": "@daily"}}, {"type": "night.main.g"}]}
        _, release = locate(night.f.remote.__self__)
        with contextlib.redirect_stderr(io.StringIO()) as printed:
            send_script(script._scripts[release], nodes)
        self.assertEqual(
            printed.getvalue(),
            "pytasks: night.main.f has a schedule, which works only if you install the script: pytasks pack install night.py\n",
        )


if __name__ == "__main__":
    unittest.main()
