"""Writes programs, and runs them."""
import json
import os
import subprocess
import sys
import tempfile
import textwrap
import unittest

# multiprocessing makes its key when it is imported, so that shows whether workers share the libraries.
PROGRAM = """\
import json, multiprocessing, os, sys, time, pytasks
{top}
sys.loaded = os.urandom(8).hex()
def body(n):
{call}
def call(n):
    return sys.loaded, multiprocessing.current_process().authkey.hex(), os.getpid(), body(n)
def in_pools(count=3, **options):
    results = []
    for n in range(count):
        with pytasks.Pool(1, **options) as pool:
            results.append(pool.apply(call, (n,)))
    return results
if __name__ == "__main__":
{main}
    print(json.dumps(results))
"""


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory(dir="/var/tmp")
        self.addCleanup(folder.cleanup)
        self.folder = folder.name

    def write(self, name, text):
        with open(os.path.join(self.folder, name), "w") as file:
            file.write(textwrap.dedent(text))

    def read(self, name):
        with open(os.path.join(self.folder, name)) as file:
            return file.read()

    def start(self, *args):
        env = dict(os.environ, XDG_CACHE_HOME=self.folder + "/.cache", XDG_STATE_HOME=self.folder + "/.cache")
        done = subprocess.run([sys.executable, "-B", "main.py", *args], cwd=self.folder, env=env, timeout=600,
                              capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout.splitlines()[-1])

    def run_program(self, top="", call="return n", main="results = in_pools()"):
        """Returns what the calls of body have returned."""
        call, main = (textwrap.indent(textwrap.dedent(text), "    ") for text in (call, main))
        self.write("main.py", PROGRAM.format(top=textwrap.dedent(top), call=call, main=main))
        self.loads, self.imports, self.pids, values = zip(*self.start())
        return list(values)

    def check_shared(self, wanted):
        """Checks how much the last two workers share: the script, the libraries or nothing."""
        self.assertNotEqual(*self.pids[-2:])
        found = "script" if self.loads[-1] == self.loads[-2] else "libraries"
        self.assertEqual(found if self.imports[-1] == self.imports[-2] else "nothing", wanted)

    def check_differ(self, values):
        self.assertEqual(len(set(map(str, values))), len(values), values)
