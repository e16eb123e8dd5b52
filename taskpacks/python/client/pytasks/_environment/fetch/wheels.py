"""Fetches this machine's versions as wheels for a Target, with all that they require only there.

Nothing records which index a package came from, and anyone can publish one with a private name. So a wheel counts only
if it has the same Python files, and only the requirements of such a wheel are looked for in an index. No code of a
wheel runs on this machine."""

from __future__ import annotations

import base64
import contextlib
import csv
import glob
import hashlib
import importlib.metadata
import os
import pathlib
import re
import zipfile
from typing import Any, Callable, Iterable, Mapping, NamedTuple, Sequence

from ..._source.exact_default import read_file, table
from ..installed import CLIENT, Distribution, module_of, normalize
from ..metadata import ABOUT_PLATFORM, split_requirement
from ..parts import Part
from ..prefixes import PREFIX
from ..progress import Workers
from ..setting import project_with
from .store import Lack, keep, write
from .target import OWN_MINOR, Target
from .uv import NO_WHEEL, NOT_FOUND, UV

DOWNLOADS = 4  # at the same time
FOLDER = "wheels"  # beside the program
NEVER_ON_LINUX = re.compile(r"""(?!.* or ).*== *["'](win32|Windows|nt|darwin|Darwin|cygwin|emscripten)["']""")
EXTRA = re.compile(r"""extra *== *["']([\w.-]+)["']""")
PIN = re.compile(r"(?m)^([\w.-]+)==([^\s;]+)(?:.*\\\r?\n)*.*")  # in the output of `uv pip compile`, with its hashes
STAND_IN = {
    "METADATA": "Metadata-Version: 2.1\nName: {}\nVersion: {}\n", "RECORD": "",
    "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
}
VERSION = re.compile(r"(\d+!)?\d+(\.\d+)*((a|b|rc)\d+)?(\.post\d+)?(\.dev\d+)?(\+[a-z0-9.]+)?")


class Package(NamedTuple):
    """One of this machine."""

    found: Distribution
    fields: Mapping[str, Any]  # of its entry in the list
    requires: Sequence[Sequence[Any]]  # the results of split_requirement


class Wheel(NamedTuple):
    part: Part
    fields: dict[str, Any]
    requires: list[str]
    is_from_index: bool


