"""Gives each file of the environment to a part, and writes the list of the parts."""

from __future__ import annotations

import difflib
import fnmatch
import functools
import json
import os
import re
import sys
import time
from typing import Any, Collection, Iterable, Mapping, NamedTuple, Sequence

from .._base import runtime
from .._base.notices import tell
from .._source import application
from .._values.failures import ClusterError
from . import activation, interpreter, metadata, prefixes
from .conda import Conda
from .installed import Distribution, Installed, normalize, state_of_path
from .parts import Part, Upload, read_all
from .prefixes import BASE, OWN, PREFIX, SITE, is_inside, name_in
from .progress import Progress
from .selection import Selection, words_in
from .versions import modules_of

FILE = "pytasks-environment.json"  # in the archive; see taskpacks.EnvironmentFile
LEVEL = 5  # older clusters take no large files, and neither move nor activate an environment
MAX_TEXT = 1 << 20  # larger files of a program are data, and name no packages; in bytes
CHECK_EVERY = 0.05  # how often to look for new packages, in seconds


class Cluster(NamedTuple):
    """What a cluster says about itself."""

    is_old: bool = False  # it is below LEVEL, as it is for a day after an upgrade
    platforms: Sequence[Any] = ()  # of its nodes; see wire.Platform
    is_known: bool = True


def ask(nodes: Any, must_know: bool = sys.platform != "linux") -> Cluster:
    """From another system, an environment that was made without the answer would be useless."""
    patience = {} if must_know else {"patience": 0}
    try:
        answer = json.loads(nodes.read("POST", "/environments/check", b'{"parts": []}', **patience))
    except (ClusterError, ValueError) as err:
        status = getattr(err, "status", None)
        if must_know and not status:
            raise
        return Cluster(is_old=status in (404, 409), is_known=status in (404, 409))  # the call reports other errors
    return Cluster(answer.get("level", 0) < LEVEL, answer.get("platforms", ()))


def is_below_level(nodes: Any) -> bool:
    return ask(nodes, must_know=False).is_old


class Program(NamedTuple):
    """What an environment is for."""

    files: Mapping[str, bytes]  # of its archive
    excluded: Sequence[str]  # patterns for the names of the packages that stay here
    script: str = ""  # its path on this machine
    project: str = ""  # the folder that files is a copy of, if it is all of that
    used: Sequence[str] = ()  # modules that it uses, beside those that it imports
    texts: Iterable[str] = ()  # more of its source
    is_command: bool = False  # it may start anything


