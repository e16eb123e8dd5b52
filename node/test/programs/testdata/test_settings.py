"""A @task sees the variables that its caller has, or the caller is told which one differs."""

import os
import textwrap
import unittest

from tools import ProgramTest


class Inputs(ProgramTest):
    def test_options(self):
        self.write({"job.py": """
            import argparse
            from pytasks import task
            parser = argparse.ArgumentParser()
            parser.add_argument("--steps", type=int, default=10)
            parser.add_argument("--verbose", action="store_true")
            flags = parser.parse_args()
            @task
            def work(): return flags.steps
            if __name__ == "__main__":
                import checks
                print(checks.same(work))
        """})
        self.assertEqual(self.quiet("job.py", "--steps", "5000"), "5000")
        self.assertIn("10", self.cli("run", "job.main.work", "--wait"), "the worker has its own value again")

    def test_required_options_and_what_is_made_of_them(self):
        self.write({"needs.py": """
            import argparse, dataclasses, decimal, random, sys, threading
            from pytasks import task
            parser = argparse.ArgumentParser()
            parser.add_argument("steps", type=int)
            parser.add_argument("--log", type=argparse.FileType("w"))
            flags = parser.parse_args()
            DOUBLE = flags.steps * 2
            TEXT = "%d" % flags.steps
            OPTIONS = {"base": 1}
            OPTIONS["steps"] = int(sys.argv[1])
            class Model:
                def __init__(self, size): self.size, self.lock = size, threading.Lock()
            model = Model(DOUBLE)
            def times(factor): return lambda x: x * factor
            scaled = times(flags.steps)
            @dataclasses.dataclass
            class Shape:
                size: int = flags.steps
            def helper(n=int(flags.steps), *, m=DOUBLE): return n + m
            if flags.steps > 5:
                from math import floor as rounded
            else:
                from math import ceil as rounded
            @task
            def work(n: int = flags.steps):
                return [n, flags.steps, DOUBLE, TEXT, OPTIONS, model.size, scaled(2),
                        Shape().size, helper(), rounded(.5)]
            if __name__ == "__main__":
                import checks
                checks.same(work)
                print(work.submit().info()["release"])
        """})
        releases = {self.quiet("needs.py", steps, "--log", "out.txt") for steps in ("3", "7")}
        self.assertEqual(len(releases), 1, "other options need no other script")
        self.write({"other.py": """
            import checks, pytasks
            print(checks.error_of(pytasks.cluster["needs.main.work"].remote, 1))
        """})
        self.assertRegex(self.quiet("other.py"), "no value for flags, because line 6 of needs.py failed")

    def test_environment(self):
        self.write({
            "config.py": """
                import os
                RATE = float(os.getenv("RATE", 1))
                def read(name): return os.environ[name]
                def load(): return {"mode": read("MODE")}
                LOADED = load()
            """,
            "env.py": """
                import os, pathlib
                import config
                from config import LOADED
                from pytasks import task
                STEPS = int(os.environ.get("STEPS", 10))
                for name in "LOW", "HIGH":
                    globals()[name] = os.environ.get(name)
                HERE, PID = pathlib.Path(__file__).parent, os.getpid()
                @task
                def work(): return [STEPS, config.RATE, LOADED, LOW]
                @task
                def own(): return (HERE / "config.py").exists() and PID
                @task
                def late(): return os.environ.get("STEPS")
                if __name__ == "__main__":
                    import checks
                    print(checks.same(work), checks.same(own) == PID, late.remote())
                    assert str(STEPS) not in str(checks.scripts())
            """,
        })
        output, warnings = self.python("env.py", STEPS="5000", RATE="2.5", MODE="fast", LOW="a")
        self.assertEqual(output, "[5000, 2.5, {'mode': 'fast'}, 'a'] True None")
        self.assertRegex(warnings, r'late looked for the environment variable STEPS.*secrets=\["STEPS"\]')

    def test_secrets(self):
        self.write({"keys.py": """
            import argparse, os
            from pytasks import task
            KEY = os.environ.get("SHOP_API_KEY", "none")
            HEADERS = {"Authorization": "Basic " + KEY[::-1]}
            EVERYTHING = dict(os.environ)
            parser = argparse.ArgumentParser()
            parser.add_argument("--password")
            parser.add_argument("--steps")
            flags = parser.parse_args()
            @task
            def undeclared(): return [KEY, HEADERS, vars(flags), "OTHER" in EVERYTHING]
            @task(secrets=["SHOP_API_KEY"])
            def declared(): return [KEY == "of the cluster", HEADERS["Authorization"][6:9]]
            if __name__ == "__main__":
                print(declared.remote())
                future = undeclared.submit()
                print(future.result(), future.info()["args"], declared.remote())
        """})
        self.cli("env", "set", "SHOP_API_KEY", "--pack", "keys", stdin="of the cluster")
        output, warnings = self.python("keys.py", "--password", "hunter2", "--steps=3", SHOP_API_KEY="mine", OTHER="1")
        self.assertRegex(output, r"^\[True, 'ret'\]\n.* \[True, 'ret'\]$")
        self.assertRegex(output, r"\['none', .*'password': None, 'steps': '3'}, False\]")
        self.assertNotRegex(output, "mine|enim|hunter2")
        for name in "KEY", "HEADERS", "flags.password":
            self.assertRegex(warnings, "undeclared uses %s, which differs .* secrets=" % name)
        self.assertNotIn(" declared", warnings)

    def test_secret_of_an_installed_pack(self):
        self.write({"site/main.py": """
            import os
            from pytasks import task
            MODE = os.environ.get("SITE_MODE", "development")
            @task(secrets=["SITE_MODE"])
            def declared(): return MODE[:4]
            @task
            def undeclared(): return MODE[:4]
        """})
        self.cli("pack", "install", "./site")
        for value in "production", "staging":
            self.cli("env", "set", "SITE_MODE", "--pack", "site", stdin=value)
            self.assertIn(value[:4], self.cli("run", "site.main.declared", "--wait"))
            self.assertIn("deve", self.cli("run", "site.main.undeclared", "--wait"))

    def test_command_line_in_a_function(self):
        self.write({"words.py": """
            import sys
            from sys import argv
            from pytasks import task
            @task
            def work(): return sys.argv[1:] + argv[1:]
            if __name__ == "__main__":
                print(work.remote())
        """})
        self.assertEqual(self.quiet("words.py", "a"), "['a', 'a']")
        output, warnings = self.python("words.py", "--password=hunter2")
        self.assertNotIn("hunter2", output)
        self.assertIn("work reads sys.argv, which is not sent", warnings)

    def test_options_of_the_decorator(self):
        self.write({"limit.py": """
            import sys
            from pytasks import task
            LIMIT = sys.argv[1] if len(sys.argv) > 1 else "1h"
            @task(timeout=LIMIT)
            def work(): return 1
            if __name__ == "__main__":
                work.remote()
        """})
        self.assertRegex(self.python("limit.py", "5m")[1], r"definition of work depends on .* work.options")


