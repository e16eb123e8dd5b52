"""Computes a digest of the code of each task in a pack. Tasks with the same digest give the same answers, so the cache
and "rerun --changed" compare digests. Nodes compute them when a pack is installed.

Everything in the pack counts: each statement, each file, and the names and the order of the imported modules. There
are four exceptions. Each holds only while the code that counts cannot see the thing:

1. Comments, the layout, the block under if __name__ == "__main__", and package.json. Only code that reads its own
   source can see them. A task with such code gets no digest, and the node uses the release of the pack instead.
2. Docstrings, and definitions whose name is nowhere in the code that counts. A definition is a function or a constant
   at the top level that has no other effect, in a module that was imported without an error.
3. Documents at the top of the pack, tests, and the comments in requirements.txt.
4. The options of the task's own @task that say when and where it runs.

The files that a script includes are copied to where its tasks run, so they count byte for byte. The hash seed
and -O of its caller count too, although they are in package.json.
"""

from __future__ import annotations

import ast
import copy
import enum
import hashlib
import json
import os
import re
import sys
import types
import warnings
from typing import AbstractSet, Callable, Iterable, Mapping

from .._base.option_table import RUN_OPTIONS
from .._base.runtime import original
from .statements import FUNCTIONS, chain_of, has_docstring, is_constant, split_attributes, statements, tree_hash

DIGITS = 16  # nodes do not trust digests of another length: see node/packs/catalog.go
MAX_SOURCE = 2 << 20  # bytes of Python code. Larger packs get no digests, because every node reads them when it starts.
DOCUMENT = re.compile(r"(?i)(readme|changelog|licen[cs]e|notice)(\.md|\.rst)?")
TEST = re.compile(r"(.*/)?test_[^/]*\.py")
BINARY_MODULES = (".so", ".pyd", ".pyc")
MANIFEST = "package.json"
ENVIRONMENT = "pytasks-environment.json"  # the node adds a digest of its packages
ENTRY = "init"  # the node calls this function of a pack by its name


class Part:
    """A statement at the top level of a file, or a piece of one."""

    def __init__(self, path: str, node: ast.AST) -> None:
        self.path, self.node = path, node
        self.name = ""  # of a definition, which counts only if the name is used. Other parts always count.
        self.uses = Uses(node)
        self.sight = Sight.NAMES
        self.hashes: dict[bool, bytes] = {}

    def hash(self, with_docs: bool) -> bytes:
        if with_docs not in self.hashes:
            self.hashes[with_docs] = tree_hash(self.node, with_docs)
        return self.hashes[with_docs]

    def defines(self, path: str, line: int) -> bool:
        """Reports whether this is the decorated function that starts at a line."""
        decorators = getattr(self.node, "decorator_list", ())
        return self.path == path and any(decorator.lineno == line for decorator in decorators)


def digests(
    functions: Mapping[str, Callable[..., object]], folder: str, package: str = "", script: str = "",
) -> dict[str, str]:
    """Returns the digests of some functions by name. It leaves out functions that may see every byte of the pack.

    folder is that of the pack, whose modules are already imported. package is the full name of the package in this
    folder. script is the path of the pack's script, or ""."""
    files = Files(folder)
    if files.source_size > MAX_SOURCE or "__main__" in files.modules:
        return {}
    try:
        pack = Pack(files, package, script)
        found = {name: pack.digest(fn) for name, fn in functions.items()}
    except RecursionError:  # the code is nested too deeply
        return {}
    return {name: digest for name, digest in found.items() if digest}


