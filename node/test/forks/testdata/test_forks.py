import os
import unittest

from programs import Case

TRANSLATES = "TRANSLATES" in os.environ
# Each call runs in a new worker, because it leaves a process behind.
TASKS = """
import json, os, subprocess, sys, pytasks
%s
sys.loaded = os.urandom(8).hex()
@pytasks.task
def draw():
    subprocess.Popen(["sleep", "60"])
    return sys.loaded, %s
if __name__ == "__main__":
    print(json.dumps([draw.submit().result() for _ in range(3)]))
"""


class Workers(Case):
    def test_pools_get_fresh_workers_from_one_load(self):
        values = self.run_program("import random\nseen = []", "seen.append(n)\nreturn seen, random.random()")
        self.assertEqual([seen for seen, _ in values], [[0], [1], [2]])
        self.check_differ([number for _, number in values])
        self.assertEqual(len(set(self.loads)), 1)
        self.assertNotEqual(self.start()[0][0], self.loads[0], "another start has got the old load")

    def test_call_submits_a_task_of_its_script(self):
        self.write("jobs.py", "import pytasks\nremote = pytasks.task\n@remote\ndef twice(n):\n    return 2 * n\n")
        self.assertEqual(self.run_program("import jobs", "return jobs.twice.submit(n).result()"), [0, 2, 4])

    def test_new_pool_imports_what_is_on_the_disk(self):
        for options in "", "folder='.'":
            with self.subTest(options):
                values = self.run_program(call="""
                    try:
                        import conf
                    except ImportError:
                        return None
                    return conf.K
                """, main="""
                    results = in_pools(1, {0})
                    for k in 1, 2, 3:
                        with open("conf.py", "w") as file:
                            file.write("K = %d" % k)
                        results += in_pools(1, {0})
                    os.remove("conf.py")
                    results += in_pools(1, {0})
                """.format(options))
                self.assertEqual(values, [None, 1, 2, 3, None])

    def test_more_workers_than_berths(self):
        self.run_program(main="""
            with pytasks.Pool(1, maxtasksperchild=1) as pool:
                results = pool.map(call, range(24), chunksize=1)
        """)
        self.assertEqual((len(set(self.loads)), len(set(self.pids))), (1, 24))

    def test_large_global_is_shared_and_follows_the_caller(self):
        values = self.run_program(call="""
            with open("/proc/self/smaps_rollup") as file:
                own = next(int(line.split()[1]) for line in file if line.startswith("Private_Dirty"))
            return TABLE[7][0], own < 30_000
        """, main="""
            TABLE = {n: "a%01000d" % n for n in range(60_000)}
            results = in_pools(2)
            TABLE = {n: "b%01000d" % n for n in range(60_000)}
            results += in_pools(2)
        """)
        self.assertEqual(values, [["a", True], ["a", True], ["b", True], ["b", True]])

    def test_workers_stay_apart(self):
        first, second = self.run_program("import tempfile", """
            def try_to(action):
                try:
                    return bool(action())
                except OSError:
                    return False
            with open("/proc/self/status") as file:
                privileges = [int(line.split()[1], 16) for line in file if line.startswith(("CapPrm", "CapAmb"))]
            own = [os.path.expanduser("~/note"), tempfile.gettempdir() + "/note"]
            own += ["/tmp/note"] * (os.getuid() > 1 << 30)  # it has a user of its own
            found = [path for path in own if os.path.exists(path)]
            for path in own:
                open(path, "w").close()
            has_cache = os.path.isdir(os.path.expanduser("~/.cache"))
            return own[0], found, privileges, n and try_to(lambda: open(n)), has_cache
        """, """
            with pytasks.Pool(1) as one, pytasks.Pool(1) as other:
                results = [one.apply(call, ("",))]
                results.append(other.apply(call, (results[0][3][0],)))
        """)
        self.check_shared("script")
        self.assertEqual(second[1:], [[], [0, 0], "LANDLOCK" not in os.environ, True])

    def test_worker_outlives_its_siblings_and_the_error_names_the_exit(self):
        values = self.run_program("import subprocess", """
            if n == "exit":
                subprocess.Popen(["sleep", "60"], start_new_session=True)
                os._exit(7)
        """, """
            with pytasks.Executor(1) as one, pytasks.Executor(1) as other:
                results = [one.submit(call, 0).result()]
                error = str(other.submit(call, "exit").exception())
                results.append([*one.submit(call, 0).result()[:3], error])
        """)
        self.assertIn("status 7", values[1])
        self.assertEqual(*self.pids)

    def test_death_of_the_template(self):
        self.run_program("sys.template = int(os.readlink('/proc/self'))", "return sys.template", """
            with pytasks.Pool(1) as pool:
                results = [pool.apply(call, (0,))]
                os.kill(results[0][3], 9)
                results += in_pools(2) + [pool.apply(call, (0,))]
        """)
        self.assertEqual(self.pids[0], self.pids[3])
        self.assertEqual(self.loads[1], self.loads[2])
        self.assertNotEqual(self.loads[0], self.loads[1])