class Changes(ProgramTest):
    def test_below_the_main_guard(self):
        self.write({
            "config.py": "LEVEL = 1\nLIMITS = dict(low=0)\nNAME = 'a' * 2\n",
            "guard.py": """
                import math, random
                import config
                from math import sin as wave
                from pytasks import task
                STEPS, BEST = 10, 0.0
                TABLE = [1]
                NOISE = random.random()
                class Config:
                    rate = 1
                    def __init__(self): self.size = 1
                options = Config()
                def one(): return 1
                def two(): return 2
                method = one
                def configure(n):
                    global LATE
                    LATE = n
                @task
                def inner(): return STEPS
                @task(exact=True)
                def work():
                    return (STEPS, BEST, TABLE, NOISE, Config.rate, options.size, method(), wave(0), LATE, abs(-1),
                            config.LEVEL, config.LIMITS, config.NAME, DATA)
                @task
                def outer(): return inner.remote()
                if __name__ == "__main__":
                    import checks
                    STEPS, BEST, method, wave, abs = 5000, math.inf, two, math.cos, str
                    Config.rate = options.size = config.LEVEL = 3
                    config.LIMITS["low"] = 4
                    setattr(config, "na".upper() + "ME", "b")
                    DATA = {(1, 2): bytes(300_000)}
                    configure(6)
                    for n in range(3):
                        TABLE.append(n)
                        checks.same(work)
                    print(outer.remote(), len(checks.scripts()))
            """,
        })
        self.assertEqual(self.quiet("guard.py"), "5000 1")

    def test_nothing_is_sent_without_a_reason(self):
        self.write({"plain.py": """
            import collections, logging, re, threading
            from pytasks import task
            N, WORDS, HOUR = 3, ["a"], 60 * 60
            SQUARES = [n * n for n in range(N)]
            PATTERN, LOCK, log = re.compile("a"), threading.Lock(), logging.getLogger("x")
            seen = collections.Counter()
            class Shape:
                size = N * 2
                def area(self, by=HOUR, *, unit="m"): return self.size * by
            @task
            def work(n):
                with LOCK:
                    log.debug("x")
                    seen[n] += 1
                    return [N, WORDS, HOUR, SQUARES[n], PATTERN.pattern, Shape().area()]
            if __name__ == "__main__":
                print(len(SQUARES), work.submit(1).info()["args"])
        """})
        self.assertEqual(self.quiet("plain.py"), "3 {'n': 1}")

    def test_what_is_no_data(self):
        self.write({"objects.py": """
            import random, threading
            from pytasks import task
            generator, connection, cache = random.Random(1), None, None
            def cached():
                global cache
                cache = cache or threading.Lock()
            @task
            def work():
                cached()
                return [generator.random(), connection.locked()]
            if __name__ == "__main__":
                import checks
                generator.seed(2)
                connection = threading.Lock()
                cached()
                checks.same(work)
        """})
        self.quiet("objects.py")

    def test_proxy(self):
        """The client must not touch an object such as Flask's request."""
        self.write({"proxy.py": """
            import os
            from pytasks import task
            class Proxy:
                @property
                def __class__(self): raise RuntimeError("outside of a request")
                def __getattr__(self, name): raise RuntimeError("outside of a request")
                def __call__(self): return 1
            request = Proxy()
            other, MODE = request, os.environ.get("MODE")
            @task
            def work(): return request() + other()
            if __name__ == "__main__":
                import checks
                checks.same(work), checks.same_call(work)
        """})
        self.quiet("proxy.py", MODE="a")

    def test_counter_continues(self):
        self.write({"counter.py": """
            import os
            from pytasks import task
            count = 0
            @task
            def work():
                global count
                count += 1
                return [os.getpid(), count]
            if __name__ == "__main__":
                count = 100
                counts = {}
                for _ in range(10):
                    pid, value = work.remote()
                    counts.setdefault(pid, []).append(value)
                assert all(got == list(range(101, 101 + len(got))) for got in counts.values()), counts
                assert len(counts) < 10
        """})
        self.quiet("counter.py")

    def test_cache(self):
        source = """
            from pytasks import task
            STEPS = 1
            def one(): return 1
            def other(): return %d
            method = one
            @task(cache=True)
            def by_code(): return STEPS * method()
            @task(cache=True, version=1)
            def by_version(): return STEPS
            if __name__ == "__main__":
                import checks
                method = other
                for STEPS in 1, 2, 3, 2, 1:
                    checks.same(by_code), checks.same(by_version)
        """
        for answer in 2, 3:
            self.write({"cached.py": source % answer})
            self.quiet("cached.py")

    def test_changed_by_a_framework(self):
        self.write({"framework.py": """
            import unittest
            from pytasks import task
            TABLE = list(range(3))
            @task
            def work(): return TABLE
            class Case(unittest.TestCase):
                def test(self):
                    TABLE.append(7)
                    self.assertEqual(work.remote(), TABLE)
            if __name__ == "__main__":
                unittest.main()
        """})
        self.python("framework.py")

    def test_script_in_a_folder(self):
        self.write({
            "lab/main.py": """
                import dataclasses
                from pytasks import task
                @dataclasses.dataclass
                class Refund:
                    amount: int
                SAMPLES = [Refund(1)]
                @task(exact=True)
                def work(): return SAMPLES
            """,
            "start.py": "import checks\nfrom lab.main import *\nSAMPLES.append(Refund(2))\nprint(checks.same(work))",
        })
        self.assertEqual(self.quiet("start.py"), "[Refund(amount=1), Refund(amount=2)]")

    def test_tasks_in_another_module(self):
        self.write({
            "config.py": "SIZE = 1\n",
            "jobs.py": """
                from config import SIZE
                from pytasks import task
                AREA = SIZE * SIZE
                @task
                def work(): return [SIZE, AREA]
            """,
            "start.py": """
                import checks, config
                config.SIZE = 5
                import jobs
                print(checks.same(jobs.work))
            """,
        })
        self.assertEqual(self.quiet("start.py"), "[5, 25]")


