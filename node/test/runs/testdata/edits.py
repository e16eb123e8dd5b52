"""Edits programs between the starts of a named run."""

import json
import os
import random
import shutil
import string
import textwrap

from support import WORK, Case, api, until

# Each $name is a number. Those that begin with "free" cannot change a result.
MAIN = '''
# $free_comment
import argparse, dataclasses, functools, json, os, pathlib, sys
import pytasks, helper
from helper import shift as moved
$free_lines
HERE = pathlib.Path(__file__).parent
SCALE, REGISTRY, FAST, SLOW = $scale, [], object(), object()
WORDS = {"a", "b", "c", "d", "w" * $word}
TITLE = "$free_title"
helper.PATCHED = $patch

@REGISTRY.append
def registered():
    return $registered

@functools.lru_cache(maxsize=None)
def cached(n=$default):
    "$free_doc"
    return n, $cached

@dataclasses.dataclass
class Item:
    tags: frozenset
    def weight(self):
        return len(self.tags), $method

def work(item):
    import late
    seen = [SCALE, max(WORDS), moved(), REGISTRY[0](), cached(), item.weight(), FLAGS.n, late.VALUE]
    return seen, os.urandom(8).hex()

@pytasks.task(exact=True, timeout=100 + $free_timeout)
def remote_work(item):
    return work(item)

def by_name(name):
    return getattr(helper, name)(), os.urandom(8).hex()

def choose(n):
    return [MODE is FAST, MODE is SLOW, n], os.urandom(8).hex()

def apply(function):
    return function(), os.urandom(8).hex()

def passed():
    return $passed

def first(pair):
    return pair[0], os.urandom(8).hex()

def plot():
    return TITLE, $free_plot

if __name__ == "__main__":
    unused = $free_main
    FLAGS, MODE = argparse.Namespace(n=$flag, title=$free_flag), [FAST, SLOW][$mode % 2]
    item = Item(frozenset(map(str, range(5 + $argument))))
    with pytasks.run(sys.argv[1]), pytasks.Executor() as pool:
        print(json.dumps({
            "map": [*pool.map(work, [item]), work(item)],
            "task": [remote_work.remote(item), work(item)],
            "marker": [pool.submit(choose, 1).result(), choose(1)],
            "input": [pool.submit(first, pool.submit(apply, passed)).result(), apply(passed)],
            "dynamic": [pool.submit(by_name, "hidden").result(), by_name("hidden")],
        }))
'''
HELPER = '''
# $free_comment
PATCHED = 0
def shift():
    return PATCHED, $helper
def hidden():
    return $hidden
'''


class RandomEdits(Case):
    def test_no_edit_gets_a_wrong_result(self):
        """With the variable SEED, it makes every kind of edit, and otherwise a few."""
        rng = random.Random(int(os.environ.get("SEED", 1)))
        files = {self.name: MAIN, "helper": HELPER, "late": "VALUE = $late"}
        names = sorted({found["named"] for text in files.values() for found in string.Template.pattern.finditer(text)})
        free, values = [name for name in names if name.startswith("free")], dict.fromkeys(names, 1)

        def start(edits):
            for name, text in files.items():
                text = string.Template(text).substitute(values, free_lines="\n" * values["free_lines"])
                (self.folder / (name + ".py")).write_text(text)
            results = json.loads(self.output(self.name))
            for way, (got, want) in results.items():
                self.assertEqual(got[0], want[0], "%s after %s" % (way, edits))
            return {way: got[1] for way, (got, _) in results.items()}

        first = last = start("nothing")
        steps = [[name, rng.choice(free)] for name in names if name not in free]
        steps = steps if "SEED" in os.environ else rng.sample(steps, 5)
        steps += [free, ["free_comment", "free_lines", "free_main"]]
        for edits in rng.sample(steps, len(steps)):
            values.update({name: values[name] + 1 for name in edits})
            before, last = last, start(edits)
            if set(edits) <= set(free):
                allowed = set() if edits is steps[-1] else {"dynamic"}
                self.assertLessEqual({way for way in last if last[way] != before[way]}, allowed, self.errors)
        values = dict.fromkeys(names, 1)
        self.assertEqual(start("undoing all"), first)
        self.assertEqual(self.errors, "pytasks: the run %s reused 6 results\n" % self.name)


class Edited(Case):
    def run_source(self, source, *args, **env):
        self.write("import os, sys, pytasks\n" + textwrap.dedent(source))
        return self.output(self.name, *args, **env)