class Files:
    """The files of a pack. Paths are relative to its folder, and those of folders end with a slash."""

    def __init__(self, folder: str) -> None:
        self.folder = os.path.join(folder, "")
        self.paths = sorted(
            self.path_of(os.path.join(parent, name)) + end
            for parent, folders, files in os.walk(folder)
            for names, end in ((folders, "/"), (files, "")) for name in names
        )
        self.modules: dict[str, str] = {}  # the paths of the imported modules by name, in the order of their import
        for name, module in list(sys.modules.items()):
            path = isinstance(module, types.ModuleType) and self.path_of(vars(module).get("__file__"))
            if path:
                self.modules[name] = path
        self.imported = set(self.modules.values())
        self.tests = {path for path in self.paths if TEST.fullmatch(path)} - self.imported
        self.sources = [path for path in self.paths if path.endswith(".py") and path not in self.tests]
        self.source_size = sum(os.path.getsize(self.folder + path) for path in self.sources)

    def path_of(self, file: object) -> str:
        """Returns the path of a file inside the pack, or ""."""
        inside = isinstance(file, str) and file.startswith(self.folder)
        return str(file)[len(self.folder):].replace(os.sep, "/") if inside else ""

    def is_outside(self, name: str) -> bool:
        """Reports whether a module was imported from a file that is not in the pack."""
        return name not in self.modules and getattr(sys.modules.get(name), "__file__", None) is not None

    def read(self, path: str) -> bytes:
        with open(self.folder + path, "rb") as file:
            return file.read()

    def field(self, name: str) -> object:
        """Returns a field of the manifest, or None."""
        try:
            return json.loads(self.read(MANIFEST))[name]
        except (OSError, ValueError, KeyError, TypeError):
            return None

    def included(self) -> set[str]:
        """Returns the paths of the files that a script includes."""
        try:
            return set(json.loads(self.read(MANIFEST))["include"])
        except (OSError, ValueError, KeyError, TypeError):
            return set()  # the manifest of a script is always valid

    def parse(self, path: str) -> ast.Module | None:
        """Returns the syntax tree of a file, or None if this version of Python cannot import it."""
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                source = self.read(path)
                if path not in self.imported:  # the compiler finds errors that the parser does not
                    compile(source, path, "exec", dont_inherit=True)
                return ast.parse(source)
        except (SyntaxError, ValueError):
            return None

    def hash(self, parsed: Iterable[str]) -> tuple[bytes, bytes]:
        """Returns two hashes of everything but the text of the parsed files: for Sight.NAMES and for Sight.CODE."""
        included = self.included()
        start = ascii((list(self.modules.items()), sorted(included))).encode()
        flags = self.field("python_flags")
        start += ascii(flags).encode() if flags else b""
        narrow, wide = hashlib.sha256(start), hashlib.sha256(start)
        skipped = set(parsed) - included
        for path in self.paths:
            if path in (MANIFEST, ENVIRONMENT):
                continue
            entry = ascii((path, os.stat(self.folder + path).st_mode & 0o100)).encode()
            content = b"" if path in skipped or path.endswith("/") else self.hash_file(path)
            wide.update(entry + content)
            if path == "requirements.txt" and path not in included:
                lines = (re.sub(rb"(^|\s)#.*", b"", line).strip() for line in self.read(path).splitlines())
                content = hashlib.sha256(b"\n".join(filter(None, lines))).digest()
            if path in included or not DOCUMENT.fullmatch(path) and path not in self.tests:
                narrow.update(entry + content)
        return narrow.digest(), wide.digest()

    def hash_file(self, path: str) -> bytes:
        result = hashlib.sha256()
        with open(self.folder + path, "rb") as file:
            for block in iter(lambda: file.read(1 << 20), b""):
                result.update(block)
        return result.digest()


