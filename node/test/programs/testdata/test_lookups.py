"""Calls that miss environment variables or folders of the caller."""

import re
import textwrap
import unittest

from tools import ProgramTest

HEAD = """\
import glob, os, subprocess, sys, warnings
from pathlib import Path
import pytasks
warnings.showwarning = lambda message, *more: print(message, file=sys.stderr)
"""
CALL = "", "pool.submit(%s).exception()"
TASK = "@pytasks.task\n", "%s.remote()"


class LookupTest(ProgramTest):
    def check(self, form, cases, top="", main="", **variables):
        """cases has the bodies of functions, and a pattern for the only warning about each, or None."""
        code = "".join("%sdef f%d():\n    %s\n" % (form[0], at, body) for at, body in enumerate(cases))
        calls = "".join(("    " + form[1] % ("f%d" % at) + "\n") * 2 for at in range(len(cases)))
        block = "if __name__ == '__main__':\n    %s\n    pool = pytasks.Executor(1)\n" % main
        self.write({"job.py": HEAD + textwrap.dedent(top) + code + block + calls})
        lines = self.python("job.py", **variables)[1].splitlines()
        for at, (body, want) in enumerate(cases.items()):
            with self.subTest(body):
                got = [line for line in lines if re.search(r"\bf%d " % at, line)]
                self.assertEqual(len(got), 1 if want else 0, got)
                self.assertRegex("".join(got), want or "^$")
        self.assertEqual(len(lines), len(list(filter(None, cases.values()))), lines)
        return "\n".join(lines)


SETTINGS = """
    import conf
    from pydantic_settings import BaseSettings

    class Sim(BaseSettings):
        dt: float = 0.1
        unset: int = 0
        model_config = {"env_prefix": "SIM_", "env_nested_delimiter": "__"}

    class Nested(Sim):
        grid: dict = {}

    class Bare(BaseSettings):
        home: str = ""
        columns: int = 0
"""
CONF = """
    import os
    def get(key, default=None):
        return os.getenv("SIM_" + key.upper(), default)
    TOP = get("top")
"""
VARIABLES = dict(
    SIM_DT="0.54321", SIM_TOP="1", SIM_GRID__N="3", OTHER_NAME="a", LITERAL="b", COLUMNS="99", XDG_CACHE_HOME="/x",
    LANGUAGE="en", GONE="1",
)
READS = {
    "conf.get('dt'), conf.get('unset')": "variable SIM_DT, ",
    "return 'other_name'.upper() in os.environ": "variable OTHER_NAME, ",
    "os.environb.get(b'other_name'.upper())": "variable OTHER_NAME, ",
    "os.path.expandvars('$OTHER_NAME/a')": "variable OTHER_NAME, ",
    "return [k for k in os.environ if k.startswith('SIM_')]": "variables SIM_DT, SIM_GRID__N, SIM_TOP, ",
    "Sim()": "variable SIM_DT, ",
    "Nested(dt=1)": "variable SIM_GRID__N, ",
    "Sim(dt=1), Bare()": None,
    "return conf.TOP": None,
    "return [os.getenv(name) for name in ('COLUMNS', 'XDG_CACHE_HOME', 'UNSET')]": None,
    "import gettext, shutil; gettext.find('a'), shutil.get_terminal_size()": None,
    "subprocess.run('true', env={**os.environ, 'OTHER_NAME': 'b'})": None,
    "name = 'gone'.upper(); os.environ.pop(name, None), os.getenv(name)": None,
    "import copy; assert copy.deepcopy(os.environ) == os.environ": None,
}


class Variables(LookupTest):
    def test_calls(self):
        self.write({"conf.py": CONF})
        cases = {**READS, "os.environ['other_name'.upper()]": "OTHER_NAME", "os.getenv('LITERAL')": None}
        self.assertNotIn("54321", self.check(CALL, cases, SETTINGS, **VARIABLES))

    def test_tasks(self):
        self.write({"conf.py": CONF})
        cases = {**READS, "os.getenv('LITERAL')": "LITERAL"}
        self.assertNotIn("54321", self.check(TASK, cases, SETTINGS, **VARIABLES))

    def test_functions_without_a_module(self):
        self.write({"job.py": HEAD + """
with pytasks.Executor(1) as pool:
    pool.submit(lambda key: os.getenv("SIM_" + key), "DT").result()
    pool.submit(os.getenv, "OTHER_NAME").result()
"""})
        self.assertRegex(self.python("job.py", **VARIABLES)[1], "^.* SIM_DT, .*\n.* OTHER_NAME, .*\n$")


