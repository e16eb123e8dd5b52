"""Makes programs, edits them at random, and runs them. test_edits.py uses it, and so does node/test/packs.

A program is a dict of texts by path. A path that ends with * is an executable file. The edits work on the text and
know nothing about what the code does.

    python programs.py SEED PROGRAMS EDITS

prints a line of JSON for each version of some programs, with its files and the answers of its tasks."""

import contextlib
import importlib
import json
import linecache
import os
import random
import re
import shutil
import sys
import tempfile

TASKS = ("first", "second")
MODULES = ("main", "helpers", "shop.rates")

# Each feature defines get_N(). What follows "---" may go into another module, where $ is the name of the first one.
# N becomes the number of the feature, and each ? becomes a digit.
STATIC = [
    "def get_N(): return ?",
    "value_N = ?\ndef get_N(): return value_N",
    "value_N = ?\nvalue_N = ?\ndef get_N(x=value_N): return x",
    "value_N = [?]\nother_N = value_N\ndef get_N(): return value_N\n---\n$other_N.append(?)",
    "def help_N(): return ?\ndef get_N():\n    'Text ?.'\n    return help_N() + ?",
    "def help_N(): return ?\ndef get_N():\n    help_N = ?\n    return help_N",
    "value_N = ?\ndef get_N(value_N=value_N): return [value_N for other_N in 'ab']",
    "value_N = ?\ndef get_N():\n    value_N = ?\n    class Inner:\n        value_N = value_N\n    return Inner.value_N",
    "value_N = ?\ndef help_N(x):\n    global value_N\n    value_N = x\ndef get_N(): return value_N\n"
    "---\nother_N = $help_N(?)",
    "value_N = []\ndef help_N(x): value_N.append(x)\ndef get_N(): return value_N\n---\nother_N = $help_N(?)",
    "value_N = []\ndef get_N(): return value_N\n---\ndef other_N(x=$value_N.append(?)): pass",
    "value_N = []\ndef get_N(): return value_N\n---\ndef other_N(x: $value_N.append(?)): pass",
    "value_N = []\ndef get_N(): return value_N\n---\nclass Other_N:\n    $value_N.append(?)",
    "value_N = []\ndef help_N(fn): value_N.append(fn())\ndef get_N(): return value_N\n"
    "---\n@$help_N\ndef other_N(): return ?",
    "value_N = {}\ndef help_N(fn): value_N[fn.__name__] = fn\ndef get_N(): return [f() for f in value_N.values()]\n"
    "---\n@$help_N\ndef other_N(): return ?",
    "value_N = []\nclass Base_N:\n    def __init_subclass__(cls): value_N.append(cls.x)\ndef get_N(): return value_N\n"
    "---\nclass Other_N($Base_N):\n    x = ?",
    "value_N = []\nclass Base_N(type):\n    def __init__(cls, *args): value_N.append(cls.x)\n"
    "def get_N(): return value_N\n---\nclass Other_N(metaclass=$Base_N):\n    x = ?",
    "value_N = []\nclass Base_N:\n    def __class_getitem__(cls, x): value_N.append(x)\ndef get_N(): return value_N\n"
    "---\ndef other_N(x: $Base_N[?]): pass",
    "import collections\nvalue_N = collections.defaultdict(int)\ndef get_N(): return list(value_N)\n"
    "---\nother_N = $value_N[?]",
    "def help_N(): return ?\ndef get_N(): return help_N()\n---\ndef other_N(): return ?\n$help_N = other_N",
    "class Base_N:\n    x = ?\ndef get_N(): return Base_N.x\n---\nother_N = setattr($Base_N, 'x', ?)",
    "import random\nother_N = random.seed(?)\ndef get_N(): return random.random()",
    "import random\nother_N = [random.random() for x in range(?)]\ndef get_N(): return random.random()",
    "import os\nother_N = os.environ.setdefault('EDITED', '?')\ndef get_N(): return os.environ.get('EDITED')",
    "if ? > 4:\n    def help_N(): return ?\nelse:\n    def help_N(): return ?\ndef get_N(): return help_N()",
    "try:\n    other_N = 1 / (? % 2)\n    value_N = ?\nexcept ZeroDivisionError:\n    value_N = ?\n"
    "def get_N(): return value_N",
    "import functools\n@functools.singledispatch\ndef help_N(x): return ?\ndef get_N(): return help_N(1)\n"
    "---\n@$help_N.register(int)\ndef other_N(x): return ?",
    "import dataclasses\n@dataclasses.dataclass\nclass Base_N:\n    'Text ?.'\n    x: int = ?\n"
    "def get_N(): return Base_N().x",
    "import typing\ndef help_N(): return ?\ndef other_N(x: 'typing.Literal[help_N()]'): pass\n"
    "def get_N(): return typing.get_type_hints(other_N)['x'].__args__",
    "def abs(x): return ?\ndef get_N(): return abs(-20)",
    "def _Base_N__help(): return ?\nclass Base_N:\n    def get(self): return __help()\n"
    "def get_N(): return Base_N().get()",
    "value_N = ?\nif __name__ == '__main__':\n    value_N = ?\nelse:\n    value_N += ?\ndef get_N(): return value_N",
    "def get_N():\n    try:\n        import later\n        return later.value_0\n    except Exception:\n"
    "        return ?",
    "def get_N():\n    try:\n        from later import other_0\n        return ?\n    except Exception:\n"
    "        return ?",
]
DYNAMIC = [
    "def help_N():\n    'Text ?.'\ndef get_N(): return help_N.__doc__",
    "def help_N():\n    'Text ?.'\ndef get_N(): return getattr(help_N, '__do' + 'c__')",
    "def help_N(): return ?\ndef get_N(): return globals()['help' + '_N']()",
    "def help_N(): return ?\ndef get_N(): return eval('help' + '_N()')",
    "def help_N(): return ?\ndef get_N(): return get_N.__globals__['help' + '_N']()",
    "import sys as system\ndef help_N(): return ?\ndef get_N(): return system._getframe().f_globals['help' + '_N']()",
    "import pickle\ndef help_N(): return ?\n"
    "def get_N(): return pickle.loads(('c%s\\nhelp' % __name__ + '_N\\n.').encode())()",
    "import importlib\ndef get_N(): return importlib.import_module('la' + 'ter').value_0",
    "import operator\ndef get_N():\n    import later\n    return operator.attrgetter('value' + '_0')(later)",
    "import inspect\ndef get_N(): return inspect.getsource(get_N)  # text ?",
    "def get_N():\n    try:\n        1 / 0\n    except Exception as err:\n        return err.__traceback__.tb_lineno",
    "def get_N(): return len(open(__file__).read())",
] + [
    "import os\ndef get_N():\n    top = os.path.dirname(__file__).replace(os.sep + 'shop', '')\n    return " + text
    for text in (
        "open(top + '/README.md').read()", "open(top + '/data/authors.csv').read()",
        "sorted(os.listdir(top + '/data'))", "os.access(top + '/data/authors.csv', os.X_OK)",
    )
]
RELATIVE = [  # only for scripts, which can include files
    "def get_N(): return open('README.md').read()",
    "import pathlib\ndef get_N(): return pathlib.Path('data', 'authors.csv').read_text()",
    "import os\ndef get_N(): return sorted(os.listdir('data')), os.access('data/authors.csv', os.X_OK)",
]
NEW_LINES = [
    "# text ?", "", "def other_N(): return ?", "def help_N(): return ?", "value_N = ?", "import plugin", "import later",
    "def other_0(x=missing): pass", "if __name__ == '__main__': print(?)", "if __name__ == '__main__': return",
    "from later import *", "del value_N",
]
NAME = re.compile(r"\b(get|help|value|other)_\d\b")