class Pack:
    """The code of a pack, in parts."""

    known: Mapping[str, Sight] | None = None  # replaces MODULES

    def __init__(self, files: Files, package: str, script: str) -> None:
        self.files = files
        trees = {path: tree for path, tree in ((path, files.parse(path)) for path in files.sources) if tree}
        self.narrow_hash, self.wide_hash = files.hash(trees)
        self.docs = ascii([ast.get_docstring(tree, clean=False) for tree in trees.values()]).encode()
        # We know nothing about the code in the other Python files, so using their names switches everything off.
        self.unread = {stem(path) for path in files.paths if path.endswith(".py") and path not in trees}
        whole = [
            Part(path, node) for path, tree in trees.items() for node in statements(tree.body[has_docstring(tree):])
        ]
        names = self.names = Names(files, package, script, [part.uses for part in whole])
        self.definitions = Definitions(names.imported, names.assigned)
        self.parts: list[Part] = []
        self.by_name: dict[str, list[Part]] = {}
        for part in whole:
            if part.path in files.imported:
                part.name, effects = self.split(part)
                self.parts += [Part(part.path, effect) for effect in effects]
            self.parts.append(part)
        has_lookups = "__getattr__" in names.assigned  # a module with this function notices what others import from it
        for part in self.parts:
            part.sight = self.sight(part)
            if not self.unread.isdisjoint(part.uses.names):
                part.sight = Sight.SOURCE
            # This import has worked, and whoever uses what it imports has the same names in their own code.
            if isinstance(part.node, ast.ImportFrom) and part.path in files.imported and not has_lookups:
                part.uses.names -= {alias.name for alias in part.node.names}.difference(
                    alias.name for alias in part.node.names if alias.asname
                )
            self.by_name.setdefault(part.name, []).append(part)
        self.always = self.reach({"", ENTRY}, set())
        self.has_binaries = any(path.endswith(BINARY_MODULES) for path in files.paths)

    def split(self, part: Part) -> tuple[str, list[ast.AST]]:
        return self.definitions.split(part.node) if isinstance(part.node, ast.stmt) else ("", [])

    def sight(self, part: Part) -> Sight:
        return sight_of(part.uses, self.names.imported, self.names.modules, self.known or MODULES)

    def reach(self, names: set[str], known: set[str]) -> set[str]:
        """Returns the names of the definitions that some names lead to, with known, which it does not follow again."""
        reached, todo = set(known), list(names)
        while todo:
            name = todo.pop()
            if name not in reached and name in self.by_name:
                reached.add(name)
                todo += [used for part in self.by_name[name] for used in part.uses.names]
        return reached

    def digest(self, fn: Callable[..., object]) -> str:
        """Returns the digest of a task's function, or "" if it may see every byte of the pack."""
        code = getattr(original(fn), "__code__", None)
        if not isinstance(code, types.CodeType):
            return ""
        # If the function is not a definition, a statement that always counts has created it.
        reached = self.reach({code.co_name, getattr(fn, "__name__", "")}, self.always)
        parts = [part for part in self.parts if part.name in reached]
        sight = max((part.sight for part in parts), default=Sight.SOURCE)
        if sight == Sight.CODE or self.has_binaries:
            parts = self.parts
            sight = max([Sight.CODE] + [part.sight for part in parts])
        if sight == Sight.SOURCE:
            return ""

        with_docs, own_path = sight == Sight.CODE, self.files.path_of(code.co_filename)
        result = hashlib.sha256(self.wide_hash if with_docs else self.narrow_hash)
        result.update(self.docs if with_docs else b"")
        for part in parts:
            result.update(ascii(part.path).encode())
            if part.defines(own_path, code.co_firstlineno) and isinstance(part.node, ast.stmt):
                result.update(tree_hash(self.definitions.without_options(part.node), with_docs))
            else:
                result.update(part.hash(with_docs))
        return result.hexdigest()[:DIGITS]


class Names:
    """What the names in a pack may stand for, in any of its files."""

    def __init__(self, files: Files, package: str, script: str, uses: list[Uses]) -> None:
        self.imported: dict[str, set[str]] = {}  # the things from outside the pack, such as {"np": {"numpy"}}
        self.assigned: set[str] = set()  # the names of the pack's own things
        self.modules: set[str] = set()  # the names of its own modules

        code = [path[:-len(".py")].split("/") for path in files.paths if path.endswith(".py")]
        beside = script.split("/")[:-1]
        tops = {path[0] for path in code} | {path[len(beside)] for path in code if path[:-1][:len(beside)] == beside}
        own = {name for path in code for name in path} | set(package.split("."))
        self.modules.update(name for path in code for name in path[1:])  # as in shop.rates
        for use in uses:
            self.assigned |= use.assigned
            for name, source in use.imports:
                top, last = source.partition(".")[0], source.rpartition(".")[2]
                inside = not top or top in tops or (source + ".").startswith(package + ".")
                if inside and last in own:
                    self.modules.add(name)
                if inside and (last in own or name != last):
                    self.assigned.add(name)
                if not inside or top in MODULES or files.is_outside(top):  # the pack's file may lose against these
                    self.imported.setdefault(name, set()).add(source)


