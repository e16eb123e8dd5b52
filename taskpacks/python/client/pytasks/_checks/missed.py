"""Tells the program about files and variables that a call has missed on a node, if this machine has them.

The notes come from runner/checks/missed_files.py. Each one about a file has one of these keys:

    relative    to the working directory
    beside      relative to the folder with the program's top modules
    absolute

With "even_empty", an empty folder at a missing path would have made a difference. With "denied", the node has kept the
call from an absolute path, and "advice" says what to do. The value is "sandbox", "owner" if the task's user lacks the
rights, or "unknown" if the sandbox also hides whether the path exists.

The note "changed" is from runner/checks/changed_arguments.py, "gpu" from runner/checks/cuda.py, "packages" from
runner/base/left_out.py, "outside" from runner/checks/outside.py, "laptop" from _program/laptop.py, "streams" from
runner/checks/generators.py, and "notices" from _program/expected.py."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from typing import Any, Dict, Iterator, List, Sequence, Set, Tuple

from .._base.conventions import is_inside, native
from .._base.errors import SEND_DATA, SEND_FOLDER
from .._base.notices import SLOW_START, tell
from . import written_files

MAX_WARNINGS = 3  # of one kind for one function; each call of a map may miss another file
PLACES = "relative", "beside", "absolute"
ELSEWHERE = 'pass a folder around it as folder=, as in Pool(folder=".."), or use a pytasks.File'
SHARED_DISK = (
    ". If the nodes have it on a shared disk, run `pytasks up --shared PATH`, or start them with --task-read or"
    " --task-write"
)
TEXTS = {
    "missing": "%s looked for %s, which is on this machine but not on the cluster: ",
    "empty": "%s looked for the folder %s, which is on this machine but not on the cluster: ",
    "removed": "%s cannot delete %s from this machine: ",
    "folders": "%s tried to write into %s, which is on this machine but not on the cluster: ",
    "refused": "%s tried to write %s, but tasks run in a sandbox, in which it is read-only: ",
    "denied": "%s was denied access to %s on a node: ",
}
SAME_NUMBERS = (
    "several workers have drawn the same random numbers from %s, because each has started with the same state: pass a"
    " seed to each call of %s"
)
OUTSIDE = (
    "%s wrote, or tried to write, outside of its folder, so these files do not come back: %s. Write to a relative path"
    " inside the folder that you pass as folder=, or to a disk that the nodes share (`pytasks up --shared PATH`), and"
    " use tempfile for temporary files"
)


class Differences:
    """Names each path once for each function, in a few warnings of each kind."""

    def __init__(self) -> None:
        self.told: Set[Tuple[str, ...]] = set()
        self.counts: Dict[Tuple[str, str], int] = {}  # of the warnings, by function and kind
        self.streams: Dict[str, object] = {}  # see check_streams

    def messages(self, notes: Dict[str, Any], name: str) -> List[str]:
        """Returns the new warnings about the notes of a call. name is that of its function."""
        found: Dict[Tuple[str, str], Dict[str, None]] = {}  # the paths, by kind and remedy
        for kind, path, remedy in self.findings(notes, name):
            if remedy:
                found.setdefault((kind, remedy), {})[path] = None
        messages = [text for text in notes.get("gpu", ()) if self.is_new("gpu")]
        for text in [*notes.get("packages", ()), *notes.get("laptop", ()), *notes.get("notices", ())]:
            tell(text)
        if "streams" in notes:
            from .process_state import check_streams

            repeated = filter(self.is_new, check_streams(notes["streams"], name, self.streams))
            messages += [SAME_NUMBERS % (generator, name) for generator in repeated]
        if "slow_start" in notes:
            tell(SLOW_START)
        if notes.get("written") and self.is_new(name, "written"):
            messages.append(written_files.message(notes["written"], name))
        outside = unexplained(notes) if "outside" in notes else []
        if outside and self.is_new(name, "outside"):
            messages.append(OUTSIDE % (name, written_files.listing(outside)))
        for (kind, remedy), names in found.items():
            new = [path for path in names if self.is_new(name, kind, remedy if kind == "denied" else path)]
            if new and self.has_room(name, kind):
                self.counts[name, kind] = self.counts.get((name, kind), 0) + 1
                end = "" if self.has_room(name, kind) else ". Further paths are not reported"
                messages.append(TEXTS[kind] % (name, written_files.listing(new)) + remedy + end)
        for variable in notes.get("variables", ()):
            if os.environ.get(variable) and not is_of_machine(variable) and self.is_new(name, "$", variable):
                messages.append(
                    "%s ran a command that uses the environment variable %s, which only this program has: pass its"
                    " value as an argument, and give it to the command with env=" % (name, variable)
                )
        variables = missed_variables(notes.get("environment", ()))
        missed = [item for item in variables if self.is_new(name, "$", item)]
        if missed:
            messages.append(variables_message(missed, name))
        return messages

    def findings(self, notes: Dict[str, Any], name: str) -> Iterator[Tuple[str, str, str]]:
        """Yields a key of TEXTS, a path and a remedy for each file that a local call would have seen or changed."""
        roots: List[str] = []
        folder = native(notes.get("folder", ""))
        for kind in "missing", "listed", "removed", "folders", "refused":
            writes = kind not in ("missing", "listed")
            for note in notes.get(kind, ()):
                place = next(place for place in PLACES if place in note)
                note = {**note, place: native(note[place])}
                if "denied" in note and is_about_node(kind, note):
                    needed = os.path.dirname(note[place]) if kind == "refused" else note[place]
                    is_mine = "folder" in notes and note["denied"] != "owner" and os.path.lexists(needed)
                    remedy = remedy_for(note[place], place, folder, writes) if is_mine else ""
                    remedy = remedy and remedy + ". If you mean that of the node: "
                    yield "denied", note[place], remedy + note["advice"]
                    continue
                if place == "beside" and not roots:
                    roots = roots_of(native(notes["script"]))
                paths = [os.path.join(root, note[place]) for root in roots] if place == "beside" else [note[place]]
                for text in ["missing", "empty"] if note.get("even_empty") else [kind.replace("listed", "missing")]:
                    for path in (paths[:1] if kind == "refused" else paths) if self.has_room(name, text) else ():
                        for other in differing("empty" if text == "empty" else kind, path, note):
                            yield text, shown(other), remedy_for(other, place, folder, writes)

    def has_room(self, name: str, kind: str) -> bool:
        return self.counts.get((name, kind), 0) < MAX_WARNINGS

    def is_new(self, *key: str) -> bool:
        known = key in self.told
        self.told.add(key)
        return not known


def unexplained(notes: Dict[str, Any]) -> List[str]:
    """Returns the paths under "outside", except those for which Python code got an error: they have their own notes."""
    known = {note.get("absolute") for kind in ("folders", "refused") for note in notes.get(kind, ())}
    paths = (path for path in notes["outside"] if known.isdisjoint((path, path.rpartition("/")[0])))
    return [path if path.startswith("~") else shown(native(path)) for path in paths]


def remedy_for(path: str, place: str, root: str, writes: bool) -> str:
    """Returns "" if the path needs no warning. root is the folder that has gone along with the call, or ""."""
    if os.path.abspath(path).startswith(tuple(os.path.join(sys.prefix, top, "") for top in ("bin", "lib", "share"))):
        if sys.prefix != sys.base_prefix or os.path.isdir(os.path.join(sys.prefix, "conda-meta")):
            return 'your environment has another path there: with environment="local", find the file inside the task'
    if root:
        from .._folder.folder import folders

        return folders[root].why_missing(os.path.abspath(path), writes) if root in folders else ""
    elsewhere = ELSEWHERE if writes else SEND_DATA + ELSEWHERE
    return (SEND_FOLDER if is_here(path) else elsewhere) + SHARED_DISK * (place == "absolute")


def is_here(path: str) -> bool:
    return is_inside(os.path.abspath(path), os.getcwd())


def is_about_node(kind: str, note: Dict[str, Any]) -> bool:
    """Reports whether a denied path is one of the node. Otherwise it is in the program's folder, which can go along."""
    path, reason = note["absolute"], note["denied"]
    if reason == "owner" or not is_here(path):
        return True
    return not any(differing(kind, path, note)) and (reason == "sandbox" or not os.path.isdir(os.path.dirname(path)))


