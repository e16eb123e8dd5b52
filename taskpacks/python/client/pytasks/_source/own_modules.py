"""Finds the modules of the user's own project, as opposed to installed libraries. It runs none of them."""

from __future__ import annotations

import ast
import functools
import os
import pathlib
import pkgutil
import re
import sys
from importlib.machinery import EXTENSION_SUFFIXES, PathFinder
from typing import Any, Iterable, Iterator, Sequence

from .._base import stdlib
from .._base.secret_names import LIKELY_FILE
from .statements import called, parse_again

PACKAGE_FOLDERS = ("site-packages", "dist-packages")
PROJECT_FILES = ("pyproject.toml", "setup.py", "setup.cfg")
CLIENT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
COMPILED = (*EXTENSION_SUFFIXES, ".so", ".pyd", ".dylib", ".dll")
PRIVATE_FILE = re.compile(LIKELY_FILE)
READS_DATA = re.compile(rb"__file__|__path__|resources|pkgutil|PackageLoader")
IMPORTS_BY_NAME = re.compile(rb"import_module|__import__|iter_modules|walk_packages")
# The functions that programs use to compute an entry of sys.path.
PATH_FUNCTIONS = frozenset((
    "Path", "str", "fspath", "join", "joinpath", "dirname", "abspath", "realpath", "normpath", "resolve", "absolute",
    "expanduser", "getcwd", "cwd", "as_posix",
))


@functools.lru_cache(maxsize=None)
def is_own(path: str) -> bool:
    """Reports whether a file or folder belongs to the user's project."""
    path = os.path.abspath(path)
    parts = path.split(os.sep)
    if any(part in PACKAGE_FOLDERS or part.endswith(".egg") for part in parts) or not os.path.exists(path):
        return False
    if (path + os.sep).startswith((stdlib.FOLDER + os.sep, CLIENT + os.sep)) or "lib-dynload" in parts:
        return False
    # pip install --target, Nix and Spack put libraries into folders with any name.
    return not any(parts[end] in installed_in(os.sep.join(parts[:end])) for end in range(2, len(parts)))


@functools.lru_cache(maxsize=None)
def installed_in(folder: str) -> frozenset[str]:
    """Returns the names of the files and folders that an installer has put into a folder."""
    names: set[str] = set()
    try:
        for entry in os.listdir(folder):
            if entry.endswith(".dist-info"):
                with open(os.path.join(folder, entry, "RECORD"), encoding="utf-8", errors="replace") as record:
                    names.update(re.split("[/,]", line)[0] for line in record)
    except OSError:
        pass
    return frozenset(names)


def find_module(name: str, roots: Sequence[str] = ()) -> Iterator[tuple[str, str]]:
    """Yields the project's files that importing a module runs: the path that each needs in an archive, and its path on
    this machine. roots are searched if Python does not find the module."""
    parts = name.split(".")
    folders: list[str] | None = None
    for end in range(1, len(parts) + 1):
        file, folders = locate(".".join(parts[:end]), folders, roots)
        if file and not is_own(file):
            return
        if file:
            ending = "/" + os.path.basename(file) if folders else ".py" if file.endswith(".py") else ".so"
            yield "/".join(parts[:end]) + ending, os.path.abspath(file)
        if not folders and name not in sys.modules:  # pytest can load a module without the packages in its name
            return


def locate(name: str, parent: list[str] | None, roots: Sequence[str]) -> tuple[str, list[str]]:
    """Returns the file of a module or "", and the folders of its members. parent has those of its package."""
    module = sys.modules.get(name)
    if module is not None:
        known = getattr(module, "__dict__", {})
        return known.get("__file__") or "", list(known.get("__path__") or ())
    portions: list[str] = []
    for finder in sys.meta_path:  # an editable install may have its own
        if finder is PathFinder and parent is not None or "distutils" in type(finder).__name__.lower():
            continue  # the first needs the package to be imported, and the second imports setuptools
        try:
            spec = finder.find_spec(name, parent)
            portions = list(spec.submodule_search_locations or ()) if spec else []
        except Exception:
            continue
        if spec and spec.origin not in (None, "namespace"):
            return str(spec.origin) if spec.has_location else "", portions
        if spec:
            break
    for folder in roots if parent is None else parent:
        path = os.path.join(folder, name.rpartition(".")[2])
        if os.path.isfile(os.path.join(path, "__init__.py")):
            return os.path.join(path, "__init__.py"), [path]
        for ending in (*EXTENSION_SUFFIXES, ".py"):
            if os.path.isfile(path + ending):
                return path + ending, []
        if os.path.isdir(path):
            portions.append(path)
    return "", portions


