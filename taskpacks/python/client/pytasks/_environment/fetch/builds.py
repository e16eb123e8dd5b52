"""Makes a taskpacks.Build for each kind of node that cannot run this machine's compiled code."""

from __future__ import annotations

import glob
import os
import re
import shutil
from typing import Any, Protocol, Sequence

from ..._base.notices import tell
from ..._values.failures import ClusterError
from .. import activation, interpreter
from ..conda import Conda
from ..installed import Distribution, normalize
from ..parts import Part, Upload, read_all, read_uploads
from ..progress import Progress
from . import solver
from .store import Lack, keep, remove_unused
from .target import MAX_TARGETS, OWN_MINOR, Group, Target, groups_of
from .uv import UV
from .wheels import Package, Wheels


class Environment(Protocol):
    """What this file needs of contents.Environment."""

    parts: list[tuple[Part, dict[str, Any]]]
    packages: dict[Distribution, Part]
    fields: dict[str, Any]
    has_packages: bool
    conda: Conda
    conda_names: list[str]

    def is_excluded(self, *names: str) -> bool: ...


def fetch(environment: Environment, platforms: Sequence[Any], folder: str) -> tuple[list[Any], list[Upload]]:
    """Returns the builds for some wire.Platform, and their files. folder is that of the program."""
    groups = groups_of(platforms)
    with Progress("fetching packages for " + ", ".join(sorted({target.platform for target in groups}))) as progress:

        def on_start() -> None:
            progress.is_long = True

        installers = [found.read("INSTALLER").strip() for found in environment.packages]
        uv = UV(folder, 2 * installers.count("uv") <= len(installers), on_start)
        try:
            builds = [one for target, group in groups.items() for one in builds_for(environment, uv, target, group)]
        except OSError as err:
            raise ClusterError("Cannot fetch the packages for the nodes: %s" % err) from None
    with Progress("reading the packages for the nodes") as reading:
        listed = [build.entry(reading) for build in builds[:MAX_TARGETS]]
    if progress.is_long:
        remove_unused()
    return listed, [one for build in builds[:MAX_TARGETS] for one in build.uploads()]


def builds_for(environment: Environment, uv: UV, target: Target, group: Group) -> list[Build]:
    builds = [Build(environment, uv, target, group.cuda)]
    first, lacking = builds[0], [minors for minors in group.pythons if OWN_MINOR not in minors]
    if environment.fields.get("conda"):
        first.add_conda()
    if lacking and not first.is_conda and not first.add_python(is_needed=not all(lacking)):
        # Such a node takes its oldest Python that is not older than this one, or else its newest.
        others = {min([one for one in minors if one > OWN_MINOR] or minors[-1:]) for minors in lacking if minors}
        builds += [Build(environment, uv, target._replace(minor=minor), group.cuda) for minor in sorted(others)]
        if all(lacking) and len(lacking) == len(group.pythons):
            del builds[0]
    for build in builds:
        build.lacking.update(first.lacking)
        build.add_wheels()
    return builds


