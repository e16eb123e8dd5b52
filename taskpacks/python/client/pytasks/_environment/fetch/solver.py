"""Has the user's conda, mamba or micromamba solve an environment for a Target, and downloads its packages."""

from __future__ import annotations

import hashlib
import http.client
import json
import os
import re
import shutil
import urllib.request
from typing import Any, Callable, Mapping, Sequence

from ..._values.failures import ClusterError
from ..conda import Conda
from ..installed import read_text
from ..parts import CHUNK
from ..prefixes import BASE
from ..progress import Workers
from .store import Lack, folder_for, keep, run, write
from .target import Target

SUBDIRS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
DOWNLOADS, TIMEOUT = 4, 60  # at the same time; of a silent server, in seconds
NOT_FOUND = re.compile("does not exist|are not available")  # in the errors of mamba and of conda
NAMED = re.compile(r"([\w.-]+) ?==?\d")
FIELDS = ("name", "version", "url", "fn", "sha256", "md5", "depends")


def find_tool() -> str:
    beside = [os.path.join(base, folder) for base in (BASE, os.path.dirname(os.path.dirname(BASE)))
              for folder in ("bin", "Scripts")]
    found = [
        os.environ.get("MAMBA_EXE"), os.environ.get("CONDA_EXE"), shutil.which("micromamba"), shutil.which("mamba"),
        shutil.which("conda"), shutil.which("conda", path=os.pathsep.join(beside)),
    ]
    return next((path for path in found if path and os.path.isfile(path)), "")