def fill(rng, text, number):
    return re.sub(r"\?", lambda _: str(rng.randrange(10)), text.replace("_N", "_%d" % number))


def generate(rng, features):
    """Returns a program with three features, whose tasks use some of them."""
    code = {name: [] for name in (*MODULES, "plugin")}
    calls, is_script = [], False
    for number in 1, 2, 3:
        home = rng.choice(MODULES)
        feature = rng.choice(features)
        is_script |= feature in RELATIVE
        base, _, effect = fill(rng, feature, number).partition("\n---\n")
        code[home].append(base)
        other = "main" if home == "main" else rng.choice([home, "main", "plugin"])
        if other == home:
            code[home].append(effect.replace("$", ""))
        elif effect:
            code[other] += ["import " + home, effect.replace("$", home + ".")]
        line, call = ("", "get_N()") if home == "main" else rng.choice([
            ("import $", "$.get_N()"), ("import $ as module_N", "module_N.get_N()"), ("from $ import *", "get_N()"),
            ("from $ import get_N", "get_N()"), ("from $ import get_N as alias_N", "alias_N()"),
        ])
        code["main"].insert(0, fill(rng, line.replace("$", home), number))
        calls.append(fill(rng, call.replace("$", home), number))
    code["main"] = ['"""Text 1."""', "from pytasks import task", "import plugin", *code["main"]]
    for name in TASKS:
        used = ", ".join(rng.sample(calls, rng.choice([1, 1, 2])))
        code["main"].append("@task(cache=True, timeout=61)\ndef %s():\n    return [%s]" % (name, used))
    files = {
        **{name.replace(".", "/") + ".py": "\n".join(filter(None, lines)) + "\n" for name, lines in code.items()},
        "later.py": "value_0 = 1\ndef other_0(): return 2\n", "shop/__init__.py": "", "README.md": "Text 1.\n",
        "data/authors.csv": "1,2\n",
    }
    return {**files, "package.json": manifest(files)} if is_script else files


def manifest(files):
    """Returns what the client writes for a script with include = ["README.md", "data"]."""
    return json.dumps({"include": ["README.md", *sorted(path.rstrip("*") for path in files if "data/" in path)]})