class Wheels:
    """The wheels for one Target."""

    def __init__(self, uv: UV, target: Target, versions: Mapping[str, str], is_excluded: Callable[[str], bool]) -> None:
        """versions has the packages that the nodes get in any case, by name."""
        self.uv, self.target, self.versions, self.is_excluded = uv, target, versions, is_excluded
        self.folder = os.path.join(uv.folder, FOLDER) if os.path.isdir(os.path.join(uv.folder, FOLDER)) else ""
        files = sorted(glob.glob(os.path.join(glob.escape(self.folder), "*.whl"))) if self.folder else []
        self.local = [(os.path.basename(path), os.path.getmtime(path)) for path in files]
        self.got: dict[str, Wheel] = {}  # by name
        self.lacking: dict[str, Lack] = {}
        self.incomplete: dict[str, Lack] = {}  # the packages whose requirements are lacking
        self.excluded: set[str] = set()  # of what only the nodes require

    def fetch(self, packages: Sequence[Package]) -> None:
        """Fills the results."""
        extras: dict[str, set[str]] = {}
        for name, asked, marker in (one for package in packages for one in package.requires):
            extras.setdefault(name, set()).update(() if EXTRA.search(marker) else asked)
        lines: dict[str, tuple[list[str], bool]] = {}  # what each requires, and whether an index may hear of that

        def fetch_one(_: int, package: Package) -> None:
            name, fields = package.found.name, package.fields
            asked = extras.get(name, set())
            has_more = any(self.may_apply(other, marker, asked) for other, _, marker in package.requires)
            if not fields.get("fits") and not has_more:
                return
            own = requirements_of(package.found)
            wheel = Wheel(Part("", "", {}), {}, own, bool(fields.get("editable")))  # the user has written those
            try:
                wheel = self.same_as(package) if fields.get("fits") or not fields.get("private") else wheel
                self.got.update({name: wheel} if fields.get("fits") else {})
            except Lack as lack:
                if fields.get("fits"):
                    self.lacking[name] = lack
                    return
            known, elsewhere = {other for other, _, _ in package.requires}, sources_of(package.found)
            lines[name] = [
                EXTRA.sub(lambda extra: "python_version %s '0'" % "<>"[normalize(extra[1]) in asked], line)
                for line in wheel.requires for other, _, marker in [split_requirement(line)]
                if "@" not in line and other not in elsewhere
                and self.may_apply(other, marker, asked, other not in known)
            ], wheel.is_from_index

        Workers().run(DOWNLOADS, packages, fetch_one)
        with contextlib.suppress(Lack):
            self.add_required(sorted({line for own, is_public in lines.values() if is_public for line in own}), True)
            lines = {name: (own, is_public) for name, (own, is_public) in lines.items() if not is_public}
        for name, (own, is_public) in sorted(lines.items()):  # one that fails must not stop the others
            try:
                self.add_required(own, is_public)
            except Lack as lack:
                self.incomplete[name] = lack if is_public else self.uv.broken or self.uv.offline or Lack(
                    "it is not from an index, so put their wheels into the folder " + FOLDER, lack.detail)

    def may_apply(self, name: str, marker: str, extras: set[str], is_new: bool = False) -> bool:
        """Reports whether nodes may need a package that this machine lacks. Only uv can tell for sure. is_new says that
        only the wheel for the nodes names it."""
        wanted = set(map(normalize, EXTRA.findall(marker)))
        differs = is_new or ABOUT_PLATFORM.search(marker) or "python" in marker and self.target.minor != OWN_MINOR
        is_there = name in self.versions or name in CLIENT
        return bool(differs and not is_there and not NEVER_ON_LINUX.match(marker) and (not wanted or wanted & extras))

    def same_as(self, package: Package) -> Wheel:
        name, fields = package.found.name, package.fields
        pin, proof, summary = "%s==%s" % (name, fields["version"]), fields.get("proof", {}), fields.get("summary", "")
        is_private = bool(fields.get("private") or not proof and not summary)  # nothing would show a difference
        # A wheel that the user has put there wins over an index, which then does not even hear the name.
        own = [(file, time) for file, time in self.local if normalize(file.partition("-")[0]) == name]
        with_index = not is_private and not any(self.target.machine in file or "-any." in file for file, _ in own)

        def fill(folder: str) -> Any:
            try:
                result = self.install(self.compile(pin, with_index, "--no-deps"), folder, with_index)
            except Lack as lack:
                if is_private and lack.why in (NO_WHEEL, NOT_FOUND):
                    raise Lack("it is private, and the folder %s has no wheel of it for this node" % FOLDER) from None
                raise
            if not is_same(os.path.join(folder, result["site"]), result["summary"], proof, summary):
                raise Lack("the %s that your machine can get has other code than yours, so it may be somebody else's"
                           " package" % pin)
            return result

        key = "wheel", self.target, pin, sorted(proof.items()), summary, with_index, own
        is_needed = bool(fields.get("fits")) and not fields.get("optional")
        return self.wheel(name, *keep(key, fill, is_needed), with_index, fields)

    def add_required(self, lines: list[str], with_index: bool) -> None:
        """Adds what some requirements need beside the known packages."""
        versions = {**self.versions, **{name: wheel.fields["version"] for name, wheel in self.got.items()}}

        def resolve(folder: str) -> Any:
            write(os.path.join(folder, "known.txt"), "".join(stand_ins(folder, versions)))
            text = self.compile("\n".join(lines), with_index, "--constraint", os.path.join(folder, "known.txt"))
            return [(normalize(pin[1]), pin[2], pin[0]) for pin in PIN.finditer(text)]

        def add(_: int, pin: Sequence[str]) -> None:
            name, version, text = pin
            folder, result = keep(("required", self.target, text), lambda new: self.install(text, new, with_index))
            self.got[name] = self.wheel(name, folder, result, with_index, {"version": version, "optional": True})

        if lines:
            pins = keep((self.target, lines, with_index, sorted(versions.items()), self.local), resolve, False)[1]
            self.excluded.update(name for name, _, _ in pins if self.is_excluded(name))
            Workers().run(DOWNLOADS, [pin for pin in pins if pin[0] not in self.excluded], add)

    def compile(self, lines: str, with_index: bool, *more: str) -> str:
        args = ["compile", "-", "--generate-hashes", "--no-header", "--no-annotate", *more]
        return self.uv.pip(args, lines, self.target, self.folder, with_index)

    def install(self, pin: str, folder: str, with_index: bool) -> Any:
        """Unpacks a wheel into a folder, and describes it. uv compares the hashes in pin; a local file has none."""
        # With links, uv would change the times of these files whenever it installs the wheel elsewhere.
        args = ["install", "-r", "-", "--no-deps", "--link-mode", "copy", "--prefix", folder]
        self.uv.pip(args, pin, self.target, self.folder, with_index)
        sites = "/Lib/site-packages", "/lib/*/site-packages"
        infos = [info for site in sites for info in glob.glob(glob.escape(folder) + site + "/*.dist-info")]
        if not infos:
            raise Lack("uv has installed nothing on your machine")
        found = distribution_at(os.path.normpath(infos[0]))
        check_record(found)
        files = found.files()
        return {
            "site": os.path.relpath(found.folder, folder), "info": os.path.basename(found.info),
            "programs": [name for name, path in files.items() if is_program(name, path)],
            "summary": " ".join(str(metadata_of(found).metadata["Summary"] or "").split()),
            "requires": requirements_of(found),
        }

    def wheel(self, name: str, folder: str, result: Any, is_from_index: bool, own: Mapping[str, Any]) -> Wheel:
        found = distribution_at(os.path.join(folder, result["site"], result["info"]))
        files = found.files()
        part = Part(name, folder, files)
        part.generated, part.programs = found.generated(files), set(result["programs"])
        is_pure = all(tag.endswith("-none-any") for tag in found.tags())
        fields = {key: own[key] for key in ("version", "optional", "private", "proof", "summary") if key in own}
        fields.update(modules=found.roots, fits="" if is_pure else "python")
        return Wheel(part, fields, result["requires"], is_from_index)