class Folders(Case):
    def test_each_worker_has_its_own_copy(self):
        self.write("input.txt", "text")
        values = self.run_program("import pathlib, subprocess\nHERE = pathlib.Path(__file__).parent", """
            with open(HERE / "log.txt", "a") as log:
                print(n, file=log)
            subprocess.run("cp input.txt out%d.txt" % n, shell=True, check=True)
            return sorted(path.name for path in HERE.glob("*.txt"))
        """, "results = in_pools(folder='.')")
        self.check_shared("libraries" if TRANSLATES else "script")
        self.assertEqual(values[2], ["input.txt", "log.txt", "out0.txt", "out1.txt", "out2.txt"])
        self.assertEqual((self.read("log.txt"), self.read("out2.txt")), ("0\n1\n2\n", "text"))

    def test_appends_of_workers_that_run_together(self):
        self.run_program(call="""
            with open("log.txt", "a") as log:
                print(n, file=log)
        """, main="""
            open("log.txt", "w").close()
            with pytasks.Pool(4, folder=".") as pool:
                results = pool.map(call, range(12), chunksize=1)
        """)
        self.assertEqual(sorted(map(int, self.read("log.txt").split())), list(range(12)))

    def test_data_that_changes_between_pools(self):
        os.mkdir(self.folder + "/raw")
        values = self.run_program(call="return open('raw/a').read()", main="""
            results = []
            for text in "old", "newer":
                with open("raw/a", "w") as file:
                    file.write(text)
                results += in_pools(2, data="raw")
        """)
        self.assertEqual(values, ["old", "old", "newer", "newer"])
        self.check_shared("libraries" if TRANSLATES else "script")

    def test_named_run_knows_what_the_template_has_read(self):
        self.write("factor.txt", "2")
        top = "with open('factor.txt') as file:\n    sys.factor = int(file.read())"
        main = """
            with pytasks.Pool(1, maxtasksperchild=1, folder=".", run=os.path.basename(os.getcwd())) as pool:
                results = pool.map(call, [1, 2, 3], chunksize=1)
        """
        self.assertEqual(self.run_program(top, "return n * sys.factor", main), [2, 4, 6])
        self.check_shared("libraries" if TRANSLATES else "script")
        self.assertEqual(tuple(result[0] for result in self.start()), self.loads, "the results were not reused")
        self.write("factor.txt", "5")
        self.assertEqual([result[3] for result in self.start()], [5, 10, 15])


class Hazards(Case):
    """Forks would share these, or lack them. So each worker runs the script."""

    def check(self, top, call, wanted):
        self.assertEqual(self.run_program(top, call), [wanted] * 3)
        self.check_shared("libraries")

    def test_open_file(self):
        self.check("sys.file = open(os.__file__, 'rb', 0)", "sys.file.read(5)\nreturn sys.file.tell()", 5)
        with open(os.environ["NODE_LOG"]) as log:
            self.assertRegex(log.read(), r"workers cannot share .*it keeps \S+/os.py open")

    def test_thread(self):
        self.check("""
            import concurrent.futures
            sys.threads = concurrent.futures.ThreadPoolExecutor(1)
            sys.threads.submit(int).result()
        """, "return sys.threads.submit(int, '4').result(60)", 4)

    def test_shared_memory(self):
        self.check("import mmap\nsys.count = mmap.mmap(-1, 1)", "sys.count[0] += 1\nreturn sys.count[0]", 1)

    def test_temporary_folder(self):
        self.check("import tempfile\nsys.temporary = tempfile.TemporaryDirectory()", """
            open(sys.temporary.name + "/%d" % n, "w").close()
            return len(os.listdir(sys.temporary.name))
        """, 1)

    def test_child_process(self):
        self.check("sys.child = os.spawnlp(os.P_NOWAIT, 'true', 'true')", "return os.waitpid(sys.child, 0)[1]", 0)

    def test_pool_at_the_top(self):
        self.check("sys.pool = pytasks.Executor(1)", "return sys.pool.submit(abs, -4).result()", 4)

    def test_own_folders(self):
        for path in "pathlib.Path.home()", "tempfile.gettempdir()", "os.getenv('TMPDIR')", "os.path.abspath('.')":
            with self.subTest(path):
                self.check("import pathlib, tempfile\nsys.scratch = '%%s/scratch' %% %s" % path,
                           "open(sys.scratch, 'x').close()", None)

    def test_timer(self):
        self.check("import signal\nsignal.setitimer(signal.ITIMER_VIRTUAL, 900)",
                   "return signal.getitimer(signal.ITIMER_VIRTUAL)[0] > 0", True)

    def test_generators(self):
        for top, call in [
            ("import random\nsys.own = random.Random()", "sys.own.random()"),
            ("import ctypes\nsys.c = ctypes.CDLL(None)\nsys.c.srand(time.time_ns() % 2**31)", "sys.c.rand()"),
            ("import sqlite3\nsys.draw = lambda: sqlite3.connect(':memory:').execute('select random()').fetchone()\n"
             "sys.draw()", "sys.draw()"),
        ]:
            with self.subTest(top):
                self.check_differ(self.run_program(top, "return " + call))
                self.check_shared("libraries")

    def test_library_comes_after_the_code_before_it(self):
        self.write("settings.py", "import os\nos.environ['XDG_DATA_HOME'] = '/chosen'\n")
        self.check("""
            import settings
            import csv
            sys.file = open(os.__file__)
        """, "names = list(sys.modules)\nreturn names.index('settings') < names.index('csv')", True)

    def test_task_draws_like_a_fresh_worker(self):
        self.write("main.py", TASKS % ("import random", "random.random()"))
        loads, numbers = zip(*self.start())
        self.assertEqual(len(set(loads)), 1)
        self.check_differ(numbers)
        self.write("main.py", TASKS % ("import random\nrandom.seed(os.getpid())", "random.random()"))
        self.check_differ([number for _, number in self.start()])
        self.write("main.py", TASKS % ("import random\nrandom.seed(1)", "random.random()"))
        self.assertEqual([number for _, number in self.start()], [0.13436424411240122] * 3)


class SwitchedOff(Case):
    def test_workers_start_afresh(self):
        self.assertEqual(self.run_program(call="return 'proc' in open('/proc/mounts').read()"), [True] * 3)
        self.check_shared("nothing")


if __name__ == "__main__":
    unittest.main()