class Build:
    def __init__(self, environment: Environment, uv: UV, target: Target, cuda: str) -> None:
        self.environment, self.uv, self.target = environment, uv, target
        self.solver = solver.Solver(target, cuda, uv.on_start)
        self.python = interpreter.VERSION if target.minor == OWN_MINOR else "3.%d.0" % target.minor
        self.is_conda = False
        self.wheels: list[tuple[Part, dict[str, Any]]] = []  # with more fields of their entries
        self.archives: list[tuple[Upload, dict[str, Any]]] = []
        self.replaces: set[str] = set()
        self.lacking: dict[str, str] = {}
        fields = {part: more for part, more in environment.parts}
        self.packages = [
            Package(found, fields[part], part.facts["requires"])
            for found, part in environment.packages.items() if part in fields
        ]

    def lack(self, name: str, what: str, lack: Lack, is_needed: bool = True) -> None:
        self.lacking.update({name: lack.why} if name else {})
        if is_needed:
            detail = "".join("\n    " + line for line in lack.detail.splitlines() if line.strip())
            why = lack.why.replace("this node", "such nodes")
            tell("cannot fetch %s for %s: %s%s" % (what, self.target.platform, why, detail))

    def add_archive(self, name: str, path: str, **fields: Any) -> None:
        self.archives.append((Upload(name, path, {name: path}), {"fits": "platform", **fields}))

    def add_records(self, records: Sequence[Any], owned: dict[str, Package]) -> None:
        """Adds packages of conda. owned has this machine's packages by those of conda that have installed them."""
        files, with_python = self.solver.download(records), solver.for_python(records)
        for record in sorted(records, key=lambda record: str(record["name"])):
            name, own = record["name"], owned.get(record["name"])
            fields = {"kind": "python" if name in with_python else "library", "version": record["version"]}
            if own and name not in with_python:
                fields.update(kind="", modules=own.fields["modules"], optional=own.fields["optional"])
            listed = name if fields["kind"] or not own else own.found.name
            self.add_archive(listed, files[name], format="conda", **fields)
            if name == "python":
                self.python = re.sub(r"[a-z].*", "", record["version"])

    def add_conda(self) -> None:
        """Adds the conda environment. If that fails, wheels stand in for its Python packages."""
        environment, conda = self.environment, self.environment.conda
        owners = {package.found.name: conda.owner_of(package.found) for package in self.packages}
        owned = {owners[package.found.name]: package for package in self.packages}
        try:
            records, missing = self.solver.environment(conda, environment.conda_names)
            # pip may have replaced a package of conda.
            replaced = {name for name in conda.packages if conda.packages[name]["in_site"] and name not in owned}
            replaced |= {name for name, owner in owners.items() if not owner} - solver.for_python(records)
            records = [one for one in records if one["name"] == "python" or not (
                one["name"] in replaced or environment.is_excluded(one["name"]))]
            self.add_records(records, owned)
        except Lack as lack:
            return self.lack("conda", "your conda environment", lack)
        versions = {record["name"]: record["version"] for record in records}
        self.is_conda, self.replaces = True, {name for name, owner in owners.items() if owner in versions}
        # The solution has left out what is for this platform alone.
        self.replaces |= {
            found.name for found, fields, _ in self.packages
            if owners[found.name] not in ("", *missing) and fields.get("fits") and fields["optional"]
        }
        if missing:
            tell("your channels lack your %s for %s; if tasks do not need that, add it to exclude-packages under"
                 " [tool.pytasks]" % (", ".join(missing), self.target.platform))
        differing = ["%s %s instead of %s" % (name, version, conda.packages[name]["version"]) for name, version in
                     sorted(versions.items()) if conda.packages.get(name, {}).get("version", version) != version]
        if differing:
            tell("on %s, conda has chosen %s" % (self.target.platform, ", ".join(differing)))

    def add_python(self, is_needed: bool) -> bool:
        """Adds a Python from uv or from conda, and reports whether it could. A user of conda gets that first."""
        ways, lacks = [self.add_standalone, lambda: self.add_records(self.solver.python(), {})], []
        if self.environment.conda.packages:
            ways.reverse()

        def find(_: str) -> int:
            for number, way in enumerate(ways):
                try:
                    way()
                    return number
                except Lack as lack:
                    lacks.append(lack)
            raise Lack("; ".join(lack.why for lack in lacks), "\n".join(lack.detail for lack in lacks))

        try:  # the next start must not wait for the way that has failed
            number = keep(("python", self.target, bool(self.environment.conda.packages)), find, is_needed)[1]
            if not self.archives:
                ways[number]()
        except Lack as lack:
            self.lack("python", "Python 3.%d" % OWN_MINOR, lack, is_needed and self.environment.has_packages)
        return bool(self.archives)

    def add_standalone(self) -> None:
        target = self.target
        libc = "musl" if target.libc == "musl" else "gnu"
        request = "cpython-3.%d-linux-%s-%s" % (target.minor, target.machine, libc)

        def fill(folder: str) -> Any:
            """uv compares the hash while it unpacks, and leaves the archive in its cache."""
            unpacked = os.path.join(folder, "unpacked")
            args = ["python", "install", "--no-bin", "--no-registry", "--install-dir", unpacked, request]
            status, _, complaint = self.uv.run(args, UV_PYTHON_CACHE_DIR=folder)
            versions = re.findall(r"cpython-(3\.\d+\.\d+)", " ".join(glob.glob(glob.escape(unpacked) + "/*")))
            archives = glob.glob(glob.escape(folder) + "/*.tar.gz")
            shutil.rmtree(unpacked, ignore_errors=True)
            if status or not archives or not versions:
                raise Lack("uv could not download a Python on your machine", complaint)
            return os.path.basename(archives[0]), versions[0]

        folder, (file, self.python) = keep(request, fill)
        self.add_archive("python", os.path.join(folder, file), format="standalone", kind="python", version=self.python)

    def add_wheels(self) -> None:
        versions = {normalize(one.name): more["version"] for one, more in self.archives if self.is_conda}
        versions.update({found.name: fields["version"] for found, fields, _ in self.packages if found.info})
        wheels = Wheels(self.uv, self.target, versions, self.environment.is_excluded)
        packages = [package for package in self.packages if package.found.name not in self.replaces]
        wheels.fetch(packages)
        self.wheels = [(wheel.part, wheel.fields) for _, wheel in sorted(wheels.got.items())]
        self.replaces |= wheels.got.keys() | wheels.excluded
        for found, fields, _ in packages:
            if found.name in wheels.lacking:
                what = "%s %s" % (found.name, fields["version"])
                self.lack(found.name, what, wheels.lacking[found.name], not fields["optional"])
            if found.name in wheels.incomplete:
                self.lack("", "the requirements of " + found.name, wheels.incomplete[found.name])

    def entry(self, progress: Progress) -> dict[str, Any]:
        read_all([part for part, _ in self.wheels], progress, False)
        for archive, _ in self.archives:
            archive.states = archive.read_states()
        read_uploads([], [archive for archive, _ in self.archives], progress)
        parts = [{**part.entry(), **fields} for part, fields in self.wheels]
        parts += [{"name": one.name, "sha256": one.sha256, "size": one.size, **more} for one, more in self.archives]
        return {
            "platform": self.target.platform, "libc": self.target.libc, "python": self.python, "abi": self.target.abi(),
            "parts": parts, "replaces": sorted(self.replaces), "lacking": self.lacking, "conda": self.is_conda,
            "variables": activation.variables(with_scripts=False) if self.is_conda else {},
        }

    def uploads(self) -> list[Upload]:
        return [*(one for part, _ in self.wheels for one in (part, *part.large)), *(one for one, _ in self.archives)]
