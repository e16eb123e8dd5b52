"""What the result of a call depends on, apart from its arguments: code, global values, packages and files."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib.metadata
import json
import os
import pathlib
import sys
import types
from typing import Any, Iterable, Iterator, Mapping

from .._base import submitted
from .._engine.calls import MAX_MARK_KEYS, key_of
from .._environment.contents import FILE
from .._environment.installed import Distribution, Installed, normalize, state_of_path
from .._environment.metadata import split_requirement
from .._environment.prefixes import SITE
from .._environment.setting import header_of
from .._program.comparison import without_lines
from .._program.reach import Reach, read_code
from .._program.texts import constants_of, strings_in
from .._program.values import reference_to
from .._source.reachable import Reachable
from .._source.sources import is_tracked
from .._source.statements import parse_again
from .earlier import MARKS, FileState, files_at
from .summary import Summary, summarize

MARK, MARKS_PER_KEY = 3, 6  # the characters of a mark, and how many marks fit behind MARKS
PROCESS = "a setting of Python or of a library"
MAX_PATHS = 8  # so many files of the global values are looked at again for each call


class Basis:
    """A list of facts, each with a name for the user. A task stores a short digest of each, its marks, among its keys.
    So a later start can tell which facts are new. Only the message relies on marks."""

    def __init__(
        self, script: Any, used: Summary, variables: Mapping[tuple[str, str], Summary], libraries: Mapping[str, str],
        more: Iterable[tuple[str, object]], has_objects: bool = False,
    ) -> None:
        """script is a Script, or None for an installed pack. used has the function and the code in its arguments.
        variables are those that travel, by module and name. libraries are the packages of the nodes. has_objects says
        that the arguments may have classes which used lacks."""
        self.used, facts = Summary().take(used), list(more)
        # The digest stays that of 0.5.0, so that its results are found. Keys have these beside it.
        self.contents: list[tuple[str, str]] = []  # the digests of the packages' data and binaries
        self.files: list[FileState] = []  # of the global values, unless they are in paths
        if script is not None:
            facts += self.read(script, variables, libraries, has_objects)
        self.paths = self.used.paths
        if len(self.paths) > MAX_PATHS:
            self.files, self.paths = files_at(self.paths), set()
            facts += sorted(("the file " + file.path, file[1:4]) for file in self.files)
        self.digest, grouped = key_of(ascii(facts).encode()), {"the program": "-" * MARK}
        for name, value in [*facts, *self.contents]:
            grouped[name] = key_of(ascii((grouped.get(name, name), value)).encode())
        self.marks = {name: text[:MARK] for name, text in list(grouped.items())[:MAX_MARK_KEYS * MARKS_PER_KEY]}
        text, size = "".join(self.marks.values()), MARK * MARKS_PER_KEY
        self.keys = tuple(MARKS + text[at:at + size].ljust(size + 1, "A") for at in range(0, len(text), size))

    def changes(self, keys: Iterable[str]) -> list[str]:
        """Names the facts that an earlier task did not have. keys are those with its marks."""
        known = {key[at:at + MARK] for key in keys for at in range(len(MARKS), len(key), MARK)}
        return [name for name, mark in self.marks.items() if mark not in known]

    def read(
        self, script: Any, variables: Mapping[tuple[str, str], Summary], libraries: Mapping[str, str], has_objects: bool
    ) -> Iterator[tuple[str, object]]:
        used, source, reach = self.used, source_of(script), Reach(is_tracked)
        left, more = dict(variables), [("", "")]
        while more:  # a variable may hold code, which may use more variables
            objects = list(used.named.values())
            for passed in (obj for obj in objects if isinstance(obj, types.ModuleType)):
                reach.use_module(passed, ())
            reach.todo += [(obj, None, ()) for obj in objects]  # add would also take the function around a lambda
            reach.add(filter(reference_to, objects))
            read = {(one.module, one.name): one.attributes for one in reach.variables.values()}
            names = {name.partition(".")[0] for _, name in read} | (source.types() if has_objects else set())
            names |= {obj.__name__ for obj in objects if isinstance(obj, types.FunctionType)}  # a @task of a library
            own = [code for code in used.compiled if any(code is fn.__code__ for fn in reach.functions)]
            reached = source.reached_from(names, "\n".join(line for code in own for line in outline(code)))
            more = [name for name in sorted(left) if reached.is_dynamic or is_read(*name, read)]
            used.take(*map(left.pop, more))
        yield from reached.code
        if submitted.RUN and uses_stored_study(script, reached.names, objects):
            # Such a call matters for the trials that it adds. Only a restart, which keeps the id, must not repeat it.
            yield "the Optuna study", os.environ.get("PYTASKS_TASK_ID")
        yield from (("the function " + code.co_name, without_lines(code)) for code in used.compiled)
        for module, name in sorted(variables.keys() - left.keys()):
            yield "the global " + name.replace(" ", ".") if module else name, (module, variables[module, name].digest)
        values = [str(one.value) if issubclass(type(one.value), pathlib.PurePath) else one.value
                  for one in reach.variables.values()]
        used.paths |= summarize([*reached.texts, *(text for value in values for text in strings_in(value))]).paths
        used.paths -= {*script.places.values(), sys.executable}

        manifest = json.loads(script.files["package.json"])
        yield "the header of " + script.path, header_of(script.source, script.path)
        flags = manifest.get("python_flags", {})
        yield from (("the variable " + text.partition("=")[0], text) for text in flags.pop("variables", ()))
        if "conventions" in flags:
            yield "the operating system", flags.pop("conventions")
        yield "PYTHONHASHSEED or -O", flags
        yield "the top level of " + script.path, manifest.get("imports")
        for path, content in sorted(script.files.items()):
            if path in manifest.get("include", ()) or not path.endswith(".py") and path not in ("package.json", FILE):
                yield "the file " + path, hashlib.sha256(content).digest()
        modules = reached.modules | {(reference_to(obj) or [str(obj.__module__)])[0] for obj in objects}
        for name, fact, content in packages(script, modules, libraries):
            yield from [("the package " + name, fact)] if fact else []
            self.contents += [("the package " + name, content)] if content else []


@functools.lru_cache(maxsize=16)
def source_of(script: Any) -> Reachable:
    return Reachable(script.files, script.path)


def uses_stored_study(script: Any, names: set[str], objects: Iterable[Any]) -> bool:
    """Reports whether a call gets a study of Optuna, or opens one. names and objects are those that it uses."""
    opens = "load_study" in names or "create_study" in names and any(
        b"storage" in script.files[path].lower() for path in source_of(script).files.paths)
    return opens or any(reference_to(obj) == ("optuna.study.study", "Study") for obj in objects)


def outline(code: types.CodeType) -> list[str]:
    """Returns statements with the names and the strings of compiled code."""
    chains, imports, names = read_code(code)
    lines = [*map(".".join, chains), *("()." + name for name in names), *("import " + name for _, name in imports)]
    return [line for line in lines if parse_again(line).body] + list(map(ascii, constants_of(code)))


def is_read(module: str, name: str, read: Mapping[tuple[str, str], set[str] | None]) -> bool:
    """A variable without a module is a setting of the process. "args seed" is one attribute of a namespace."""
    name, _, attribute = name.partition(" ")
    attributes = read.get((module, name))
    is_unused = attribute and attributes and attribute not in attributes and not any("__" in one for one in attributes)
    return not module or (module, name.partition(".")[0]) in read and not is_unused


def packages(script: Any, modules: set[str], libraries: Mapping[str, str]) -> Iterator[tuple[str, object, str]]:
    """Yields the packages that have some modules, their extras, and all that those require. Each has a name, a fact,
    and a digest of what that leaves out."""
    installed, environment = installed_at(tuple(state_of_path())), json.loads(script.files.get(FILE, "{}"))
    tops = {name.partition(".")[0] for name in modules} - {"pytasks"}
    direct = {found.name for found in installed.of_modules(tops)} | set(map(normalize, tops))
    names, todo = set(direct), list(direct)
    for found in filter(None, map(installed.by_name.get, todo)):
        needed = {name for name, _, marker in requirements(found) if found.name in direct or "extra" not in marker}
        todo += needed - names
        names |= needed
    parts = sorted(environment.get("parts", ()), key=lambda part: str(part["name"]))
    is_open = any(part.get("private") and part["name"] in names for part in parts)  # it may not declare what it needs
    for part in parts:
        digests = " ".join(one["sha256"] for one in (part, *(part.get("files") or ())))
        if part["name"] in names and "modules" in part and part["name"] in installed.by_name:
            content, is_whole = content_of(installed.by_name[part["name"]], script, tuple(part.get("moved") or ()))
            yield part["name"], (part["version"], content), "" if is_whole else digests
        elif is_open or part["name"] in names or "modules" not in part:
            yield part["name"], part.get("version"), "" if part.get("kind") == "python" else digests
    if environment.get("only_python", True):
        versions = libraries or {name: found.version for name, found in installed.by_name.items()}
        yield from ((name, versions[name], "") for name in sorted(names) if versions.get(name))


@functools.lru_cache(maxsize=1)
def installed_at(state: object) -> Installed:
    return Installed()


@functools.lru_cache(maxsize=1024)
def requirements(found: Distribution) -> list[tuple[str, list[str], str]]:
    lines = importlib.metadata.PathDistribution(pathlib.Path(found.info)).requires if found.info else None
    return list(map(split_requirement, lines or ()))


@functools.lru_cache(maxsize=1024)
def content_of(found: Distribution, script: Any, moved: tuple[str, ...]) -> tuple[bytes, bool]:
    """Returns a digest of a package without the files that name its place, or that the script has its own copy of. It
    also reports whether that covers the package. In one from an index, it has only the sizes of binaries and data:
    reading them would take seconds, and the package's part has their digests."""
    sha256, own, files = hashlib.sha256(), set(map(os.path.realpath, script.places.values())), found.files()
    reads_all = bool(found.origin) or not found.info or not own.isdisjoint(files.values())
    for name, path in sorted(files.items()):
        if name.startswith(SITE) and "-info/" not in name and name not in moved and path not in own:
            with contextlib.suppress(OSError), open(path, "rb") as file:
                sha256.update(ascii((name, os.path.getsize(path))).encode())
                sha256.update(file.read() if name.endswith(".py") or reads_all else b"")
    return sha256.digest(), reads_all and not any(name.startswith(SITE) for name in moved)