def differing(kind: str, path: str, note: Dict[str, Any]) -> Iterator[str]:
    """Yields the paths for which a local call would have had another outcome."""
    with contextlib.suppress(OSError, ValueError):  # it is not here either
        if os.path.abspath(path).startswith("\\\\.\\"):
            return  # Windows has devices such as con in every folder
        if "inode" in note and os.stat(path).st_ino == note["inode"]:
            return
        if kind == "listed":
            yield from unseen(path, note)
        elif kind == "refused":
            if os.access(path if os.path.exists(path) else os.path.dirname(path) or ".", os.W_OK):
                yield path
        elif kind == "empty":
            if not os.listdir(path):
                yield path
        elif kind == "missing" and os.path.isdir(path):
            if os.listdir(path):
                yield path
        elif os.access(path, os.R_OK):
            yield path


def unseen(folder: str, note: Dict[str, Any]) -> List[str]:
    """Returns the entries of a folder that the call has asked for and not seen."""
    try:
        wanted = re.compile(note["pattern"])
    except re.error:  # it is from a newer Python
        wanted = re.compile("")
    names = set(os.listdir(folder)) - {"__pycache__", *note["names"]}
    paths = [os.path.join(folder, name) for name in sorted(names) if not name.startswith(".") and wanted.match(name)]
    return list(filter(os.path.isdir, paths)) if note["only_folders"] else paths


