"""Runs small programs, to test what the client makes of their names, headers and decorators. They need no node."""

import http.server
import os
import subprocess
import sys
import tempfile
import threading
import unittest

import pytasks
from pytasks import Retry, task
from pytasks._base import stdlib

CLIENT = os.path.dirname(os.path.dirname(os.path.abspath(pytasks.__file__)))
DOUBLED = """
import functools
from pytasks import task

def doubled(fn):
    return functools.wraps(fn)(lambda x: 2 * fn(x))

def remotely(fn):
    return functools.wraps(fn)(lambda x: fn.remote(x))
"""


def run(files, *args):
    """Writes files to a new folder, runs Python there, and returns what it prints."""
    with tempfile.TemporaryDirectory() as folder:
        for name, text in files.items():
            os.makedirs(os.path.dirname(os.path.join(folder, name)), exist_ok=True)
            with open(os.path.join(folder, name), "w") as file:
                file.write(text)
        env = {"PYTHONPATH": CLIENT, "HOME": folder}
        done = subprocess.run([sys.executable, "-B", *args], cwd=folder, env=env, capture_output=True, text=True)
    return done.stdout + done.stderr


class ProgramsTest(unittest.TestCase):
    def test_every_library_name_is_taken(self):
        names = [name for name in stdlib.hidden_by(stdlib.modules_in(stdlib.FOLDER)) if name[0] != "_"]
        files = {name + ".py": "mine = True\n" for name in names}
        files["queue.py"] = """
import sys
early = (*sys.modules,)
import random
import pytasks
import json

@pytasks.task(timeout="1m")
def f(x: int):
    return x

if __name__ == "__main__":
    pytasks.connect("http://127.0.0.1:" + sys.argv[1], token="token", wait=0)
    try:
        list(f.map([1, 2]))
    except pytasks.ClusterError as err:
        print(err.status, random.mine, "json" in early or json.mine, sys.modules["random"] is random)
"""

        class Refuse(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                self.rfile.read(int(self.headers["Content-Length"]))
                self.send_error(400)

            def log_message(self, *_):
                pass

        with http.server.HTTPServer(("127.0.0.1", 0), Refuse) as server:
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            try:
                got = run(files, "-S", "queue.py", str(server.server_port))
            finally:
                server.shutdown()
        self.assertEqual(got, "400 True True True\n")

    def test_module_beside_a_member_of_a_package(self):
        files = {
            "app/__init__.py": "", "app/json.py": "",
            "app/jobs.py": "import json\nfrom pytasks import task\nfrom pytasks._calls.locate import _scripts, locate\n"
                           "@task\ndef f(): pass\n"
                           "print(b'app/' b'json.py' in _scripts[locate(f.map.__self__)[1]].archive)",
        }
        self.assertEqual(run(files, "-m", "app.jobs"), "False\n")
        self.assertEqual(run(files, "app/jobs.py"), "True\n")

    def test_decorators(self):
        refused = "TypeError: the cluster would run f without a decorator, because "
        plain = "@task\ndef f(x): return x\n"
        for code, want in [
            ("@doubled\n" + plain + "g = f", "sim.main.f"),
            ("@functools.lru_cache\n" + plain + "g = f", "sim.main.f"),
            (plain + "g = f = doubled(f)", "sim.main.f"),
            (plain + "g = f\nh = doubled(f)", "sim.main.f"),
            (plain + "g = doubled(f)", refused + "it is not at the definition"),
            (plain + "if __name__ == '__main__':\n    g = f = doubled(f)", refused + "it is not at the definition"),
            ("@doubled\n" + plain + "g = doubled(f)", refused + "g adds it after the definition"),
            ("@remotely\n" + plain + "g = f", refused + "it sends the task to the cluster itself"),
            ("@remotely\n" + plain + "g = f.__wrapped__", "sim.main.f"),
        ]:
            with self.subTest(code=code):
                self.assertIn(want, run({"sim.py": DOUBLED + code + "\nprint(g.options().type)"}, "sim.py"))

    def test_files_of_uv_go_along(self):
        for dependencies, want in ('"a"', "['sim.py', 'sim.py.lock', 'uv.toml']"), ("", "['sim.py']"):
            files = {"sim.py": "# /// script\n# dependencies = [%s]\n# ///\n" % dependencies}
            code = "from pytasks._program.script import read_files; print(sorted(read_files('sim.py').contents))"
            self.assertIn(want, run({**files, "sim.py.lock": "", "uv.toml": ""}, "-c", code))

    def test_include(self):
        for line, want in [
            ('include = "a.csv"', "sim.py: include: use a list of patterns"),
            ('includes = ["a.csv"]', "has no setting includes"),
            ('include = ["a.csv"', "sim.py: line "),
        ]:
            files = {"sim.py": "# /// script\n# [tool.pytasks]\n# %s\n# ///\n" % line, "a.csv": ""}
            code = "from pytasks._program.script import read_files; read_files('sim.py')"
            self.assertIn(want, run(files, "-c", code))

    def test_folder_is_a_known_setting(self):
        files = {"sim.py": "# /// script\n# [tool.pytasks]\n# folder = '.'\n# ///\n"}
        code = "from pytasks._program.script import read_files; print(sorted(read_files('sim.py').contents))"
        self.assertNotIn("has no setting", run(files, "-c", code))

    def test_pins_of_a_header(self):
        code = "from pytasks._environment.setting import is_installed; print(is_installed(['tool%s']))"
        info = "tool-1.26.0.dist-info/"
        files = {info + "METADATA": "Name: tool\nVersion: 1.26.0\n", info + "RECORD": ""}
        for want, pins in {"True": ["", "==1.26", "==1.26.0", "==1.*"], "False": ["==1.2", "==1"]}.items():
            for pin in pins:
                self.assertIn(want, run(files, "-c", code % pin), pin)

    def test_environment_declares_no_application(self):
        code = "import os; from pytasks._api.imported import pack_of; print(pack_of(os.path.abspath('shop/jobs.py')))"
        for line, want in ("environment = 'local'", False), ("application = true", True):
            project = "[project]\nname = 'shop'\n[tool.pytasks]\n%s\n" % line
            self.assertIn("('shop', %s)" % want, run({"pyproject.toml": project, "shop/jobs.py": ""}, "-c", code))

    def test_included_file_changes(self):
        got = run({"d/a.csv": "0", "lib.py": "old = 1", "sim.py": """
# /// script
# [tool.pytasks]
# include = ["d/*.csv"]
# ///
import io, zipfile, lib
from pytasks import task
from pytasks._calls.locate import _scripts, locate

@task
def f(): pass

def show():
    sent = zipfile.ZipFile(io.BytesIO(_scripts[locate(f.map.__self__)[1]].archive))
    print(*(sent.read(name).decode() for name in sent.namelist() if name[0] in "dl"), end=";")

show()
for name, text in ("lib.py", "new = 1"), ("d/a.csv", "1"), ("d/a.csv", "2"), ("d/b.csv", "3"):
    with open(name, "w") as file:
        file.write(text)
    show()
"""}, "sim.py")
        self.assertEqual(got, "0 old = 1;0 old = 1;1 old = 1;2 old = 1;2 3 old = 1;")

    def test_forms_of_options(self):
        def spec(**options):
            return task(**options)(lambda: 1).remote.__self__.spec()

        self.assertEqual(
            spec(timeout="PT1M", expires="90", memory="1Gi", cpu="500m", cache="no", protected="False"),
            {"timeout": 60 * 10**9, "expires": 90 * 10**9, "memory": 2**30, "cpu": 0.5},
        )
        self.assertEqual(spec(cache="yes", protected="admins"), {"cache": -1, "protected": True})
        self.assertEqual((Retry(after="00:01:00").after, Retry(after=0).after), (60, 0))
        for options in {"timeout": "-1s"}, {"timeout": 0}, {"timeout": True}, {"memory": "0"}, {"cache": "maybe"}:
            self.assertRaisesRegex(ValueError, "task <lambda>: " + next(iter(options)), spec, **options)


if __name__ == "__main__":
    unittest.main()
