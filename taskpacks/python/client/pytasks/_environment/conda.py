"""Reads the packages of a conda environment. They have programs and libraries, which the metadata of Python does not
mention."""

from __future__ import annotations

import glob
import json
import os
import re
from typing import Any, Iterable

from .installed import Distribution, read_text
from .parts import cached
from .prefixes import BASE, PREFIX, is_inside

IN_SITE = re.compile(r"(?i)(?:lib/(?:p[^/]*/)?)?site-packages/([^/]+)")


class Conda:
    """The packages around this interpreter. Outside of conda, there are none."""

    def __init__(self) -> None:
        folder = os.path.join(BASE, "conda-meta")
        paths = sorted(glob.glob(os.path.join(glob.escape(folder), "*.json"))) if os.path.isdir(folder) else []
        self.packages: dict[str, Any] = cached(folder, paths, lambda: dict(map(read_package, paths))) if paths else {}
        self.owners = {entry: name for name, package in self.packages.items() for entry in package["in_site"]}

    def owner_of(self, found: Distribution) -> str:
        """Returns the package that has installed a distribution, or ""."""
        paths = [found.info] if found.info else [path for _, path in found.places]
        return next((self.owners.get(os.path.basename(path), "") for path in paths if is_inside(path, BASE)), "")

    def for_python(self) -> list[str]:
        depends = self.packages["python"]["depends"] if "python" in self.packages else ()
        return self.needed_by(name for name in depends if not self.packages.get(name, {}).get("in_site"))  # not pip

    def needed_by(self, names: Iterable[str]) -> list[str]:
        """Returns some packages with all that they depend on, apart from Python."""
        todo, seen = list(names), {"python"}
        for name in todo:
            if name not in seen and name in self.packages:
                seen.add(name)
                todo += self.packages[name]["depends"]
        return sorted(seen - {"python"})

    def files(self, name: str) -> list[str]:
        """Returns the files of a package outside of site-packages."""
        return [BASE + os.sep + path.replace("/", os.sep) for path in self.packages[name]["files"]]

    def records(self, names: Iterable[str]) -> dict[str, bytes]:
        """Returns the folder conda-meta, by which libraries recognize conda. The real one may have passwords."""
        records = [{key: self.packages[name][key] for key in ("name", "version", "build")} for name in names]
        return {PREFIX + "conda-meta/%(name)s-%(version)s-%(build)s.json" % one: json.dumps(one).encode()
                for one in records}


def read_package(path: str) -> tuple[str, dict[str, Any]]:
    record = json.loads(read_text(path))
    paths = [file.replace(os.sep, "/") for file in record.get("files", ()) if "__pycache__" not in file]
    files = {file: IN_SITE.match(file) for file in paths}
    return record["name"], {
        "name": record["name"], "version": record["version"], "build": record.get("build", "0"),
        "depends": [re.split(r"[ <>=]", text)[0] for text in record.get("depends", ())],
        "record": os.path.basename(path),
        "files": [file for file, match in files.items() if not match],
        "in_site": sorted({match[1] for match in files.values() if match}),
    }