class Starts(ProgramTest):
    """A second start of a program finds the workers of the first."""

    def setUp(self):
        super().setUp()
        self.path = os.path.join(os.environ["SHARED_DISK"], self.id())

    def start_twice(self, source, first="1", second="2"):
        """Returns the output of two starts. A file that the node can read has another text for each."""
        self.write({"job.py": "PATH = %r\n%s" % (self.path, textwrap.dedent(source))})
        outputs = []
        for text in first, second:
            self.write({self.path: text})
            outputs.append(self.quiet("job.py"))
        return outputs

    def test_state_ends_with_the_program(self):
        outputs = self.start_twice("""
            import functools, pathlib, subprocess, threading
            from pytasks import task
            class Model:
                def __init__(self): self.lock, self.rate = threading.Lock(), pathlib.Path(PATH).read_text()
            RATE, MODEL, OUTPUT = pathlib.Path(PATH).read_text(), Model(), subprocess.getoutput("cat " + PATH)
            calls = []
            @functools.lru_cache
            def lazy(): return pathlib.Path(PATH).read_text()
            @task
            def work():
                calls.append(1)
                return [RATE + MODEL.rate + OUTPUT + lazy(), len(calls)]
            @task
            def outer(): return lazy() + inner.remote()
            @task
            def inner(): return lazy()
            if __name__ == "__main__":
                print(*work.remote(), outer.remote())
        """)
        self.assertEqual(outputs, ["1111 1 11", "2222 1 22"])

    def test_each_kind_of_call_has_new_workers(self):
        outputs = self.start_twice("""
            import functools, os, pathlib, pytasks
            @functools.lru_cache
            def lazy(): return pathlib.Path(PATH).read_text()
            @pytasks.task
            def work(salt): return lazy()
            def nested(salt): return work.remote(salt)
            if __name__ == "__main__":
                salt = os.urandom(8).hex()
                with pytasks.Executor() as pool:
                    print(pool.submit(nested, salt).result(), end="")
                with pytasks.workflow("flow"):
                    step = work.submit(salt)
                print(work.options(cache=True).remote(salt) + work.options(id=salt).remote(salt) + step.result())
        """)
        self.assertEqual(outputs, ["1111", "2222"])

    def test_file_changes_while_the_program_runs(self):
        outputs = self.start_twice("""
            import pathlib
            from pytasks import task
            RATE = pathlib.Path(PATH).read_text()
            @task
            def work(): return RATE
            if __name__ == "__main__":
                pathlib.Path(PATH).write_text("later")
                print(work.remote())
        """)
        self.assertEqual(outputs, ["1", "2"])

    def test_earlier_results_count_while_the_file_is_the_same(self):
        source = """
            import os, pathlib, pytasks
            TEXT = pathlib.Path(PATH).read_text()
            @pytasks.task
            def work(): return "%%s %%s" %% (TEXT[0], os.urandom(8).hex())
            if __name__ == "__main__":
                print(work.options(%s).remote())
        """
        for option in "cache=True", "run='rates'":
            for size in 1, 2 << 20:
                with self.subTest(option, size=size):
                    first, second = self.start_twice(source % option, "1" * size, "1" * size)
                    self.assertEqual(first, second)
                    self.write({self.path: "2" * size})
                    self.assertEqual([first[0], self.quiet("job.py")[0]], ["1", "2"])

    def test_earlier_results_end_with_an_object_from_the_file(self):
        source = """
            import configparser, os, pytasks
            CONFIG = configparser.ConfigParser()
            CONFIG.read(PATH)
            @pytasks.task(cache=True)
            def work(): return "%s %s" % (CONFIG["a"]["rate"], os.urandom(8).hex())
            if __name__ == "__main__":
                print(work.remote())
        """
        first, second = self.start_twice(source, "[a]\nrate=1", "[a]\nrate=1")
        self.write({self.path: "[a]\nrate=2"})
        self.assertEqual([first[0], second, self.quiet("job.py")[0]], ["1", first, "2"])


if __name__ == "__main__":
    unittest.main()