class Environment:
    """The environment of one program, as it is now. Without a program, it has only the interpreter."""

    def __init__(self, program: Program | None, cluster: Cluster = Cluster(), folder: str = ".") -> None:
        """folder is that of the program. Its settings and its wheels count for what other platforms get."""
        self.has_packages, self.is_old, self.program = program is not None, cluster.is_old, program or Program({}, ())
        self.state, self.checked_at = state_of_path() if cluster.is_known else [("", 0)], time.monotonic()
        own = interpreter.describe()["platform"]
        foreign = [platform for platform in cluster.platforms if platform["name"] != own]
        self.runs_on_nodes = os.name != "nt" and (not foreign or len(foreign) < len(cluster.platforms))
        self.conda_names: list[str] = []  # of the packages of conda that tasks get
        self.useless: set[str] = set()  # files of conda that no node can run; reading them would take seconds
        self.fetched: list[Upload] = []
        self.parts: list[tuple[Part, dict[str, Any]]] = []  # with more fields of their entries
        self.fields: dict[str, Any] = {"only_python": program is None}  # of the list
        self.packages: dict[Distribution, Part] = {}
        self.unclaimed: set[str] = set()  # the files of whole environments that no part has yet
        self.excludable: set[str] = set()  # the names that is_excluded has seen
        with Progress("reading your packages") as self.progress:
            self.conda = Conda()
            if interpreter.executable():
                self.add(interpreter.python_part(), kind="python", version=interpreter.VERSION, fits="platform")
                self.add_conda("python", self.conda.for_python())
            if program is not None:
                self.add_packages()
            read_all([part for part, _ in self.parts], self.progress, self.is_old)
        if foreign:
            from .fetch.builds import fetch

            self.fields["builds"], self.fetched = fetch(self, foreign, os.path.abspath(folder))
        self.warn_of_typos()
        self.manifest = self.write_list()

    def is_outdated(self) -> bool:
        """Reports whether a package has been installed or removed since."""
        if time.monotonic() - self.checked_at < CHECK_EVERY:
            return False
        if state_of_path() != self.state:
            return True
        self.checked_at = time.monotonic()
        return False

    def uploads(self) -> list[tuple[Upload, bool]]:
        """Returns all that the cluster may store, and whether it has code that only runs on this platform."""
        own = [(one, bool(fields.get("fits"))) for part, fields in self.parts for one in (part, *part.large)]
        return own + [(one, False) for one in self.fetched]

    def add(self, part: Part, **fields: Any) -> None:
        self.parts.append((part, fields))

    def is_excluded(self, *names: str) -> bool:
        self.excludable.update(names)
        patterns = map(normalize, self.program.excluded)
        return any(fnmatch.fnmatchcase(normalize(name), pattern) for pattern in patterns for name in names if name)

    def warn_of_typos(self) -> None:
        """A pattern without a match may be for another machine, so only one that resembles a name here is suspect."""
        names = sorted(set(map(normalize, [*self.excludable, *self.conda.packages])))
        for pattern in self.program.excluded:
            if "/" not in pattern and not fnmatch.filter(names, normalize(pattern)):  # a model has a slash
                end = len(pattern) if pattern.endswith("*") else None
                others = {name[:end]: name for name in names if not self.is_excluded(name)}
                for meant in map(others.get, difflib.get_close_matches(normalize(pattern), others, 1, 0.75)):
                    tell('"%s" in exclude-packages matches no package here; did you mean "%s"?' % (pattern, meant))

    def add_packages(self) -> None:
        program, installed = self.program, Installed()
        excluded = [one for one in installed.by_name.values() if self.is_excluded(one.name, self.conda.owner_of(one))]
        for found in excluded:
            installed.hide(found)
        sites = {prefixes.prefix_of(folder): folder for folder in reversed(installed.folders)}
        sites = {prefix: folder for prefix, folder in reversed(list(sites.items())) if prefixes.is_whole(prefix)}
        self.unclaimed = {path for prefix in sites for path in prefixes.files_of(prefix)} - self.useless
        self.unclaimed.difference_update(full for part, _ in self.parts for full in part.paths.values())
        whole = [one for one in installed.by_name.values() if prefixes.goes_whole(one.folder) or program.is_command]
        self.claim(installed, whole, sites.values())

        own, imports = modules_of(program.files)
        imported = [
            found for name in imports for found in installed.of_modules([name])
            if name.partition(".")[0] not in own or found.is_editable
        ]
        selection, chosen = Selection(installed, self.conda, self.read), set(whole)
        sources = [source for source in program.files.values() if len(source) <= MAX_TEXT]
        text = b"\n".join([*sources, *(text.encode(errors="replace") for text in program.texts)])
        self.read(whole)
        if len(chosen) < len(installed.by_name):  # any later call may have a lambda, which needs cloudpickle
            used = installed.of_modules([*program.used, "cloudpickle"] if program.used else ())
            chosen = selection.choose([*whole, *imported, *used], text)
        needed = selection.required_by(imported, everywhere=True)
        for found in filter(chosen.__contains__, installed.by_name.values()):  # in the order of sys.path
            part = self.packages[found]
            check_loaded(found, part)
            self.add(part, modules=list(found.roots), optional=found not in needed, **part.facts["entry"])
        self.add_libraries(chosen, excluded, None if prefixes.is_whole(BASE) or program.is_command else text)
        for prefix, folder in sites.items():
            self.add_unclaimed(prefix, folder)
        sent = own.union(*(found.roots for found in chosen))
        self.fields.update(
            imports=sorted(name for name in imports if name.partition(".")[0] not in own),
            left_out=sorted(name for name, owners in installed.by_module.items() if owners and name not in sent),
            excluded=sorted({module for found in excluded for module in found.roots} - sent),
            conda=OWN == BASE and bool(self.conda.packages), variables=activation.variables(),
        )

    def claim(self, installed: Installed, whole: list[Distribution], sites: Collection[str]) -> None:
        """Makes the parts of some distributions. Each also gets the files that somebody has added to its folders."""
        hidden = [found for found in installed.hidden if found.folder in sites]
        files = {found: found.files(self.unclaimed) for found in [*whole, *hidden]}
        owners: dict[str, Distribution | None] = {}  # by file or folder; None if several share it
        for found, own in files.items():
            self.unclaimed.difference_update(own.values(), found.left_behind)
            for path in {path for _, path in found.places}:
                owners[path] = None if path in owners else found
        for folder in sites:
            for path in [path for path in self.unclaimed if path.startswith(folder + os.sep)]:
                top = os.path.join(folder, name_in(folder, path).partition("/")[0])
                owner = owners.get(top)
                if owner is not None:
                    self.unclaimed.remove(path)
                if owner is not None and path != top and os.access(path, os.R_OK):  # its files replace a link to them
                    files[owner].setdefault(SITE + name_in(folder, path), path)
        self.packages.update((found, self.part_of(found, files[found])) for found in whole)

    def read(self, distributions: list[Distribution]) -> list[Any]:
        self.packages.update({one: self.part_of(one, one.files()) for one in distributions if one not in self.packages})
        read_all([self.packages[found] for found in distributions], self.progress, self.is_old)
        return [self.packages[found].facts for found in distributions]

    def part_of(self, found: Distribution, files: dict[str, str]) -> Part:
        if found.is_editable:
            files = {name: full for name, full in files.items() if not self.is_in_archive(name, full, found)}
        prefix, is_from_conda = prefixes.prefix_of(found.folder), bool(self.conda.owner_of(found))
        files = without_detours(files, prefix)
        moves = prefixes.is_whole(prefix) or prefix == BASE and self.conda.packages
        part = Part(found.name, found.info or os.path.join(found.folder, found.name), files, prefix if moves else "")
        part.followed, part.generated = found.own, found.generated(files)
        part.programs = {name for name in found.own if name.startswith(PREFIX + "bin/")} if os.name == "nt" else ()
        part.describe = functools.partial(metadata.describe, found, part, is_from_conda)
        # A wheel from elsewhere can have a prefix such as /opt/venv only by chance.
        if found.tags() and not is_from_conda and not any("-linux_" in tag for tag in found.tags()):
            part.unmoved = found.own
        return part

    def is_in_archive(self, name: str, full: str, found: Distribution) -> bool:
        """Reports whether the program decides about a file of an editable package: it brings its own copy, or its
        project leaves the file out. Otherwise, each edit would mean another environment."""
        program, name = self.program, name[len(SITE):]
        if not is_inside(full, program.project) or is_inside(full, OWN) or is_inside(full, found.info):
            return full == program.script and "/" not in name
        path = name_in(program.project, full)
        if path not in program.files:
            return path.endswith(name) and not name.endswith(metadata.COMPILED)
        return path == name or path == "src/" + name and application.FOLDER + "/manifest.json" in program.files

    def add_libraries(self, chosen: Iterable[Distribution], excluded: list[Distribution], text: bytes | None) -> None:
        """Adds the packages of conda: all of them without a text, and otherwise those that a program needs or names."""
        conda = self.conda
        names = list(map(conda.owner_of, chosen))
        if not prefixes.active_conda() and not any(names) or not conda.packages:
            return
        programs = {"bin/" + word for word in words_in(text or b"")}
        names += [name for name, one in conda.packages.items() if text is None or programs.intersection(one["files"])]
        unwanted = set(map(conda.owner_of, excluded))
        names = [*conda.needed_by(names), *conda.packages.keys() & {"python"}]
        names = [name for name in names if name not in unwanted and not self.is_excluded(name)]
        self.conda_names = names
        with_python = conda.for_python() if OWN == BASE and interpreter.executable() and not self.is_old else []
        self.add_conda("library", [name for name in names if name not in with_python])
        self.unclaimed.difference_update(*map(conda.files, conda.packages.keys() - set(names)))
        if OWN == BASE:
            records = Part("conda-meta", BASE, {})
            records.generated = conda.records(names)
            self.add(records, kind="library", fits="platform")

    def add_conda(self, kind: str, names: list[str]) -> None:
        taken = {full for part, fields in self.parts if "modules" in fields or part.name == "python"
                 for full in part.paths.values()} if names else set()
        real: Any = functools.lru_cache(maxsize=None)(os.path.realpath)  # another package may have made a folder a link
        for name in names:
            paths = [real(os.path.dirname(path)) + os.sep + os.path.basename(path) for path in self.conda.files(name)]
            files = {
                PREFIX + name_in(BASE, path): path for path in paths
                if path not in taken and (path in self.unclaimed or is_inside(path, BASE) and os.path.lexists(path))
            }
            if files:
                part = Part(name, os.path.join(BASE, "conda-meta", name), files, BASE)
                part.followed = files  # conda may link to its cache
                self.unclaimed.difference_update(paths)
                if self.runs_on_nodes:
                    self.add(part, kind=kind, version=self.conda.packages[name]["version"], fits="platform")
                else:
                    self.useless.update(paths)

    def add_unclaimed(self, prefix: str, site: str) -> None:
        """Adds what belongs to no package, such as nltk_data. Each folder at the top is a part with its name."""
        groups: dict[str, dict[str, str]] = {}
        for path in self.unclaimed:
            name = name_in(prefix, path)
            if is_inside(path, prefix) and not prefixes.STAYS.match(name) and os.access(path, os.R_OK):
                group, name = (name.partition("/")[0], PREFIX + name) if not is_inside(path, site) else (
                    "site-packages", SITE + name_in(site, path))
                groups.setdefault(re.sub(r"(?a)[^\w.-]|^\W", "_", group)[:100], {})[name] = path
        for group, files in sorted(groups.items()):
            if not self.is_excluded(group):
                part = Part(group, os.path.join(prefix, group), files, prefix)
                part.followed = files
                is_native = group == "bin" or any(name.endswith(metadata.COMPILED) for name in files)
                self.add(part, kind="library", fits="platform" if is_native else "")

    def write_list(self) -> bytes:
        # A prefix that nothing names stays out, so that equal environments give equal releases.
        named = {(fields.get("kind") == "python", part.prefix) for part, fields in self.parts if part.names_prefix()}
        moved = {prefix for is_python, prefix in named if not is_python}
        moved |= {OWN, prefixes.active_conda()} if self.fields.get("variables") else set()
        return json.dumps({
            "python": interpreter.describe(), "parts": [{**part.entry(), **fields} for part, fields in self.parts],
            "level": 0 if self.is_old else LEVEL, **self.fields,
            "prefixes": sorted(path for prefix in moved for path in prefixes.spellings(prefix)),
            "base_prefixes": prefixes.spellings(BASE) if (True, BASE) in named else (),
        }, sort_keys=True).encode()


