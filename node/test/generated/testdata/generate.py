"""Makes the program of a seed.

Each value of a program has a source, such as the clock, and a holder, such as a class attribute. A function of its own
returns it, so that one value that has changed cannot hide a stale result for another.
"""

import pathlib
import random
import re
import shutil
import sqlite3
import textwrap
from typing import Dict, List, NamedTuple, Tuple

# The sources of each kind: a module, a name in it, and the rest of the expression. If the rest does not simply follow
# the name, {f} marks the name's place.
SOURCES = {
    "chance": [
        "random random()", "random gauss(0, 1)", "random getrandbits(64)", "random triangular()",
        "random vonmisesvariate(1, 1)", "random sample(range(9999), 5)", "random SystemRandom().betavariate(2, 3)",
        "random Random().expovariate(1)", "secrets randbits(64)", "secrets token_hex(8)", "secrets randbelow(10**15)",
        "os urandom(8)", "os urandom(1_200_000)", "uuid uuid4()", "uuid uuid4().int", "tempfile mktemp()[-8:]",
        "numpy.random rand(3)", "numpy.random gumbel()", "numpy.random standard_cauchy(140_000)",
        "numpy.random default_rng().normal(size=3)", "numpy.random default_rng().standard_normal(140_000)",
        "numpy.random default_rng().permuted(range(20))", "numpy.random RandomState().wald(1, 1)",
        "numpy.random SeedSequence().entropy", "numpy.random PCG64().random_raw(140_000)",
    ],
    "process": [
        "time time()", "time time_ns()", "time monotonic()", "time perf_counter()", "time process_time_ns()",
        "time clock_gettime(0)", "timeit default_timer()", "datetime datetime.now()", "datetime datetime.today()",
        "os getpid()", "os getppid()", "builtins hash('text')",
        "builtins list({'ant', 'bee', 'cat', 'dog', 'eel', 'fox', 'gnu', 'hen', 'jay', 'owl', 'pig', 'yak'})",
        "builtins tuple(set('abcdefghijklmnopqrstuvwxyz'))",
    ],
    "file": [
        "builtins open({txt}).read()", "io FileIO({txt}).readall()", "pathlib Path({txt}).read_text()",
        "linecache getline({txt}, 1)", "subprocess check_output(['cat', {txt}])", "os popen('cat ' + {txt}).read()",
        "numpy loadtxt({txt}, ndmin=1)", "numpy fromfile({txt}, 'u1')", "numpy genfromtxt({txt}).item()",
        "json load(open({json}))['a']", "xml.etree.ElementTree parse({xml}).getroot().text",
        "csv reader list({f}(open({txt})))", "sqlite3 connect({db}).execute('select a from a').fetchall()",
        "configparser ConfigParser [p.read({ini}) and p['a']['a'] for p in [{f}()]]",
    ],
    "variable": [
        "os getenv({variable})", "os environ.get({variable}, '0')", "os environ.copy().get({variable})",
        "os getenvb({variable}.encode())", "os.path expandvars('$' + {variable})",
        "subprocess getoutput('echo $' + {variable})",
    ],
    "argument": [
        "sys argv[{position}:][:1]", "sys argv dict(a.split('=') for a in {f}[1:]).get({flag})",
        "argparse ArgumentParser [p.add_argument({flag}, dest='a') and p.parse_known_args()[0].a for p in [{f}()]]",
    ],
    "code": ["builtins int({number})", "fractions Fraction({number}, 7)", "random Random({number}).random()"],
}
NEW_EACH_TIME = ["chance", "process"]
FORMATS = {"txt": "%d\n", "json": '{"a": %d}', "xml": "<a>%d</a>", "ini": "[a]\na = %d\n", "db": "%d"}

# An import, and the expression for the function after it.
SPELLINGS = [
    ("import {module}", "{module}.{function}"),
    ("import {module} as {alias}", "{alias}.{function}"),
    ("from {module} import {function} as {alias}", "{alias}"),
    ("import {module}", "getattr({module}, '{function}')"),
    ("import {module}\n{alias} = {module}.{function}", "{alias}"),
    ("import functools, {module}\n{alias} = functools.partial({module}.{function})", "{alias}"),  # only for a call
]
# These make a value larger than 1 MiB, of which only the middle can change.
PADDINGS = ["'x' * 600_000 + show({v}) + 'x' * 600_000", "[b'x' * 600_000, show({v}), b'y' * 600_000]"]