def stem(path: str) -> str:
    """Returns the last part of the name of the module in a file."""
    return re.sub(r"(/__init__)?\.py$", "", path).rpartition("/")[2]


class Definitions:
    """Finds the statements that do nothing but give a value to a name."""

    def __init__(self, imported: Mapping[str, AbstractSet[str]], assigned: AbstractSet[str]) -> None:
        """imported is as in sight_of. assigned has the names to which the pack gives its own values."""
        self.imported, self.assigned = imported, assigned

    def split(self, node: ast.stmt) -> tuple[str, list[ast.AST]]:
        """Returns the name that a statement defines, and the code in it that may have other effects when the file is
        imported, such as a call in a default value. The name is "" if the whole statement may have effects."""
        name = ""
        effects: list[ast.AST] = []
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and all(map(self.is_task, node.decorator_list)):
            calls = [call for call in node.decorator_list if isinstance(call, ast.Call)]
            values = [keyword.value if keyword.arg else keyword for call in calls for keyword in call.keywords]
            values += filter(None, [*node.args.defaults, *node.args.kw_defaults])
            hints = [getattr(arg, "annotation") for arg in ast.iter_child_nodes(node.args) if isinstance(arg, ast.arg)]
            name, effects = node.name, [value for value in values if not self.is_inert(value)]
            effects += [hint for hint in (*hints, node.returns) if hint and not self.is_inert(hint, is_hint=True)]
        elif isinstance(node, ast.Assign) and len(node.targets) == 1 and self.is_inert(node.value):
            name = getattr(node.targets[0], "id", "")
        elif isinstance(node, ast.AnnAssign) and node.value and self.is_inert(node.value):
            name = getattr(node.target, "id", "") if self.is_inert(node.annotation, is_hint=True) else ""
        # Python itself uses names such as __getattr__, and in a class C, it reads __x as _C__x.
        return ("", []) if not name or "__" in name else (name, effects)

    def is_inert(self, node: ast.AST, is_hint: bool = False) -> bool:
        """Reports whether computing a value runs no code of the pack, and changes nothing."""
        inside = [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr_context)]
        if isinstance(node, ast.Name):
            return True
        if isinstance(node, (ast.Tuple, ast.List)) or type(node).__name__ == "Index":  # Python 3.8 has Index
            return all(self.is_inert(child, is_hint) for child in inside)
        if isinstance(node, ast.Dict):
            return all(key and is_constant(key) for key in node.keys) and all(map(self.is_inert, node.values))
        if isinstance(node, ast.Attribute):
            return self.is_foreign(node)
        if is_hint and isinstance(node, ast.Subscript):
            return self.is_foreign(node.value) and self.is_inert(node.slice, is_hint)
        if is_hint and isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr):
            sides = (node.left, node.right)
            return not {"__or__", "__ror__"} & self.assigned and all(self.is_inert(side, is_hint) for side in sides)
        return is_constant(node)

    def is_foreign(self, node: ast.expr) -> bool:
        """Reports whether a name such as list or typing.List certainly is not from the pack."""
        chain = chain_of(node)
        return bool(chain) and self.assigned.isdisjoint(chain)

    def is_task(self, decorator: ast.expr) -> bool:
        """Reports whether a decorator certainly is @task or @task(option=...)."""
        if isinstance(decorator, ast.Call) and not decorator.args:
            decorator = decorator.func
        if not self.is_foreign(decorator):
            return False
        first, *rest = chain_of(decorator)
        return {".".join((source, *rest)) for source in self.imported.get(first, ())} == {"pytasks.task"}

    def without_options(self, node: ast.stmt) -> ast.stmt:
        """Returns a function without the options of @task that cannot change its answer."""
        if not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            return node
        node = copy.copy(node)
        node.decorator_list = list(node.decorator_list)
        for i, call in enumerate(node.decorator_list):
            if isinstance(call, ast.Call) and self.is_task(call):
                kept = [item for item in call.keywords if item.arg not in RUN_OPTIONS or not self.is_inert(item.value)]
                node.decorator_list[i] = ast.Call(call.func, [], kept) if kept else call.func
        return node


