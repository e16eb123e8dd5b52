"""Reads the option environment, which says whose packages the tasks of a program import."""

from __future__ import annotations

from typing import Any

from .._base.notices import tell
from .._base.text import decode_source
from .._source.exact_default import nearest_project, table
from .._source.header import script_header

LOCAL, NODES = "local", "nodes"


def check(value: object, where: str = "") -> str:
    """Returns a value of the option, or "" for None."""
    if value is None or value in (LOCAL, NODES):
        return str(value or "")
    raise ValueError('%senvironment=%.80r: use "local" for the packages of this machine, or "nodes" for those that the'
                     " nodes have" % (where and where + ": ", value))


def of_script(source: bytes, path: str, folder: str, asked: str) -> str:
    """Returns the option for a script in a folder, or "" if nothing sets it. asked is the program's own argument."""
    header = script_header(decode_source(source, path), path) if b"# /// script" in source else {}
    chosen = in_table(header, path) or (NODES if "dependencies" in header else "")
    if chosen == NODES and asked == LOCAL:
        tell('environment="local" has no effect, because the header of %s says which packages it gets' % path)
    return chosen or asked or of_project(folder)


def of_project(folder: str) -> str:
    """Returns the option in the nearest pyproject.toml, or ""."""
    path, content = nearest_project(folder)
    if b"environment" not in content.replace(b"\0", b""):  # it may be UTF-16
        return ""
    from .._source.application import read_project

    return in_table(read_project(path), path)


def in_table(document: Any, path: str) -> str:
    return check(table(document, "tool", "pytasks").get("environment"), path)
