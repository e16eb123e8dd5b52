"""Programs that depend on the caller's files, variables, loggers or chunks: same answer as locally, or a warning."""

import os
import pathlib
import subprocess
import sys
import tempfile
import textwrap
import unittest

HEAD = """\
import functools, glob, logging, os, random, sys, warnings
from pathlib import Path
import pytasks
HERE = Path(__file__).parent
warnings.showwarning = lambda message, *more: print("warning:", message)
"""
FILES = "data/a.csv", "in.txt", "old.tmp", "lib/options.json"
LOOKUPS = {  # what a call does, and the warning
    "list((HERE / 'data').glob('*.csv'))": "looked for data, .*: pass folder=",
    "glob.glob(str(HERE / '*.txt'))": "looked for in.txt, .*: pass folder=",
    "list(Path().rglob('*.json'))": "looked for data, lib, .*: pass folder=",
    "os.access('in.txt', os.R_OK)": "looked for in.txt, ",
    "Path('old.tmp').unlink(missing_ok=True)": "cannot delete old.tmp",
    "Path('result.txt').write_text('x')": "wrote files .*: result.txt",
    "os.system('wc -l 2> /dev/null < in.txt > /dev/null')": "looked for in.txt, ",
    "__import__('subprocess').run(['ls', 'data'], capture_output=True)": "looked for data, ",
    "__import__('subprocess').run('test -n \"$MODE\"', shell=True)": "variable MODE, ",
}
HARMLESS = """
    import subprocess, tempfile, traceback, email.mime.text
    os.path.exists("nowhere.txt"), glob.glob("*.png"), list(HERE.glob("*.png")), list(Path().glob("*.png"))
    with tempfile.TemporaryDirectory() as folder:
        os.path.exists(folder + "/in.txt"), os.listdir(folder), traceback.format_stack()
    subprocess.run("echo in.txt '$MODE' $UNSET $HOME > /dev/null; MODE=a; : $MODE", shell=True)
    subprocess.run(": $MODE", shell=True, env={})
"""


class DifferenceTest(unittest.TestCase):
    def run_program(self, code, main, header=""):
        with tempfile.TemporaryDirectory() as folder:
            for name in FILES:
                pathlib.Path(folder, name).parent.mkdir(exist_ok=True)
                pathlib.Path(folder, name).write_text("5")
            main = "\nif __name__ == '__main__':\n" + textwrap.indent(textwrap.dedent(main), "    ")
            pathlib.Path(folder, "job.py").write_text(header + HEAD + textwrap.dedent(code) + main)
            done = subprocess.run(
                [sys.executable, "-B", "job.py"], cwd=folder, capture_output=True, text=True,
                env=dict(os.environ, MODE="fast"),
            )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout + done.stderr

    def check_equal(self, code, main):
        """Runs a program in which Pool is the local one, and ours."""
        local = "import multiprocessing\nPool = multiprocessing.get_context('fork').Pool\n"  # not the default in 3.14
        want = self.run_program(code, local + textwrap.dedent(main))
        self.assertEqual(self.run_program(code, "from pytasks import Pool\n" + textwrap.dedent(main)), want)

    def check_lookups(self, decorator, call):
        bodies = ["    " + lookup for lookup in LOOKUPS] + [HARMLESS]
        code = "".join("%sdef f%d():\n%s\n" % (decorator, index, body) for index, body in enumerate(bodies))
        calls = "".join((call % index + "\n") * 2 for index in range(len(bodies)))
        lines = self.run_program(code, "pool = pytasks.Executor(1)\n" + calls).splitlines()
        self.assertEqual(len(lines), len(LOOKUPS), lines)
        for index, (line, want) in enumerate(zip(lines, LOOKUPS.values())):
            self.assertRegex(line, "^warning: .*f%d .*%s" % (index, want))

    def test_lookups_of_calls(self):
        self.check_lookups("", "pool.submit(f%d).result()")

    def test_lookups_of_tasks(self):
        self.check_lookups("@pytasks.task\n", "f%d.remote()")

    def test_included_files_give_no_warning(self):
        header = '# /// script\n# [tool.pytasks]\n# include = ["data/*.csv"]\n# ///\n'
        out = self.run_program("""
            def count():
                return len(list((HERE / "data").glob("*.csv"))), os.listdir("data")
        """, "print(pytasks.Executor().submit(count).result())", header)
        self.assertEqual(out, "(1, ['a.csv'])\n")

    def test_absolute_folder(self):
        out = self.run_program("", "print(pytasks.Executor().submit(glob.glob, os.path.abspath('data/*')).result())")
        self.assertRegex(out, r"^\['.*a\.csv'\]\n$|^warning: glob looked for data, .*--shared.*\n\[\]\n$")

    def test_writing_beside_the_script(self):
        out = self.run_program("""
            def save():
                (HERE / "out.txt").write_text("x")
        """, "print(pytasks.Executor().submit(save).exception().__cause__)")
        self.assertRegex(out, "(?s)^warning: save tried to write out.txt, .*PermissionError.*code is read-only")

    def test_records_reach_the_handlers(self):
        self.check_equal("""
            log = logging.getLogger(__name__)
            logging.getLogger("top").addHandler(logging.StreamHandler(sys.stdout))

            def work(x):
                log.debug("debug %s", x)
                logging.info("hidden")
                logging.getLogger("top").warning("twice")
                logging.getLogger("quiet").error("hidden")
                log.error("failed", exc_info=ValueError(x))
        """, """
            logging.basicConfig(filename="run.log", format="%(name)s %(levelname)s %(funcName)s %(message)s")
            log.setLevel(logging.DEBUG)
            logging.getLogger("quiet").disabled = True
            with Pool(1) as pool:
                pool.map(work, range(2))
            print(Path("run.log").read_text())
        """)

    def test_chunks_share_objects(self):
        self.check_equal("""
            def draw(generator, _=None):
                return generator.random()

            def draw_inner(item):
                return item["generator"].random()

            def is_child(_):
                import multiprocessing
                process = multiprocessing.current_process()
                return process.name != "MainProcess", len(process._identity), bool(multiprocessing.parent_process())
        """, """
            generator = random.Random(1)
            with Pool(2) as pool:
                print(pool.map(draw, [generator] * 5, 2), pool.map(draw, [generator] * 50))
                print(pool.map(draw_inner, [{"generator": generator} for _ in range(20)]))
                print(pool.starmap(draw, [(generator, n) for n in range(20)]))
                print(pool.map(functools.partial(draw, generator), range(50)), pool.map(is_child, [0]))
        """)

    def test_unknown_chunks_warn_if_calls_change_what_they_share(self):
        out = self.run_program("""
            def draw(generator, _=None):
                return generator.random()

            def add(values, value):
                values.append(value)

            def read(values, index):
                return values[index]
        """, """
            with pytasks.Pool() as pool:
                pool.map(draw, [random.Random(1)] * 5)
                pool.map(functools.partial(add, []), range(100))
                pool.starmap(read, list(zip([["a", "b"]] * 100, [0, 1] * 50)))
                pool.starmap(add, [([], n) for n in range(100)])
        """)
        self.assertRegex(out, "^warning: the calls of draw change .*\nwarning: the calls of add change .*\n$")


if __name__ == "__main__":
    unittest.main()
