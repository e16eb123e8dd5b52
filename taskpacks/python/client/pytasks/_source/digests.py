"""Computes a digest of the code of each task in a pack. Tasks with the same digest give the same answers, so the cache
and "rerun --changed" compare digests. Nodes compute them when a pack is installed.

Everything in the pack counts: each statement, each file, and the names and the order of the imported modules. There
are four exceptions. Each holds only while the code that counts cannot see the thing (see _source/visibility.py):

1. Comments, the layout, the block under if __name__ == "__main__", and package.json. Only code that reads its own
   source can see them. A task with such code gets no digest, and the node uses the release of the pack instead.
2. Docstrings, and definitions whose name is nowhere in the code that counts. A definition is a function or a constant
   at the top level that has no other effect (see _source/definitions.py), in a module that was imported without an error.
3. Documents at the top of the pack, tests, and the comments in requirements.txt.
4. The options of the task's own @task that say when and where it runs.

The files that a script includes are copied to where its tasks run, so they count byte for byte. The hash seed
and -O of its caller count too, although they are in package.json.
"""

from __future__ import annotations

import ast
import hashlib
import json
import os
import re
import sys
import types
import warnings
from typing import Callable, Iterable, Mapping

from .._base.runtime import original
from .definitions import Definitions, fingerprint, statements
from .used_names import Uses, has_docstring
from .visibility import MODULES, Sight, sight_of

DIGITS = 16  # nodes do not trust digests of another length: see node/packs/code.go
MAX_SOURCE = 2 << 20  # bytes of Python code. Larger packs get no digests, because every node reads them when it starts.
DOCUMENT = re.compile(r"(?i)(readme|changelog|licen[cs]e|notice)(\.md|\.rst)?")
TEST = re.compile(r"(.*/)?test_[^/]*\.py")
BINARY_MODULES = (".so", ".pyd", ".pyc")
MANIFEST = "package.json"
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
            self.hashes[with_docs] = fingerprint(self.node, with_docs)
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
            if path == MANIFEST:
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
        names = Names(files, package, script, [part.uses for part in whole])
        self.definitions = Definitions(names.imported, names.assigned)
        self.parts: list[Part] = []
        self.by_name: dict[str, list[Part]] = {}
        for part in whole:
            if part.path in files.imported and isinstance(part.node, ast.stmt):
                part.name, effects = self.definitions.split(part.node)
                self.parts += [Part(part.path, effect) for effect in effects]
            self.parts.append(part)
        has_lookups = "__getattr__" in names.assigned  # a module with this function notices what others import from it
        for part in self.parts:
            part.sight = sight_of(part.uses, names.imported, names.modules)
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
                result.update(fingerprint(self.definitions.without_options(part.node), with_docs))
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