# ---- How much of its pack some code can see, besides the names that it uses ----

# A module that is in none of these lists is a library about which we know nothing. It may read docstrings, or find a
# function by a name in a file. We only assume that no answer depends on how it reads the text of the source.


class Sight(enum.IntEnum):
    """What code can see. Each value includes those before it."""

    NAMES = 0  # the definitions whose names it uses, and data files
    CODE = 1  # all definitions, docstrings, documents and tests
    SOURCE = 2  # every byte of the pack, and the name of its release


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


# The sight of modules and of the things in them. The longest name that matches decides.
MODULES = {
    **dict.fromkeys(_names("""
        __future__ abc array base64 binascii bisect calendar cmath collections colorsys contextlib contextvars copy
        dataclasses datetime decimal difflib enum errno fnmatch fractions functools graphlib hashlib heapq hmac html
        ipaddress itertools json math numbers operator pprint queue random re reprlib secrets statistics string struct
        textwrap threading time typing typing_extensions unicodedata uuid zlib zoneinfo
        sys.byteorder sys.exit sys.float_info sys.getrecursionlimit sys.maxsize sys.platform sys.setrecursionlimit
        sys.stderr sys.stdin sys.stdout sys.version sys.version_info warnings.filterwarnings warnings.simplefilter
        warnings.warn
        pytasks.Call pytasks.ClusterError pytasks.Permanent pytasks.Retry pytasks.TaskCancelled pytasks.TaskFailed
        pytasks.TaskFuture pytasks.TaskStopped pytasks.TaskTimeout pytasks.current pytasks.progress pytasks.task
    """), Sight.NAMES),
    # These open files. But a task does not run in the folder of its pack, and needs __file__ or the like to find it.
    **dict.fromkeys(_names("""
        asyncio bz2 codecs concurrent configparser csv glob gzip http io logging lzma multiprocessing os pathlib shutil
        socket sqlite3 ssl tarfile tempfile tomllib urllib xml zipfile numpy pandas requests scipy pytasks.File
    """), Sight.NAMES),
    **dict.fromkeys(_names("logging.config numpy.testing string.Formatter"), Sight.CODE),
    **dict.fromkeys(_names("""
        __main__ bdb builtins cProfile code codeop ctypes dis doctest faulthandler gc imp importlib importlib_resources
        inspect linecache marshal modulefinder pdb pkg_resources pkgutil profile pty pyclbr pydoc runpy site subprocess
        sys timeit trace traceback tracemalloc unittest warnings zipimport
    """), Sight.SOURCE),
}
# The built-in functions that give Sight.SOURCE. A call such as getattr(x, "name") counts as x.name.
BUILTINS = _names("breakpoint compile delattr dir eval exec getattr globals hasattr help locals setattr vars")
# Attributes, methods and their keywords, whatever object they belong to. The level of logging is among them, because
# nodes take it from the block under if __name__ == "__main__".
ATTRIBUTES = {
    **dict.fromkeys(_names("allow_pickle eval query read_pickle"), Sight.CODE),  # of numpy and pandas
    **dict.fromkeys(_names("""
        _getframe _sys ag_code ag_frame attrgetter builtins cr_code cr_frame create_subprocess_exec
        create_subprocess_shell execl execle execlp execlpe execv execve execvp execvpe f_back f_code f_globals f_lineno
        f_locals findCaller formatException get_stack getEffectiveLevel getsource gi_code gi_frame inspect isEnabledFor
        lineno methodcaller pathname popen posix_spawn posix_spawnp print_stack spawnl spawnle spawnlp spawnlpe spawnv
        spawnve spawnvp spawnvpe sys system tb_frame tb_lineno traceback
    """), Sight.SOURCE),
}
# Reading any other name of this form, such as __file__ or __dict__, gives Sight.SOURCE.
SPECIAL = re.compile(r"__[a-z]\w*__")
SPECIAL_NAMES = {
    "__doc__": Sight.CODE,
    **dict.fromkeys(_names("""
        __add__ __aenter__ __aexit__ __all__ __author__ __call__ __cause__ __class__ __contains__ __context__
        __delitem__ __enter__ __eq__ __exit__ __ge__ __getitem__ __gt__ __hash__ __init__ __init_subclass__ __iter__
        __le__ __len__ __lt__ __main__ __members__ __module__ __mul__ __name__ __ne__ __new__ __next__ __post_init__
        __qualname__ __repr__ __setitem__ __slots__ __str__ __sub__ __version__ __wrapped__
    """), Sight.NAMES),
}
LOG_FIELDS = _names("lineno pathname")  # in the text of a format