class Solver:
    def __init__(self, target: Target, cuda: str, on_start: Callable[[], None]) -> None:
        self.target, self.on_start = target, on_start
        self.variables = {
            "CONDA_SUBDIR": SUBDIRS[target.machine], "CONDA_OVERRIDE_GLIBC": target.libc,
            "CONDA_OVERRIDE_LINUX": "5.10", "CONDA_OVERRIDE_ARCHSPEC": target.machine,
            "CONDA_OVERRIDE_CUDA": cuda,
        }

    def python(self) -> list[Any]:
        """Returns the records of a Python alone."""
        specs, channels = ["python=3.%d" % self.target.minor], ["conda-forge"]
        records = keep(("conda", self.variables, specs), lambda folder: self.solve(folder, specs, channels))[1]
        return [record for record in records if record["name"] in for_python(records)]

    def environment(self, conda: Conda, names: Sequence[str]) -> tuple[list[Any], list[str]]:
        """Returns the records for some packages of this machine, in their versions and from their channels, and the
        packages that Linux lacks. Those that others depend on may be for this platform alone, so the solution decides
        about them."""
        packages = conda.packages
        roots = set(names) - {other for name in names for other in packages[name]["depends"]}
        roots |= set(names) - set(conda.needed_by(roots)) | {"python"}  # some depend on each other

        def fill(folder: str) -> Any:
            channels = {name: channel_of(packages[name]["record"]) for name in names}
            by_use = sorted(set(channels.values()), key=lambda url: (-list(channels.values()).count(url), url))

            def solve(pinned: set[str], present: set[str]) -> list[Any]:
                return self.solve(folder, [
                    (channels[name] + "::" if len(by_use) > 1 else "") + name
                    + ("==" + packages[name]["version"] if name in pinned else "") for name in sorted(present)
                ], by_use)

            wanted, records = set(roots), None
            while records is None:
                try:
                    records = solve(wanted, wanted)
                except Lack as lack:
                    missing = wanted.intersection(NAMED.findall(lack.detail)) - {"python"}
                    if not missing or not NOT_FOUND.search(lack.detail):
                        raise
                    wanted -= missing
            common = {record["name"] for record in records} & set(names) - (roots - wanted)
            try:
                records = solve(common, common)
            except Lack:  # libraries of the system have other versions on each platform
                records = solve({name for name in common if packages[name]["in_site"]} | wanted, common)
            return records, sorted(roots - wanted)

        key = "conda", self.variables, [packages[name]["record"] for name in sorted(names)]
        records, missing = keep(key, fill, is_needed=False)[1]
        return records, missing

    def solve(self, folder: str, specs: Sequence[str], channels: Sequence[str]) -> list[Any]:
        # With a folder of its own, which never has packages, conda lists each package among those to fetch.
        lists = folder_for("conda's lists")
        os.makedirs(lists, exist_ok=True)
        os.utime(lists)
        more = ["--dry-run", "--override-channels", *(arg for url in channels for arg in ("-c", url))]
        out = self.create(folder, specs, lists, [*more, "--quiet", "--json"])[0]
        try:
            answer = json.loads(out[out.find("{"):])
            return [{key: one.get(key) for key in FIELDS} for one in answer["actions"]["FETCH"]]
        except (ValueError, LookupError, TypeError):
            complaint = self.create(folder, specs, lists, more)[1]  # mamba's JSON does not name the packages
            raise Lack("conda could not solve it for this node", complaint) from None

    def create(self, folder: str, specs: Sequence[str], cache: str, more: Sequence[str]) -> tuple[str, str]:
        tool, file = find_tool(), os.path.join(folder, "specs.txt")
        if not tool or self.target.libc == "musl":
            raise Lack("conda has no packages for musl" if tool else "your machine has no conda, mamba or micromamba")
        self.on_start()
        write(file, "\n".join(specs) + "\n")
        command = [tool, "create", "--yes", "--prefix", os.path.join(folder, "env"), "--file", file, *more]
        return run(command, folder, {**self.variables, "CONDA_PKGS_DIRS": cache})[1:]

    def download(self, records: Sequence[Any]) -> dict[str, str]:
        """Returns the file of each package, by name."""
        files: dict[str, str] = {}

        def get(_: int, record: Any) -> None:
            folder = keep((record["sha256"] or record["md5"], record["fn"]), lambda new: self.fill(new, record))[0]
            files[record["name"]] = os.path.join(folder, "package")

        Workers().run(DOWNLOADS, records, get)
        return files

    def fill(self, folder: str, record: Any) -> None:
        """conda would also unpack the file, which may fail on this machine. So it only helps if the channel needs its
        passwords, certificates or proxy."""
        self.on_start()
        path, cache = os.path.join(folder, "package"), os.path.join(folder, "cache")
        try:
            with urllib.request.urlopen(record["url"], timeout=TIMEOUT) as answer, open(path, "wb") as file:
                shutil.copyfileobj(answer, file)
                if getattr(answer, "length", 0):
                    raise OSError("the download broke off")
        except (OSError, ValueError, http.client.HTTPException) as err:
            said = self.create(folder, ["@EXPLICIT", record["url"]], cache, ["--download-only"])
            found = [os.path.join(parent, record["fn"]) for parent, _, names in os.walk(cache) if record["fn"] in names]
            if not found:
                raise Lack("your machine could not download conda's %(name)s" % record, "%s\n%s" % (err, said[1]))
            os.replace(found[0], path)
            for left in cache, os.path.join(folder, "env"):
                shutil.rmtree(left, ignore_errors=True)
        digest = hashlib.new("sha256" if record["sha256"] else "md5")
        with open(path, "rb") as content:
            for chunk in iter(lambda: content.read(CHUNK), b""):
                digest.update(chunk)
        if digest.hexdigest() != (record["sha256"] or record["md5"]):
            raise ClusterError("%(fn)s is not the file that its channel lists, so nothing was sent. Tell whoever runs"
                               " the channel." % record, "hash_mismatch")


def channel_of(record: str) -> str:
    """Returns the address of the channel in a file of conda-meta."""
    fields: Mapping[str, str] = json.loads(read_text(os.path.join(BASE, "conda-meta", record)))
    if not fields.get("url"):
        raise Lack("conda does not say which channel %(name)s is from" % fields)
    return fields["url"].rsplit("/", 2)[0]


def for_python(records: Sequence[Any]) -> set[str]:
    """Returns the names of Python and of the libraries that it needs."""
    depends = {one["name"]: [text.split()[0] for text in one["depends"] or ()] for one in records}
    names = ["python"]
    for name in names:
        names += [other for other in depends[name] if other in depends and other not in names and other != "pip"]
    return set(names)
