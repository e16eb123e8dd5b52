"""Starts a program twice, and looks whether the second start gets the worker of the first."""

import pathlib
import subprocess
import sys
import tempfile
import textwrap
import unittest

HEAD = """
import functools, linecache, os, sys
import pytasks

def read(name="weights.bin"):
    with open(name) as file:
        return file.read()

def load(name="weights.bin"):
    global model
    model = read(name)
"""
POOL = """
def call(argument):
    return os.getpid(), work(argument)

if __name__ == "__main__":
    {main}
    with pytasks.Executor(1, folder=".", {options}) as pool:
        print(*pool.submit(call, sys.argv[1]).result())
"""
TASK = """
@pytasks.task({options})
def call(argument: str):
    return [os.getpid(), str(work(argument))]

if __name__ == "__main__":
    {main}
    print(*call.options(folder=".").remote(sys.argv[1]))
"""
ADAPTER = """
def call():
    return os.getpid(), work("")

if __name__ == "__main__":
    import dask, joblib
    options = dict({options})
    {main}
"""
KEEP = "keep_workers=True"
MODEL = "def work(x): return model"


class Starts(unittest.TestCase):
    def write(self, code, way=POOL, options=KEEP, main="pass"):
        """Writes the program into a new folder."""
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = pathlib.Path(scratch.name)
        source = HEAD + textwrap.dedent(code) + way.format(options=options, main=main)
        (self.folder / "program.py").write_text(source + "# %s\n" % scratch.name)  # no other test has its release
        for name in "weights.bin", "a.bin", "b.bin", "data.txt":
            (self.folder / name).write_text("first " + name)

    def change(self, name):
        (self.folder / name).write_text("other " + name)

    def start(self, argument="a"):
        """Returns the result, and whether the worker is that of the last start."""
        done = subprocess.run([sys.executable, "-B", "program.py", argument], cwd=self.folder, capture_output=True,
                              text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        last, self.said = getattr(self, "worker", ""), done.stderr
        self.worker, result = done.stdout.strip().split(maxsplit=1)
        return result, self.worker == last


class Kept(Starts):
    def test_memory_stays_and_the_folder_is_new(self):
        for way in POOL, TASK:
            self.write("""
                weights = functools.lru_cache(read)
                def work(x):
                    with open("out.txt", "x") as file:
                        file.write(x)
                    return weights(), read("data.txt")
            """, way)
            self.start("a")
            self.change("weights.bin")
            self.change("data.txt")
            (self.folder / "out.txt").unlink()
            self.assertEqual(self.start("b"), ("('first weights.bin', 'other data.txt')", True))
            self.assertEqual(((self.folder / "out.txt").read_text(), self.said), ("b", ""))

    def test_variables_in_another_order(self):
        for way in POOL, TASK:
            self.write("""
                STOP = TABLE = None
                def work(x): return x in STOP, len(TABLE)
            """, way, main="STOP, TABLE = set('a set has another order in each start'.split()), bytes(1 << 20)")
            self.start("a")
            self.assertEqual(self.start("b"), ("(False, 1048576)", True))

    def test_other_argument_of_the_initializer(self):
        self.write(MODEL, options=KEEP + ", initializer=load, initargs=[sys.argv[1] + '.bin']")
        got = [self.start(argument) for argument in "abb"]
        self.assertEqual(got, [("first a.bin", False), ("first b.bin", False), ("first b.bin", True)])

    def test_time_of_a_file_in_a_variable(self):
        for way in POOL, TASK:
            self.write("""
                CHANGED = None
                weights = functools.lru_cache(read)
                def work(x): return CHANGED and weights()
            """, way, main="CHANGED = os.path.getmtime('weights.bin')")
            self.start()
            self.change("weights.bin")
            self.assertEqual(self.start(), ("other weights.bin", False))

    def test_named_run(self):
        self.write(MODEL, options=KEEP + ", initializer=load, run='kept'")
        self.start("a")
        self.assertEqual(self.start("b"), ("first weights.bin", True))
        self.change("weights.bin")
        self.assertEqual(self.start("b"), ("other weights.bin", False))

    def test_cache_stores_no_answer_from_an_old_file(self):
        self.write("weights = functools.lru_cache(read)\ndef work(x): return weights()", TASK, KEEP + ", cache=True")
        self.start("a")
        self.assertEqual(self.start("b"), ("first weights.bin", True))
        self.change("weights.bin")
        self.assertEqual(self.start("b"), ("other weights.bin", False))

    def test_file_that_stays_open(self):
        self.write("def work(x): return os.open('log.txt', os.O_WRONLY | os.O_CREAT) > 0")
        self.start()
        self.assertEqual(self.start(), ("True", False))

    def test_wrong_value(self):
        import pytasks

        self.assertRaisesRegex(ValueError, "use True or False", pytasks.Executor, keep_workers="no")
        self.assertRaisesRegex(ValueError, "use True or False", pytasks.task(keep_workers="no"), lambda: 1)


class Adapters(Starts):
    def test_joblib_and_dask(self):
        for main in (
            "with pytasks.joblib_backend(**options): print(*joblib.Parallel()([joblib.delayed(call)()])[0])",
            "print(*dask.delayed(call)().compute(scheduler=pytasks.dask_get, **options))",
        ):
            self.write("def work(x): return 1", ADAPTER, main=main)
            self.assertEqual([self.start(), self.start()], [("1", False), ("1", True)])


class NotKept(Starts):
    def test_file_that_a_library_remembers(self):
        self.write("import huggingface_hub\ndef work(x): return model, linecache.getline('data.txt', 1).strip()",
                   options="initializer=load")
        self.start()
        self.change("data.txt")
        self.assertEqual(self.start(), ("('first weights.bin', 'other data.txt')", False))

    def test_script_without_state_of_its_own(self):
        self.write("")
        (self.folder / "program.py").write_text(textwrap.dedent("""
            import csv, os, pytasks
            @pytasks.task
            def call():
                return os.getpid(), csv.field_size_limit(100) == 100
            if __name__ == "__main__":
                print(*call.remote())
        """))
        self.assertEqual([self.start(), self.start()], [("False", False)] * 2)

    def test_slow_start_names_the_option(self):
        """For the worker, any start is slow."""
        code = """
            if "_pytasks_runner" in sys.modules:
                sys.modules["_pytasks_runner.checks.slow_start"].is_slow = lambda seconds: True
            def work(x): return x
        """
        for way in POOL, TASK:
            for options, lines in ("", 1), (KEEP, 0):
                self.write(code, way, options)
                self.start()
                self.assertEqual(["keep_workers=True" in line for line in self.said.splitlines()], [True] * lines)


if __name__ == "__main__":
    unittest.main()