def distribution_at(info: str) -> Distribution:
    site = os.path.dirname(info)
    entries: dict[str, list[str]] = {}
    for name in sorted(os.listdir(site)):
        entries.setdefault(module_of(name), []).append(name)
    entries.pop("", None)
    return Distribution(site, os.path.basename(info), entries)


def metadata_of(found: Distribution) -> importlib.metadata.Distribution:
    return importlib.metadata.PathDistribution(pathlib.Path(found.info))


def requirements_of(found: Distribution) -> list[str]:
    return list(metadata_of(found).requires or ()) if found.info else []


def sources_of(found: Distribution) -> set[str]:
    """Returns the packages that the project of an editable one takes from another place than the index."""
    project = project_with("sources", found.project())[0] if found.is_editable and found.origin else {}
    return set(map(normalize, table(project, "tool", "uv", "sources")))


def stand_ins(folder: str, versions: Mapping[str, str]) -> Iterable[str]:
    """Writes an empty wheel for each package, and yields constraints. So uv chooses what fits these versions, and asks
    no index for their names."""
    for name, version in {**dict.fromkeys(CLIENT, "999"), **versions}.items():
        if re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", name):
            version = version if VERSION.fullmatch(version) else "0"
            stem = "%s-%s" % (name.replace("-", "_"), version)
            path = pathlib.Path(folder, stem + "-py3-none-any.whl")
            with zipfile.ZipFile(path, "w") as wheel:
                for file, text in STAND_IN.items():
                    wheel.writestr("%s.dist-info/%s" % (stem, file), text.format(name, version))
            yield "%s @ %s\n" % (name, path.as_uri())


def check_record(found: Distribution) -> None:
    """Makes sure that this disk has kept all files of a wheel apart. Those of Windows and macOS ignore case."""
    paths: dict[str, list[tuple[str, str]]] = {}
    for path, digest, *_ in (row for row in csv.reader(found.record.splitlines()) if len(row) > 1):
        paths.setdefault(path.casefold(), []).append((path, digest))
    for path, digest in (one for same in paths.values() if len({path for path, _ in same}) > 1 for one in same):
        content = read_file(os.path.join(found.folder, path)) or b""
        if digest.startswith("sha256=") and digest[7:] != base64.urlsafe_b64encode(hashlib.sha256(content).digest())[
                :-1].decode():
            raise Lack("your disk cannot hold its file %s beside one that differs only in case" % path)


def is_program(name: str, path: str) -> bool:
    """Goes by the content, because Windows keeps no modes."""
    with open(path, "rb") as file:
        start = file.read(4)
    is_script = start.startswith(b"#!") and not name.endswith(".py")
    return name.startswith(PREFIX + "bin/") or start == b"\x7fELF" or is_script


def is_same(site: str, its_summary: str, proof: Mapping[str, str], summary: str) -> bool:
    """Compares a wheel with this machine's package, as isSamePackage in substitute.go does."""
    if not proof or summary and its_summary != summary:
        return its_summary == summary or not summary
    texts = {name: (read_file(os.path.join(site, name)) or b"").replace(b"\r\n", b"\n") for name in proof}
    return 2 * sum(hashlib.sha256(texts[name]).hexdigest() == proof[name] for name in proof) > len(proof)