def edit(rng, files):
    """Returns a copy of a program with one change."""
    files = dict(files)
    paths = [path for path in files if path != "package.json"]  # the client writes it
    path = rng.choices(paths, [len(files[path]) ** 0.5 + 1 for path in paths])[0]
    text = files[path]
    blocks = re.split(r"(?m)^(?=[^\s])(?!else|except)", re.sub(r"(?m)^(@.*)\n", "\\1\0", text))
    i, j = rng.randrange(len(blocks)), rng.randrange(len(blocks))
    kind = rng.choice(["digit"] * 5 + ["name", "insert", "insert", "comment", "delete", "move", "copy", "file"])
    if kind in ("digit", "name", "comment"):
        pattern, new = {
            "digit": (r"(?<![\w])\d", str(rng.randrange(1, 10))),
            "name": (NAME, "%s_%d" % (rng.choice(["get", "help", "value", "other"]), rng.randrange(1, 4))),
            "comment": (r"(?m)$", "  # text"),
        }[kind]
        match = rng.choice(list(re.finditer(pattern, text)) or [None])
        files[path] = text[:match.start()] + new + text[match.end():] if match else text
    elif kind == "file":
        if rng.random() < 0.5:
            files[rng.choice(["data/empty", "data/license.txt", "data/test_a.py", "notes.txt"])] = ""
            if "package.json" in files:
                files["package.json"] = manifest(files)
        else:
            old = next(name for name in files if name.startswith("data/authors.csv"))
            files[old[:-1] if old.endswith("*") else old + "*"] = files.pop(old)
    else:
        block = fill(rng, rng.choice(NEW_LINES), rng.randrange(1, 4)) + "\n" if kind == "insert" else blocks[i]
        if kind in ("delete", "move"):
            del blocks[i]
        if kind != "delete":
            blocks.insert(j, block)
        files[path] = "".join(blocks).replace("\0", "\n")
    return files


class Folder:
    """A temporary folder with one version of a program."""

    def __init__(self):
        self.path, self.files = os.path.realpath(tempfile.mkdtemp()), {}

    def close(self):
        shutil.rmtree(self.path)

    def write(self, files):
        for name in self.files.keys() - files.keys():
            os.remove(os.path.join(self.path, name.rstrip("*")))
        for name, text in files.items() - self.files.items():
            path = os.path.join(self.path, name.rstrip("*"))
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "w") as file:
                file.write(text)
            os.chmod(path, 0o755 if name.endswith("*") else 0o644)
        self.files = files

    @contextlib.contextmanager
    def imported(self):
        """Imports the program as a new process would, and yields its tasks by name."""
        start = os.getcwd()
        os.chdir(self.path)
        sys.path.insert(0, self.path)
        sys.dont_write_bytecode = True
        importlib.invalidate_caches()
        linecache.clearcache()
        random.seed(0)
        try:
            main = importlib.import_module("main")
            yield {name: getattr(main, name) for name in TASKS}
        finally:
            os.chdir(start)
            sys.path.remove(self.path)
            os.environ.pop("EDITED", None)
            for name in (*MODULES, "shop", "plugin", "later"):
                sys.modules.pop(name, None)

    def answers(self):
        """Returns the JSON that each task returns, or None for a task that fails. If the program cannot be imported,
        it returns None."""
        found = {}
        for name in TASKS:
            try:
                with self.imported() as tasks:
                    found[name] = answer(tasks[name])
            except Exception:
                return None
        return found


def answer(fn):
    try:
        return json.dumps(fn())
    except Exception:
        return None


def versions(rng, folder, features, edits):
    """Yields the answers of a new program, and then those after each edit, while that version is in the folder. It
    leaves out versions that cannot be imported, because no node would install them."""
    files = changed = generate(rng, features)
    while edits >= 0:
        folder.write(changed)
        answers = folder.answers()
        if answers is not None:
            edits -= 1
            yield answers
            files = changed if None not in answers.values() else files
        elif changed is files:
            raise AssertionError("the new program cannot be imported: %r" % files)
        changed = files
        while changed == files:
            changed = edit(rng, files)


def main(seed, programs, edits):
    """A node needs much longer for a version, so this prints only some: in turn, one whose answers differ from those
    before it, and one whose answers do not."""
    rng = random.Random(seed)
    with contextlib.closing(Folder()) as folder:
        for i in range(programs):
            # Without a seed in the program, each process has other random numbers.
            features = [text for text in STATIC + (DYNAMIC if i % 3 == 2 else []) if "random" not in text]
            last, printed = None, 0
            for answers in versions(rng, folder, features, 50 * edits):
                # Nodes refuse a pack that defines a task twice.
                works = None not in answers.values() and folder.files["main.py"].count("@task") == len(TASKS)
                if works and (last is None or (answers != last) == (printed % 2 == 1)):
                    print(json.dumps({"files": folder.files, "answers": answers}))
                    last, printed = answers, printed + 1
                if printed > edits:
                    break


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