def sight_of(
    uses: Uses, imported: Mapping[str, AbstractSet[str]], modules: AbstractSet[str], known: Mapping[str, Sight]
) -> Sight:
    """Returns what some code can see. imported says what the names in the pack stand for that come from outside, such
    as {"np": {"numpy"}}, with "*" for star imports. modules has the names that stand for the pack's own modules."""
    found = [Sight.SOURCE for _ in uses.variables & BUILTINS]
    stars = [source[:-len(".*")] for source in imported.get("*", ())]
    attributes = uses.attributes | uses.keywords | (uses.variables if stars else set())
    found += [ATTRIBUTES.get(name, Sight.NAMES) for name in attributes]
    read = uses.variables | uses.attributes | uses.words
    found += [SPECIAL_NAMES.get(name, Sight.SOURCE) for name in read if SPECIAL.fullmatch(name)]
    for chain in uses.chains:
        found += [module_sight(".".join((source, *chain)), known) for source in stars]
        for i, name in enumerate(chain):
            found += [module_sight(".".join((source, *chain[i + 1:])), known) for source in imported.get(name, ())]
        if chain[-1] in modules:  # whoever gets a module can look at all of it
            found.append(Sight.CODE)
    if "__del__" in uses.assigned:  # even a variable that nobody reads keeps an object alive
        found.append(Sight.CODE)
    if ("__name__",) in uses.chains and "__name__" in uses.assigned or uses.words & LOG_FIELDS:
        found.append(Sight.SOURCE)
    return max(found, default=Sight.NAMES)


def module_sight(name: str, known: Mapping[str, Sight]) -> Sight:
    """Returns the sight of something that is not in the pack, such as "os.path.join"."""
    while name and name not in known:
        name = name.rpartition(".")[0]
    return known.get(name, Sight.CODE)


# ---- The names that some code uses ----

# The lists may have too many names, but never too few. They do not say which module a name belongs to: f in one file
# and helpers.f in another are the same name. So aliases, star imports and monkey patches cannot hide a use.

ACCESSORS = ("getattr", "hasattr", "setattr", "delattr")
WORD = re.compile(r"\w+")