def roots_of(script: str) -> List[str]:
    """Returns the folders of this machine whose modules a worker has in one folder. script is the path in there."""
    from .._source.own_modules import is_own

    first: List[str] = []
    others: List[str] = []
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__dict__", {}).get("__file__")
        if isinstance(file, str) and is_own(file):
            file, inside = os.path.abspath(file), os.sep + name.replace(".", os.sep)
            for ending in os.sep + script, inside + ".py", inside + os.sep + "__init__.py":
                if file.endswith(ending):
                    (first if ending == os.sep + script else others).append(file[:-len(ending)])
                    break
    return list(dict.fromkeys((first or [os.getcwd()]) + others))


def shown(path: str) -> str:
    full, here = os.path.abspath(path), os.path.join(os.getcwd(), "")
    return full[len(here):] if full.startswith(here) else full


of_tasks = Differences()


def change_in_task(notes: Dict[str, Any]) -> str:
    """Returns the warning about an argument that a @task has changed, or "" if there is none or it is not the first."""
    name = str(notes.get("task"))
    if "changed" not in notes or not of_tasks.is_new(name, "changed"):
        return ""
    return (
        "%s changed its argument %s in place. It has only a copy, so this program's object is unchanged: return the"
        " argument and use the result, or copy it in the function." % (name, notes["changed"])
    )


def messages_for_task(notes: Dict[str, Any]) -> List[str]:
    """Returns the new warnings about notes in the result of a @task. Any task can write these."""
    try:
        return of_tasks.messages(notes, str(notes["task"]))
    except (AttributeError, LookupError, OSError, StopIteration, TypeError, ValueError):
        return []


# ---- Environment variables ----

# The notes under "environment" come from runner/checks/missed_variables.py. Each has a "name". With "is_prefix" or
# "any_case", it stands for several variables, and "seen" has those of the worker.

# These describe the terminal or the session, beside those in MACHINE_VARIABLE. The time zone travels by itself.
SESSION_VARIABLE = re.compile(r"COLUMNS|LINES|COLORTERM|(NO|FORCE)_COLOR|LANGUAGE|TZ|EDITOR|PAGER|OLDPWD|SHLVL|_")


def is_of_machine(variable: str) -> bool:
    from .._program.origins import MACHINE_VARIABLE

    return bool(MACHINE_VARIABLE.fullmatch(variable) or SESSION_VARIABLE.fullmatch(variable))


def missed_variables(notes: Sequence[Dict[str, Any]]) -> List[str]:
    """Returns the variables that a local call would have found, unless the program has been told about them."""
    names = {name for note in notes for name in matching(note)}
    return sorted(name for name in names if not is_of_machine(name) and not is_told(name))


def matching(note: Dict[str, Any]) -> List[str]:
    if "seen" not in note:
        return [note["name"]] if note["name"] in os.environ else []
    pattern = re.escape(note["name"]) + (".*" if note["is_prefix"] else "")
    wanted, seen = re.compile(pattern, re.I if note["any_case"] else 0), set(map(str.lower, note["seen"]))
    return [name for name in os.environ if wanted.fullmatch(name) and name.lower() not in seen]


def is_told(variable: str) -> bool:
    """Reports whether there was a warning before the call, as there is for a name that the source spells out."""
    from .._base.notices import _told

    return any('secrets=["%s"]' % variable in text for text in list(_told))


def variables_message(variables: Sequence[str], function: str) -> str:
    return (
        "%s looked for the environment variable%s %s, which only this program has, so the result may differ from a"
        " local one: read %s at the top level of the file, pass the value as an argument, or use"
        ' secrets=["%s"] in @task or the pool' % (
            function, "s" * (len(variables) > 1), written_files.listing(variables),
            "them" if len(variables) > 1 else "it", variables[0],
        )
    )
