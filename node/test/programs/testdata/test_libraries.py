"""Settings that a program makes in libraries, where a worker's import does not make them."""

import re
import unittest

from tools import ProgramTest

# The worker finds it among the included files, and the caller takes it for an installed library.
LIBRARY = """
import types
LIMIT, config, defaults = 1, {"unit": "m", "cache": __file__}, types.SimpleNamespace(depth=1)
_scale, _style, _level, _hooks, paths = 1, {"colour": "red"}, [1], [], []
def set_scale(value):
    global _scale
    if value < 0:
        raise ValueError(value)
    _scale = value
def configure(**options): _style.update(options)
def set_level(value): _level[0] = abs(value)
def rescale(value):
    global _scale
    _scale *= value
def set_hook(hook): _hooks.append(hook)
def add_unit(name): _style[name] = 1
def look():
    return [LIMIT, config["unit"], config.get("new"), defaults.depth, _scale, _style["colour"], _level[0], paths[:]]
"""
HEAD = """
import os, socket, sys
sys.path.append(os.path.join(os.path.dirname(__file__), "site-packages"))
import gauge, pytasks
from gauge import defaults
@pytasks.task
def work(_=None): return [*gauge.look(), socket.getdefaulttimeout()]
"""
INCLUDE = '# /// script\n# [tool.pytasks]\n# include = ["site-packages/*.py"]\n# ///'


class Libraries(ProgramTest):
    def job(self, main):
        self.write({"site-packages/gauge.py": LIBRARY, "job.py": INCLUDE + HEAD + main})

    def test_each_kind_of_setting_warns_once(self):
        self.job("""
def setup(n):
    gauge.LIMIT = defaults.depth = n
    config = gauge.config
    config["unit"] = "km"
    gauge.config.update(new=[1, n])
    gauge.set_scale(n * 2)
    gauge.configure(colour="c%d" % n)
    gauge.set_level(-n)
    gauge.paths.append("p")
    socket.setdefaulttimeout(100 + n)
    gauge.rescale(n)
    gauge.add_unit("mile")
def main():
    with pytasks.Executor(1) as pool:
        for n in 2, 3:
            setup(n)
            work.remote() if sys.argv[1] == "task" else pool.submit(work).result()
if __name__ == "__main__":
    main()
""")
        want = [
            "gauge.LIMIT", "gauge.defaults.depth", "gauge.config", "gauge.config.update", "gauge.set_scale",
            "gauge.configure", "gauge.set_level", "gauge.paths.append", "socket.setdefaulttimeout", "gauge.rescale",
            "gauge.add_unit",
        ]
        carried = re.compile(r"gauge\.(LIMIT|defaults|config\b|paths)")  # a task sends the variables of included files
        for way, names in ("task", [name for name in want if not carried.match(name)]), ("pool", want):
            self.assertEqual(re.findall(r"changes a setting with (\S+)", self.python("job.py", way)[1]), names)

    def test_a_function_may_make_the_setting_itself(self):
        self.job("""
@pytasks.task
def careful():
    gauge.LIMIT = 5
    gauge.set_scale(6)
    return gauge.look()
if __name__ == "__main__":
    gauge.LIMIT = 5
    gauge.set_scale(6)
    assert careful.remote() == pytasks.Executor(1).submit(careful).result() == gauge.look()
""")
        self.quiet("job.py")

    def test_only_a_lost_setting_warns(self):
        self.job("""
import argparse, csv, logging, multiprocessing, random, warnings
if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)
    logging.getLogger("a").setLevel(10)
    warnings.simplefilter("ignore")
    multiprocessing.set_start_method("spawn")
    argparse.ArgumentParser().set_defaults(n=1)
    csv.register_dialect("unused", delimiter=";")
    sys.path.append("more")
    work.remote()
    print("before", file=sys.stderr)
    gauge.set_hook(lambda: 1)
    work.remote(), work.remote()
""")
        self.assertRegex(self.python("job.py")[1], r"^before\npytasks: .* gauge.set_hook in line 23, [^\n]*\n$")


class Plots(ProgramTest):
    def test_all_ways_to_call(self):
        self.write({"job.py": """
import joblib, matplotlib, pytasks
import matplotlib.style
matplotlib.style.use("ggplot")
@pytasks.task
def look(_=None):
    rc = matplotlib.rcParams
    names = "figure.dpi", "axes.facecolor", "axes.grid", "axes.prop_cycle", "font.serif", "lines.solid_capstyle"
    return [*(repr(rc[name]) for name in names), len(rc["path.effects"]), matplotlib.colors.to_hex("b")]
if __name__ == "__main__":
    from matplotlib import patheffects
    first = look()
    matplotlib.rcdefaults()
    assert look.remote() == look() != first
    matplotlib.style.use("dark_background")
    matplotlib.rc("figure", dpi=300)
    matplotlib.rcParams["font.serif"].insert(0, "Mine")
    matplotlib.rcParams.update({"lines.solid_capstyle": "round", "path.effects": [patheffects.withStroke(linewidth=4)]})
    matplotlib.colors.ColorConverter.colors["b"] = 0.1, 0.2, 0.3  # as seaborn does
    with pytasks.Pool(1) as pool, pytasks.joblib_backend():
        assert look.remote() == pool.apply(look) == joblib.Parallel(2)([joblib.delayed(look)()])[0] == look()
        matplotlib.use("svg")
        with matplotlib.rc_context({"figure.dpi": 50}):
            assert pool.apply(look) == look()
        assert pool.apply(look) == look() and pool.apply(matplotlib.get_backend) == "svg"
"""})
        self.quiet("job.py")


if __name__ == "__main__":
    unittest.main()