class Uses:
    """The names in a node, apart from local variables and docstrings."""

    def __init__(self, node: ast.AST) -> None:
        self.chains: set[tuple[str, ...]] = set()  # os.path.join is ("os", "path", "join"), and f(x).a is ("", "a")
        self.variables: set[str] = set()  # the global variables and built-in names that it reads
        self.attributes: set[str] = set()  # also the names in imports
        self.assigned: set[str] = set()  # the variables and attributes that it sets or deletes, except by an import
        self.words: set[str] = set()  # in its strings
        self.others: set[str] = set()  # the names of its functions, classes and methods, and the like
        self.keywords: set[str] = set()  # the names of the arguments in its calls
        self.imports: list[tuple[str, str]] = []  # the name that an import sets, and its source, such as ".a.b"
        self.visit(node, frozenset())
        self.names = self.variables | self.attributes | self.assigned | self.words | self.others

    def visit(self, node: ast.AST, local: frozenset[str]) -> None:
        """local has the variables of the functions around the node."""
        inside = list(ast.iter_child_nodes(node))
        if isinstance(node, (ast.Name, ast.Attribute)):
            inside = self.add_chain(node, local)
        elif isinstance(node, (ast.Import, ast.ImportFrom)):
            self.add_import(node)
            inside = []
        elif isinstance(node, ast.Constant):
            if isinstance(node.value, (str, bytes)):
                text = node.value if isinstance(node.value, str) else node.value.decode("latin-1")
                self.words.update(WORD.findall(text))
        elif isinstance(node, ast.Call) and is_fixed_access(node):
            name = getattr(node.args[1], "value")
            self.attributes.add(name)
            self.chains.add(("", name))
            self.others.add(getattr(node.func, "id"))  # the pack may have its own
            if getattr(node.func, "id") in ("setattr", "delattr"):
                self.assigned.add(name)
            inside = inside[1:]
        elif isinstance(node, ast.keyword):
            self.keywords.add(node.arg or "")
        elif not isinstance(node, ast.arg):
            self.add_identifiers(node)

        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.ClassDef)):
            body: list[ast.AST] = [node.body] if isinstance(node, ast.Lambda) else list(node.body)
            ids = set(map(id, body))
            inside = [child for child in inside if id(child) not in ids]
            # In a class, "x = x" reads the global x even if the function around the class has an x.
            inner = frozenset() if isinstance(node, ast.ClassDef) else local_names(node.args, body, local)
            for statement in body[has_docstring(node):]:
                self.visit(statement, inner)
        for child in inside:
            self.visit(child, local)

    def add_chain(self, node: ast.expr, local: frozenset[str]) -> list[ast.AST]:
        """Adds a name with its attributes. For f(x).a.b, it adds the attributes and returns the call."""
        is_read = isinstance(getattr(node, "ctx"), ast.Load)
        node, chain = split_attributes(node)
        self.attributes.update(chain)
        if isinstance(node, ast.Name) and node.id not in local:
            if chain or is_read:
                self.variables.add(node.id)
            chain = (node.id, *chain)
        elif chain:
            chain = ("", *chain)
        if chain and not is_read:
            self.assigned.add(chain[-1])
        if chain:
            self.chains.add(chain)
        return [] if isinstance(node, ast.Name) else [node]

    def add_import(self, node: ast.Import | ast.ImportFrom) -> None:
        for alias in node.names:
            source = alias.name
            if isinstance(node, ast.ImportFrom):
                source = "." * node.level + ".".join(filter(None, [node.module, alias.name]))
                if alias.asname:  # the other module may have imported it, and uses of the new name would not show that
                    self.chains.add(("", alias.name))
            self.attributes.update(filter(None, source.split(".")[1:]))
            self.others.add(source.partition(".")[0])
            if isinstance(node, ast.Import) and not alias.asname:
                source = source.partition(".")[0]  # "import a.b" sets a
            name = alias.asname or source.rpartition(".")[2]
            self.others.add(name)
            self.imports.append((name, source))

    def add_identifiers(self, node: ast.AST) -> None:
        """Adds the names in any other node, so that new syntax is covered too."""
        for field, value in ast.iter_fields(node):
            names = [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, str)]
            if field == "kwd_attrs":  # case Point(x=0)
                self.attributes.update(names)
            else:
                self.others.update(names)
                self.assigned.update(names)


def is_fixed_access(call: ast.Call) -> bool:
    """Reports whether a call is like getattr(x, "name"), which is the same as x.name."""
    return (
        isinstance(call.func, ast.Name) and call.func.id in ACCESSORS and len(call.args) >= 2
        and not isinstance(call.args[0], ast.Starred)
        and isinstance(call.args[1], ast.Constant) and isinstance(call.args[1].value, str)
    )


def local_names(parameters: ast.arguments, body: list[ast.AST], outer: frozenset[str]) -> frozenset[str]:
    """Returns names that are certainly not global in a function. outer has those of the functions around it."""
    found = {node.arg for node in ast.iter_child_nodes(parameters) if isinstance(node, ast.arg)}
    unsure: set[str] = set()
    todo = list(body)
    while todo:
        node = todo.pop()
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            found.add(node.id)
        elif isinstance(node, ast.Global):
            unsure.update(node.names)
        elif isinstance(node, (ast.Import, ast.ImportFrom)):  # what the function does with a module matters
            unsure.update(alias.asname or alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.comprehension) or isinstance(node, ast.AnnAssign) and node.value is None:
            pass  # these do not always create a variable of the function
        elif not isinstance(node, (*FUNCTIONS, ast.Lambda, ast.ClassDef)):
            todo.extend(ast.iter_child_nodes(node))
    return (outer | found) - unsure