class Holder(NamedTuple):
    """Where a program keeps the value {v}.

    {n} and {m} are new names, {h} is a helper package of the project, and {lib} is an installed one.
    """

    read: str  # the expression in the call
    top: str = ""
    main: str = ""
    helper: str = ""
    library: str = ""
    given: str = ""  # an argument of the call
    may_fail: bool = False  # the holder cannot be sent, so an error that names {n} is right, too
    counter: str = ""  # a shared number that the call raises
    has_code: bool = False  # the call can reach the code of {v}, and with a getattr there, whole modules count for it


LOCKED = "import threading\nclass {m}:\n    def __init__(self, a):\n        self.lock, self.a = threading.Lock(), a\n"
GENERATOR = "class {m}:\n    def __init__(self, a):\n        self.steps, self.a = (n for n in range(3)), a\n"
HOLDERS = [
    Holder("{n}", top="{n} = {v}"),
    Holder("{n}", top="{m} = {v}\n{n} = [{m}][0]"),
    Holder("{n}['a'][0]", top="{n} = dict(a=[{v}])"),
    Holder("{n}.a", top="import types\n{n} = types.SimpleNamespace(a={v})"),
    Holder("{n}.a", top="class {m}:\n    def __init__(self):\n        self.a = {v}\n{n} = {m}()", has_code=True),
    Holder("{n}.a", top="class {n}:\n    a = {v}"),
    Holder("{n}().get()", top="class {m}:\n    a = {v}\nclass {n}({m}):\n    def get(self):\n        return self.a"),
    Holder("{n}()", top="def {n}(a={v}):\n    return a"),
    Holder("{n}()", top="def {n}(*, a={v}):\n    return a"),
    Holder("{n}()", top="def {m}(a):\n    return lambda: a\n{n} = {m}({v})"),
    Holder("{n}()", top="import functools\ndef {m}(a):\n    return a\n{n} = functools.partial({m}, {v})"),
    Holder("{n}()", top="{m} = {v}\ndef {n}():\n    return {m}"),
    Holder("{n}[0]", top="{n} = []\n{n}.append({v})"),
    Holder("{n}", top="def {m}():\n    global {n}\n    {n} = {v}\n{m}()"),
    Holder("{n}", main="{n} = {v}"),
    Holder("{n}", top="{n} = None", main="{n} = {v}"),
    Holder("{n}['a']", top="{n} = dict(a=0)", main="{n}['a'] = {v}"),
    Holder("{n}.a", top="class {n}:\n    a = 0", main="{n}.a = {v}"),
    Holder("{n}", top="{n} = 0\ndef {m}(a):\n    global {n}\n    {n} = a", main="{m}({v})"),
    Holder("{n}[0]", top="{n} = []", main="{h}.{m}({n}, {v})", helper="def {m}(a, b):\n    a.append(b)"),
    Holder("{n}[0]", top="{n} = []\n{h}.{m}({n})", helper="def {m}(a):\n    a.append({v})"),
    Holder("{h}.{n}", helper="{n} = {v}"),
    Holder("{n}", top="from {h} import {n}", helper="{n} = {v}"),
    Holder("{h}.{m}()", helper="{n} = {v}\ndef {m}():\n    return {n}"),
    Holder("{h}.{n}.a", helper="class {n}:\n    a = {v}"),
    Holder("{h}.{n}", main="{h}.{n} = {v}", helper="{n} = 0"),
    Holder("{h}.{n}", main="{h}.{m}({v})", helper="{n} = 0\ndef {m}(a):\n    global {n}\n    {n} = a"),
    Holder("{lib}.{n}", top="import {lib}", library="{n} = {v}"),
    Holder("{n}", top="from {lib} import {n}", library="{n} = {v}"),
    Holder("{n}.a", top=LOCKED + "{n} = {m}({v})"),
    Holder("{n}.a", top=LOCKED + "{n} = {m}(0)", main="{n}.a = {v}"),
    Holder("{n}()", top=(
        "import threading\ndef {m}(a, lock):\n    return lambda: lock and a\n{n} = {m}({v}, threading.Lock())")),
    Holder("item[1]", given="show({v})"),
]
IN_CALL = Holder("{v}", has_code=True)
UNSENDABLE = [
    Holder("{n}.a", top=GENERATOR + "{n} = {m}({v})", may_fail=True),
    Holder("{n}.a", top=GENERATOR + "{n} = {m}(0)", main="{n}.a = {v}", may_fail=True),
    Holder("{n}.execute('select a from a').fetchall()", may_fail=True, top=(
        "import sqlite3\n{n} = sqlite3.connect(':memory:', check_same_thread=False)\n"
        "{n}.execute('create table a as select ? as a', [show({v})])")),
    Holder("{n}.value", may_fail=True, top=(
        "import multiprocessing\n{n} = multiprocessing.Array('c', show({v}).encode())")),
    Holder("{m}()", may_fail=True, counter="{n}", top=(
        "import multiprocessing\n{n} = multiprocessing.Value('i', 0)\n"
        "def {m}():\n    with {n}.get_lock():\n        {n}.value += 1")),
]

