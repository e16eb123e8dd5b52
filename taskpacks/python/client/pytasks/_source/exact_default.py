"""Reads the setting exact under [tool.pytasks], which is the default of @task(exact=...).

It is in the pyproject.toml of a pack, or in the header of a script. A script does not take the pyproject.toml of its
project to the cluster, so it gets a small file instead. Each worker asks when it starts, so this parses only files that
mention the setting."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

PROJECT = "pyproject.toml"
EXCERPT = "pytasks-project.toml"  # what a script has instead


def is_exact(read: Callable[[str], bytes | None], script: str = "") -> bool:
    """Reports whether tasks are exact by default. read returns a file of the pack, or None. script is the path of its
    script, if it has one. Raises a ValueError if the setting is not valid."""
    for path in (script, EXCERPT) if script else (PROJECT,):
        setting = setting_in(read(path) or b"", path, is_script=path == script)
        if setting is not None:
            return setting
    return False


def is_exact_folder(folder: str, script: str = "") -> bool:
    """Is like is_exact, for a pack on the disk."""
    return is_exact(lambda path: read_file(os.path.join(folder, path)), script)


def files_for(folder: str) -> dict[str, bytes]:
    """Returns the files that give a script in this folder the setting of the nearest pyproject.toml."""
    path, content = nearest_project(folder)
    return {EXCERPT: b"[tool.pytasks]\nexact = true\n"} if setting_in(content, path) else {}


def nearest_project(folder: str) -> tuple[str, bytes]:
    """Returns the path and the content of the pyproject.toml in or above a folder. Both are empty if there is none."""
    while True:
        path = os.path.join(folder, PROJECT)
        content = read_file(path)
        if content is not None:
            return path, content
        folder, below = os.path.dirname(folder), folder
        if folder == below:
            return "", b""


def read_file(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None


def setting_in(content: bytes, path: str, is_script: bool = False) -> bool | None:
    """Returns the setting in a file, or None if it has none."""
    if b"exact" not in content or (b"# /// script" if is_script else b"pytasks") not in content:
        return None
    from .._base.toml import TOMLError, loads
    from .header import script_header

    text = content.decode("utf-8-sig", "replace")
    try:
        document = script_header(text, path) if is_script else loads(text)
    except TOMLError as err:
        raise ValueError("%s: line %d: this is not valid TOML: %s" % (path, err.line, err.cause)) from None
    setting = table(document, "tool", "pytasks").get("exact")
    if setting is None or isinstance(setting, bool):
        return setting
    raise ValueError("%s: exact = %r under [tool.pytasks]: use true or false" % (path, setting))


def table(document: Any, *keys: str) -> dict[str, Any]:
    for key in keys:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, dict) else {}
