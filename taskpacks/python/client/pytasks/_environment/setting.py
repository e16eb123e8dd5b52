"""Reads the option environment, which says whose packages the tasks of a program import."""

from __future__ import annotations

import re
from typing import Any

from .._base.notices import tell
from .._base.text import decode_source
from .._source.exact_default import nearest_project, table
from .._source.header import script_header

LOCAL, NODES = "local", "nodes"
EXCLUDE = "exclude-packages"


def check(value: object, where: str = "") -> str:
    """Returns a value of the option, or "" for None."""
    if value is None or value in (LOCAL, NODES):
        return str(value or "")
    raise ValueError('%senvironment=%.80r: use "local" for the packages of this machine, or "nodes" for those that the'
                     " nodes have" % (where and where + ": ", value))


def header_of(source: bytes, path: str) -> dict[str, Any]:
    return script_header(decode_source(source, path), path) if b"# /// script" in source else {}


def of_script(source: bytes, path: str, folder: str, asked: str) -> str:
    """Returns the option for a script in a folder, or "" if nothing sets it. asked is the program's own argument."""
    header = header_of(source, path)
    chosen = in_table(header, path)
    if not chosen and "dependencies" in header:
        chosen = LOCAL if asked == LOCAL and is_installed(header["dependencies"]) else NODES
    if chosen == NODES and asked == LOCAL:
        tell('environment="local" has no effect, because the header of %s says which packages it gets; to send yours,'
             ' write environment = "local" under [tool.pytasks] there' % path)
    return chosen or asked or of_project(folder)


def is_installed(dependencies: Any) -> bool:
    """Reports whether this Python has the packages that a header lists, with their pins, as it does with `uv run`."""
    from .installed import CLIENT, Installed, normalize

    found = Installed().by_name
    for text in map(str, dependencies if isinstance(dependencies, list) else [""]):
        name, pin = re.findall(r"([\w.-]*)(?:\[.*\])?\s*(?:==\s*([\d.]*))?", text.strip())[0]
        package = found.get(normalize(name))
        if normalize(name) not in CLIENT and ";" not in text and not (package and fits(package.version, pin)):
            return False
    return bool(dependencies)


def fits(version: str, pin: str) -> bool:
    """pin has the digits and dots after ==, if there are any. 1.2 allows 1.2.0 and 1.2+cpu, and 1.2. allows 1.2.7."""
    exact = re.escape(re.sub(r"(\.0)+$", "", pin)) + r"(\.0)*(?![\d.])"
    return version.startswith(pin) if pin[-1:] in ("", ".") else bool(re.match(exact, version))


def needs_python(source: bytes, path: str) -> bool:
    """Reports whether a script asks for versions of Python that a node may lack."""
    return not re.fullmatch(r"(>= *3(\.[0-8](\.0)?)?)?", str(header_of(source, path).get("requires-python", "")))


def of_project(folder: str) -> str:
    """Returns the option in the nearest pyproject.toml, or ""."""
    return in_table(*project_with("environment", folder))


def project_with(key: str, folder: str) -> tuple[Any, str]:
    """Returns the content and the path of the nearest pyproject.toml. The content is empty if it lacks a key."""
    path, content = nearest_project(folder)
    if key.encode() not in content.replace(b"\0", b""):  # it may be UTF-16
        return {}, path
    from .._source.application import read_project

    return read_project(path), path


def excluded(folder: str, source: bytes = b"", path: str = "") -> list[str]:
    """Returns the patterns for the packages that a script excludes, or else its project."""
    names = table(header_of(source, path), "tool", "pytasks").get(EXCLUDE)
    if names is None:
        document, path = project_with(EXCLUDE, folder)
        names = table(document, "tool", "pytasks").get(EXCLUDE, [])
    if not isinstance(names, list) or not all(isinstance(n, str) and re.fullmatch(r"[\w.*?+/-]+", n) for n in names):
        raise ValueError('%s: %s: use a list of names, such as ["ruff", "jupyter*"]' % (path, EXCLUDE))
    return names


def in_table(document: Any, path: str) -> str:
    return check(table(document, "tool", "pytasks").get("environment"), path)