class Edits(Edited):
    def test_option_takes_results_anyway(self):
        for way in "pool_map", "submit", "task_map":
            self.write(WORK)
            self.assertEqual(self.output(way, 4, self.name + way), "18")
            self.assertEqual(self.errors, "")
            self.write(WORK.replace("n * FACTOR  # the formula", "n + FACTOR"))
            self.assertEqual(self.output(way, 4, self.name + way, FACTOR=4, PYTASKS_REUSE="any"), "18")
            self.assertEqual(self.output(way, 4, self.name + way, FACTOR=4), "22")
            self.assertEqual(self.errors.splitlines(True)[-1], (
                "pytasks: the run %s reused 0 results, but not 4 more, because the global FACTOR and the function"
                " compute have changed. To take the earlier results anyway, set PYTASKS_REUSE=any\n" % (self.name + way)
            ))

    def test_running_calls_survive_an_edit(self):
        witness = self.witness()
        witness.limit = 2
        first = self.start("task_map", 30, self.name)
        until(lambda: witness.count > 2 and api("GET", "/tasks/count?run=" + self.name)["total"] == 30)
        until(lambda: api("GET", self.path())["calls"]["done"])
        first.kill()
        self.write(WORK.replace("n * FACTOR  # the formula", "n + FACTOR"))
        second = self.start("task_map", 30, self.name)
        until(lambda: api("GET", "/tasks/count?status=REVOKED&run=" + self.name)["total"] >= 24)
        self.assertIn("computes calls again, because the function compute", second.stderr.readline())
        witness.go_on.set()
        self.assertEqual(second.communicate()[0].strip(), "525")
        self.write(WORK)
        self.assertEqual(self.output("task_map", 30, self.name), "1305")
        self.assertEqual(witness.runs, dict.fromkeys(range(30), 2))

    def test_results_outlive_their_release_and_their_place(self):
        for way in "executor", "task_map":
            self.output(way, 4, self.name)
        api("DELETE", "/packs/" + self.name)
        self.folder = shutil.copytree(self.folder, self.folder / "elsewhere")
        for way in "executor", "task_map":
            self.assertEqual(self.output(way, 4, self.name), "18")
            self.assertIn("reused 4 results\n", self.errors)

    def test_named_files_count(self):
        source = """
            TABLE = %r
            @pytasks.task
            def draw(path):
                return TABLE and os.urandom(8).hex()
            if __name__ == "__main__":
                with pytasks.run(sys.argv[1]), pytasks.Pool() as pool:
                    print(draw.remote(sys.argv[2]), *pool.map(draw, sys.argv[2:]))
            """ % str(self.folder / "table")
        seen = self.run_source(source, self.folder / "input").split()
        for name, text in ("input", "new"), ("input", "odd"), ("table", "new"):
            (self.folder / name).write_text(text)
            seen += self.run_source(source, self.folder / "input").split()
            self.assertIn("because the file %s has changed" % (self.folder / name), self.errors)
        self.assertEqual(len(set(seen)), 8)
        self.assertEqual(self.run_source(source, self.folder / "input").split(), seen[-2:])
        before = (self.folder / "input").stat()
        (self.folder / "input").write_text("odd".upper())  # as cp -p does, with the same size and time
        os.utime(self.folder / "input", ns=(before.st_atime_ns, before.st_mtime_ns))
        self.assertEqual(set(self.run_source(source, self.folder / "input").split()) & set(seen), set())

    def test_comments_count_for_code_that_reads_them(self):
        source = """
            import inspect, traceback
            def last_word():
                return %s.split()[-1]  # %s
            if __name__ == "__main__":
                print(pytasks.Pool(run=sys.argv[1]).apply(last_word))  # %s"""
        for text in "open(__file__).read()", "inspect.stack()[0].code_context[0]", "traceback.extract_stack()[-1].line":
            for word in "old", "new":
                self.assertEqual(self.run_source(source % (text, word, word)), word)


class EditsWithLibraries(Edited):
    def test_search_and_lambdas(self):
        source = """
            import numpy as np, pandas as pd
            from sklearn.linear_model import Ridge
            from sklearn.model_selection import GridSearchCV
            #top
            FRAME = pd.DataFrame(np.random.default_rng(0).random((50_000, 3)), columns=list("abc"))
            def double(n):
                return 2 * n
            def main():
                offset = 10
                with pytasks.run(sys.argv[1]):
                    with pytasks.joblib_backend():
                        GridSearchCV(Ridge(), {"alpha": [1, 2]}, cv=3, n_jobs=-1).fit(FRAME[["a", "b"]], FRAME.c)
                    with pytasks.Pool() as pool:
                        print(pool.map(lambda n: double(n) + offset + len(FRAME.columns) + (n in {"x", "y"}), [1, 2]))
                #end
            if __name__ == "__main__":
                main()
            """
        self.assertEqual(self.run_source(source), "[15, 17]")
        source = source.replace("#top", "import matplotlib.pyplot as plt\n\n").replace("#end", "plt.close()")
        self.run_source(source)
        self.assertIn("reused 8 results\n", self.errors)
        for old, new, want in ("2 * n", "3 * n", "[16, 19]"), ("= 10", "= 0", "[5, 7]"), ("+ off", "- off", "[-5, -3]"):
            self.assertEqual(self.run_source(source.replace(old, new)), want)
            self.assertIn("reused 6 results", self.errors)

    def test_notebook(self):
        import nbclient
        import nbformat

        call = "with pytasks.run(%r), pytasks.Pool() as p:\n    print(p.map(f, [1]), t.remote(1))" % self.name
        top = "import pytasks\ndef f(x): return x + 1\n@pytasks.task\ndef t(x): return f(x)"
        cells = [top, call, "other = 3", call, "def f(x): return x + 2", call]
        notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, cells)))
        nbclient.NotebookClient(notebook, resources={"metadata": {"path": str(self.folder)}}).execute()
        shown = ["".join(output.get("text", "") for output in cell.outputs) for cell in notebook.cells]
        self.assertIn("reused 2 results", shown[3])
        self.assertIn("[3] 3", shown[5])
        self.assertIn("but not 2 more, because the function f has changed", shown[5])