POOLS = ["executor_submit", "executor_map", "pool_map", "joblib_loop", "dask_graph"]
TASKS = ["task_remote", "task_map", "task_cache"]
# A file is inside the project, beside it, or on a disk that the node shares.
PLACES = ["inside", "beside", "shared"]
EDITS = ["nothing", "shared", "inside", "variable", "argument", "code", "beside"]

SHOW = '''import hashlib, time
import pytasks
def show(value):
    data = value.tobytes() if hasattr(value, "tobytes") else repr(value).encode()
    return repr(data[:24]) + hashlib.sha256(data).hexdigest()[:12]
'''


class Value(NamedTuple):
    variable: str
    kind: str
    source: str
    case: str  # the expression that describes it to ways.py
    may_fail: bool
    is_edited: bool
    is_same: bool  # nothing that its call uses differs between the starts


class Program:
    """The files, variables and arguments of a seed, before or after its edit. Both make the same random choices."""

    def __init__(self, seed: int, after_edit: bool, root: pathlib.Path, shared: pathlib.Path, site: pathlib.Path):
        self.random, self.after_edit = random.Random(seed), after_edit
        # Any 28 seeds in a row have each combination of these three.
        self.ways = TASKS if seed % 2 else POOLS
        self.has_folder = seed % 4 >= 2
        self.edit = EDITS[seed % len(EDITS)]

        self.folder, self.shared = root / "project", shared
        self.name, self.helper, self.library = (f"{self.new_name()}{seed}" for _ in range(3))
        self.modules = {self.name: [SHOW, f"import {self.helper}"], self.helper: [SHOW], self.library: []}
        self.main: List[str] = []
        self.files: Dict[pathlib.Path, str] = {}
        self.variables: Dict[str, str] = {}
        self.arguments: List[str] = []
        self.values: Dict[str, Value] = {}  # by the name of the function

        # A pool analyses the program again for each new function. So the two pool programs of CI share the holders.
        holders = {2: HOLDERS[::2], 4: HOLDERS[1::2]}.get(seed, HOLDERS)
        holders = holders + self.random.sample(UNSENDABLE, 2) + [IN_CALL] * 2 * self.has_folder
        for holder in self.random.sample(holders, len(holders)):
            self.add(holder)

        # The variables of a pool's earlier calls count for its later ones, so those that change come last.
        values = sorted(self.values.values(), key=lambda value: (not value.is_same, not value.is_edited))
        ways, cases = ", ".join("ways." + way for way in self.ways), "".join(f"    {value.case},\n" for value in values)
        options = ", folder='.'" * self.has_folder
        self.main += ["import ways", f"ways.compare('{self.name}', [{ways}], [\n{cases}]{options})"]
        self.modules[self.name] += ["if __name__ == '__main__':", textwrap.indent("\n".join(self.main), "    ")]
        self.script = self.folder / f"{self.name}.py"
        self.sources = {
            path: "\n".join(self.modules[module]) + "\n" for module, path in [
                (self.name, self.script),
                (self.helper, self.folder / self.helper / "__init__.py"),
                (self.library, site / self.library / "__init__.py"),
            ]
        }
        record = site / f"{self.library}-1.0.dist-info"
        self.files.update({
            **self.sources,
            self.folder / "ways.py": pathlib.Path(__file__).with_name("ways.py").read_text(),
            record / "METADATA": f"Metadata-Version: 2.1\nName: {self.library}\nVersion: 1.0\n",
            record / "RECORD": f"{self.library}/__init__.py,,\n",
        })

    def new_name(self) -> str:
        return "".join(self.random.choice("bdfglmnrvz") + self.random.choice("aeiou") for _ in range(4))

    def choose_source(self, holder: Holder) -> Tuple[str, str, List[str]]:
        """Returns a kind, one of its sources, and the places where a file may be."""
        edited = {"nothing": [], **dict.fromkeys(PLACES, ["file"])}.get(self.edit, [self.edit])
        kinds, places = [*SOURCES, "chance", "chance", "file", *edited * 2], PLACES
        imported = holder.top + holder.helper
        if holder is IN_CALL:
            kinds, places = ["file"], ["inside"]
        elif holder.library:
            kinds = [*NEW_EACH_TIME, "variable"]
        elif self.ways is TASKS and "{v}" in imported or ":\n    a = {v}" in imported:
            # The worker's import needs the file for a @task, and for the body of a class.
            places = ["inside", "shared"] if self.has_folder else ["shared"]
        kind = self.random.choice(kinds)
        return kind, self.random.choice(SOURCES[kind]), places

    def add(self, holder: Holder) -> None:
        """Adds a value, and the function that returns it."""
        kind, source, places = self.choose_source(holder)
        blanks, is_edited = self.prepare(kind, source, places)

        # The value passes through these modules. Each but the last wraps it in a function.
        route = self.random.choice([[], [], [], [self.helper], [self.library], [self.library, self.helper]])
        if kind == "code":
            route = [self.helper]
        route = [self.library] if holder.library else [*route, self.helper if "{v}" in holder.helper else self.name]
        value = self.spell(source, blanks, route[0])
        for module, user in zip(route, route[1:]):
            wrapper = self.new_name()
            self.modules[module].append(f"def {wrapper}():\n    return {value}")
            value = f"{wrapper}()" if module == user else self.spell(f"{module} {wrapper}()", {}, user)
        if self.random.random() < 0.15 and not holder.library:
            value = self.random.choice(PADDINGS).format(v=value)

        function, variable = "get_" + self.new_name(), self.new_name()
        names = dict(v=value, n=variable, m=self.new_name(), h=self.helper, lib=self.library)
        self.modules[self.name] += holder.top.format(**names).splitlines()
        self.modules[self.helper] += holder.helper.format(**names).splitlines()
        self.modules[self.library] += holder.library.format(**names).splitlines()
        self.main += holder.main.format(**names).splitlines()
        body = f"(item):\n    return [show({holder.read.format(**names)}), str(time.time_ns())]"
        fields = [function]
        if self.ways is TASKS:
            self.modules[self.name].append(f"@pytasks.task\ndef {function}{body}")
            self.modules[self.name].append(f"@pytasks.task(cache=True)\ndef {function}_cached{body}")
            fields.append(function + "_cached")
        else:
            self.modules[self.name].append(f"def {function}{body}")
        for field in "given", "may_fail", "counter":
            if getattr(holder, field):
                fields.append(f"{field}={getattr(holder, field)}".format(**names))
        case = f"ways.Case({', '.join(fields)})"
        is_same = not (is_edited or kind in NEW_EACH_TIME or holder.has_code)
        self.values[function] = Value(variable, kind, source, case, holder.may_fail, is_edited, is_same)

    def prepare(self, kind: str, source: str, places: List[str]) -> Tuple[Dict[str, str], bool]:
        """Makes what a source reads. Returns the text for its blanks, and whether the edit changes it."""
        name, (number, other) = self.new_name(), self.random.sample(range(100_000, 1_000_000), 2)
        place = self.random.choice(places + [self.edit] * (self.edit in places))
        changes = self.edit == (place if kind == "file" else kind) and self.random.random() < 0.75
        if changes and self.after_edit:
            number = other
        blanks: Dict[str, object] = {"number": number}
        if kind == "file":
            suffix, = (suffix for suffix in FORMATS if "{%s}" % suffix in source)
            folder = {"inside": "data", "beside": "../data", "shared": self.shared / self.name}[place]
            blanks[suffix] = path = f"{folder}/{name}.{suffix}"
            self.files[self.folder / path] = FORMATS[suffix] % number
        elif kind == "variable":
            self.variables[name.upper()], blanks["variable"] = str(number), name.upper()
        elif kind == "argument":
            self.arguments.append(f"--{name}={number}")
            blanks.update(flag="--" + name, position=len(self.arguments))
        return {key: repr(text) for key, text in blanks.items()}, changes

    def spell(self, source: str, blanks: Dict[str, str], user: str) -> str:
        """Adds an import to the module user, and returns an expression for the source."""
        module, _, rest = source.partition(" ")
        function = re.match(r"\w+", rest)[0]
        rest = rest[len(function):].strip()
        statement, spelled = self.random.choice(SPELLINGS if rest.startswith("(") else SPELLINGS[:-1])
        names = dict(module=module, function=function, alias=self.new_name())
        self.modules[user].append(statement.format(**names))
        expression = rest if "{f}" in rest else "{f}" + rest
        for key, text in dict(blanks, f=spelled.format(**names)).items():
            expression = expression.replace("{%s}" % key, text)
        return expression

    def write(self, earlier: Dict[pathlib.Path, str]) -> None:
        """Writes the files that differ from the earlier ones."""
        for path, text in self.files.items():
            if earlier.get(path) == text:
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.suffix == ".db":
                database = sqlite3.connect(path)
                database.executescript(f"create table if not exists a(a); delete from a; insert into a values({text})")
                database.close()
            else:
                path.write_text(text)
            if path.suffix == ".py":  # Python itself misses an edit that keeps the size within a second
                shutil.rmtree(path.parent / "__pycache__", ignore_errors=True)