def imported_by_name(source: bytes, path: str, roots: Sequence[str]) -> Iterator[str]:
    """Yields the modules that the calls of import_module in a file may mean. For "models." + name, these are all in
    that package. If nothing is known of the name, it may be any text in the file."""
    nodes = list(ast.walk(parse_again(source)))
    for call in (node for node in nodes if isinstance(node, ast.Call) and node.args):
        if called(call) not in ("import_module", "__import__"):
            continue
        texts = texts_in(ast.walk(call.args[0]))
        is_computed = not isinstance(call.args[0], ast.Constant)
        for text in texts + (texts_in(nodes) if is_computed and not any("." in text for text in texts) else []):
            start = re.split("[%{:]", text)[0]
            if start.startswith(".") and text in texts:  # relative to the package that is named, or to this one
                named = texts_in(part for arg in (*call.args[1:], *call.keywords) for part in ast.walk(arg))
                start = (named[0] if named else ".".join(path.split("/")[:-1])) + start
            package, _, stem = start.rpartition(".")
            if not re.fullmatch(r"\w[\w.]*", start) or text not in texts and PRIVATE_FILE.fullmatch(start):
                continue
            yield start
            if is_computed and start.endswith((".", "_")):
                folders = [os.path.join(root, *package.split(".")) for root in (*roots, *sys.path)]
                for module in pkgutil.iter_modules([folder for folder in folders if is_own(folder)]):
                    if module.name.startswith(stem) and not PRIVATE_FILE.fullmatch(module.name):
                        yield (package + "." + module.name).lstrip(".")


def texts_in(nodes: Iterable[ast.AST]) -> list[str]:
    return [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]


def files_in(package: str) -> Iterator[str]:
    """Yields the files in a package's folder, apart from hidden ones, caches and virtual environments."""
    for parent, folders, names in os.walk(package):
        folders[:] = sorted(
            name for name in folders
            if not name.startswith(".") and name not in ("__pycache__", "node_modules", *PACKAGE_FOLDERS)
            and not os.path.exists(os.path.join(parent, name, "pyvenv.cfg"))
        )
        for name in sorted(names):
            path = os.path.join(parent, name)
            if not name.startswith(".") and not name.endswith((".pyc", "~")) and os.path.isfile(path):
                yield path


def is_too_wide(package: str) -> bool:
    """Reports whether a folder is more than a package, although it has an __init__.py."""
    is_home = (os.path.realpath(os.path.expanduser("~")) + os.sep).startswith(os.path.realpath(package) + os.sep)
    return is_home or any(os.path.exists(os.path.join(package, name)) for name in PROJECT_FILES)


def likely_roots(file: str) -> list[str]:
    """Returns the folders from which a script would import if it ran. The command line needs them."""
    roots = added_to_path(file, pathlib.Path(file).read_bytes())
    roots += [path for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path]
    for folder in pathlib.Path(file).parents:
        if any((folder / name).is_file() for name in PROJECT_FILES):
            return roots + [str(folder / "src"), str(folder)]
    return roots


def added_to_path(file: str, source: bytes) -> list[str]:
    """Returns what a script adds to sys.path at its top level, as far as it only computes paths to do so."""
    if b"sys.path" not in source:
        return []
    known: dict[str, Any] = {"__builtins__": {"str": str}, "__file__": file, "os": os, "pathlib": pathlib}
    known.update({name: getattr(os.path, name) for name in PATH_FUNCTIONS if hasattr(os.path, name)}, Path=pathlib.Path)

    def compute(node: ast.expr) -> str | pathlib.Path | None:
        if any(isinstance(inner, ast.Call) and called(inner) not in PATH_FUNCTIONS for inner in ast.walk(node)):
            return None
        try:
            value = eval(compile(ast.Expression(node), file, "eval"), known)
        except Exception:
            return None
        return value if isinstance(value, (str, pathlib.Path)) else None

    added: list[str] = []
    for statement in parse_again(source).body:  # reading its imports reports a syntax error
        for node in statement.body if isinstance(statement, ast.If) else [statement]:
            if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
                known[node.targets[0].id] = compute(node.value)
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and node.value.args:
                if getattr(getattr(node.value.func, "value", None), "attr", "") == "path":
                    added += [os.path.abspath(path) for path in [compute(node.value.args[-1])] if path]
    return added