def check_loaded(distribution: Distribution, part: Part) -> None:
    """Warns if a package was upgraded under a running program, as happens in notebooks."""
    for name in sys.modules.keys() & distribution.roots if not distribution.is_editable else ():
        module, version = getattr(sys.modules[name], "__dict__", {}), part.facts["entry"]["version"]
        spec, sha256 = _loaded.setdefault((distribution.name, name), (module.get("__spec__"), part.sha256))
        is_new = bool(distribution.info) and os.stat(distribution.info).st_mtime > runtime.started
        has_other_version = is_new and str(module.get("__version__", version)) != version
        if has_other_version or module.get("__file__") and spec is module.get("__spec__") and sha256 != part.sha256:
            tell("%s has changed since this program imported it, and the cluster gets the new version: start the"
                 " program again" % distribution.name)


_loaded: dict[tuple[str, str], tuple[object, str]] = {}  # a module's __spec__ and its part when it was first seen


def without_detours(files: dict[str, str], prefix: str) -> dict[str, str]:
    """A part cannot have a link and files below it. One within the prefix stays, because its target goes along."""
    folders: set[str] = set()
    for folder in files:
        while (folder := folder.rpartition("/")[0]) and folder not in folders:
            folders.add(folder)
    links = folders & files.keys()
    inner = tuple(name + "/" for name in links if is_inside(os.path.realpath(files[name]), prefix))
    outer = {name for name in links if name + "/" not in inner}
    return {name: full for name, full in files.items() if name not in outer and not name.startswith(inner)}