ASSIGNS = """
    os.environ["PATH"] += os.pathsep + "/opt/tools"
    os.environ["CUDA_VISIBLE_DEVICES"] = "1"
"""


class NodeVariables(LookupTest):
    def warnings_of(self, form, top, main):
        code = "%s%sdef f(): pass\nif __name__ == '__main__':\n%s" % (textwrap.dedent(top), form[0], main)
        self.write({"job.py": HEAD + code + "    pool = pytasks.Executor(2)\n" + ("    %s\n" % form[1] % "f") * 2})
        return self.python("job.py", HIP_VISIBLE_DEVICES="0")[1]

    def test_calls(self):
        self.assertRegex(self.warnings_of(CALL, "", ASSIGNS), "^.*sets CUDA_VISIBLE_DEVICES.*\n.*sets PATH.*\n$")
        self.assertEqual(self.warnings_of(CALL, ASSIGNS, ""), "")

    def test_tasks(self):
        self.assertRegex(self.warnings_of(TASK, "", ASSIGNS), "^.*sets CUDA_VISIBLE_DEVICES.*\n.*sets PATH.*\n$")
        self.assertEqual(self.warnings_of(TASK, ASSIGNS, ""), "")


WRITES = "tried to write into out, .*: pass folder="


class Folders(LookupTest):
    def test_empty_folder(self):
        self.check(CALL, {
            "import pandas; pandas.DataFrame().to_csv('out/0.csv')": WRITES,
            "import numpy; numpy.save('out/0.npy', 1)": WRITES,
            "open('out/0.txt', 'w')": WRITES,
            "Path('out').is_dir()": "looked for the folder out, .*: pass folder=",
            "os.path.exists('out')": "looked for the folder out, ",
            "os.listdir('out')": "looked for the folder out, ",
            "glob.glob('out/*'), list(Path('out').glob('*')), list(Path('out').rglob('*')), list(os.walk('out'))": None,
            "Path('out/a').resolve(), os.path.exists('out/a'), os.path.isdir('nowhere')": None,
            "Path('out').exists() or os.mkdir('out')": None,
            "os.makedirs('out/a', exist_ok=True)": None,
        }, main="os.mkdir('out')")

    def test_failed_task(self):
        self.write({"job.py": HEAD + """
import checks

@pytasks.task
def save():
    import pandas
    pandas.DataFrame().to_csv("out/0.csv")

if __name__ == "__main__":
    os.mkdir("out")
    print(checks.error_of(save.remote))
"""})
        self.assertRegex(self.quiet("job.py"), "no folder out: pass folder=")

    def test_folder_of_an_earlier_run(self):
        self.write({"out/0.csv": ""})
        self.check(CALL, {"import pandas; pandas.DataFrame().to_csv('out/0.csv')": WRITES})


class Paths(LookupTest):
    def test_later_calls_name_other_paths(self):
        self.write({name + "/1.txt": "" for name in "abcde"})
        self.write({"job.py": HEAD + """
with pytasks.Executor(1) as pool:
    for name in "aabacde":
        pool.submit(glob.glob, name + "/*.txt").result()
"""})
        self.assertRegex(
            self.python("job.py")[1], r"^.* for a, .*back\n.* for b, .*back\n.* for c, .*Further paths .*\n$",
        )


class SentFolder(LookupTest):
    def test_the_folder_gives_the_remedy(self):
        self.write({"work/.env": "", "work/a.csv": "", "work/.pytasksignore": "*.csv", "beside.txt": ""})
        self.write({"job.py": HEAD + """
def secret():
    return os.path.exists(".env")

def listed():
    return os.path.exists(os.path.abspath("a.csv"))

def outside():
    return os.path.exists("../beside.txt")

def nowhere():
    Path("b.txt").unlink(missing_ok=True)
    return os.path.exists("b.txt")

if __name__ == "__main__":
    os.chdir("work")
    with pytasks.Executor(1, folder=".") as pool:
        print([pool.submit(f).result() for f in (secret, listed, outside, nowhere)])
"""})
        out, warnings = self.python("job.py")
        self.assertEqual(out.strip(), str([False] * 4))
        self.assertRegex(warnings, r"secret looked for \.env, .*because it looks secret.*!/\.env")
        self.assertRegex(warnings, r"listed looked for a\.csv, .*because it is listed in \.pytasksignore")
        self.assertRegex(warnings, r"outside looked for .*beside\.txt, .*it is outside of the folder")
        self.assertNotIn("nowhere", warnings)


if __name__ == "__main__":
    unittest.main()
