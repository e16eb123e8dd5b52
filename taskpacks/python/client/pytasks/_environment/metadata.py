"""Describes a distribution for the nodes, which may have to install it anew, and for selection.py."""

from __future__ import annotations

import hashlib
import os
import re
from typing import Any

from .._source.exact_default import read_file
from . import interpreter
from .installed import Distribution, normalize
from .parts import Part
from .prefixes import SITE, goes_whole

PROOFS = 5  # see taskpacks.Part.Proof
MIN_PROOF = 300  # build tools generate smaller files, which are the same in all packages; in bytes
TESTS = re.compile(r"/(tests?/|conftest\.py)")
IMPORT = re.compile(rb"\n(?:from|import)[ \t]+(\w+)")
REQUIREMENT = re.compile(r"\s*([\w.-]*)\s*(?:\[(.*?)\])?[^;]*;?(.*)", re.DOTALL)
ABOUT_PLATFORM = re.compile(r"\b(sys_platform|os_name|platform_(system|machine))\b")  # in a marker
COMPILED = (".so", ".pyd", ".dylib", ".dll")


def describe(distribution: Distribution, part: Part, is_from_conda: bool) -> dict[str, Any]:
    import importlib.metadata
    import pathlib

    found = importlib.metadata.PathDistribution(pathlib.Path(distribution.info))
    has_metadata = os.path.isfile(distribution.info) or any(map(distribution.read, ("METADATA", "PKG-INFO")))
    metadata: Any = found.metadata if has_metadata else {}
    requires = [split_requirement(line) for line in (found.requires if has_metadata else None) or ()]
    has_url = bool(distribution.origin) and not is_from_conda  # which names the folder of its build
    entry: dict[str, Any] = {
        "version": metadata.get("Version") or distribution.version or "0", "fits": fits(distribution, part),
        "requires_python": metadata.get("Requires-Python"), "editable": distribution.is_editable,
        "private": not has_metadata or distribution.is_editable or has_url or any(
            text.startswith("Private ::") for text in metadata.get_all("Classifier") or ()
        ),
    }
    sources = sorted(
        (size, name[len(SITE):], full) for (name, full), (_, size, _, _) in zip(part.files, part.states)
        if name.endswith(".py") and name.startswith(SITE) and not TESTS.search(name)
    )
    markers = [marker for _, _, marker in requires if "extra" not in marker or ABOUT_PLATFORM.search(marker)]
    if entry["fits"] or any(markers):  # a node may need a wheel
        entry["summary"], entry["proof"] = " ".join(str(metadata.get("Summary") or "").split()), {
            name: hashlib.sha256((read_file(full) or b"").replace(b"\r\n", b"\n")).hexdigest()
            for size, name, full in sources[-PROOFS:] if size >= MIN_PROOF
        }
    imports: set[bytes] = set()
    for _, _, full in sources if distribution.is_from_system() and not goes_whole(distribution.folder) else ():
        imports.update(IMPORT.findall(b"\n" + (read_file(full) or b"")))
    return {
        "entry": {key: value for key, value in entry.items() if value and value != "UNKNOWN"},
        "requires": requires, "imports": sorted(name.decode() for name in imports),
    }


def fits(distribution: Distribution, part: Part) -> str:
    """Returns what a node must have in common with this machine: see taskpacks.Part.Fits."""
    tags = distribution.tags()
    if tags and all(tag.endswith("-none-any") for tag in tags):  # it may have helpers for several platforms
        own = interpreter.describe()["abi"]
        return "python" if any(name.endswith(own) for name in part.paths) else ""
    if tags:
        return "platform" if all(re.match(r"py[\d.py]+-none-", tag) for tag in tags) else "python"
    return "python" if any(name.endswith(COMPILED) for name in part.paths) else ""


def split_requirement(text: str) -> tuple[str, list[str], str]:
    """Returns the name, the extras and the marker."""
    name, extras, marker = REQUIREMENT.findall(text)[0]
    return normalize(name), re.findall(r"[\w-]+", normalize(extras)), marker
