"""Finds the application that a source file belongs to, by the rule of "pytasks pack install". The Go package
taskpacks/internal/project has the same rule, and its tests compare the two."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional

FOLDER = ".pytasks-application"  # in the archive; see taskpacks.ApplicationDir
PROJECT = "pyproject.toml"
NOT_TASKS = ("conftest.py", "manage.py", "setup.py")


class Project:
    """An application. name is that of its pack, root its folder, and options its table [tool.pytasks]."""

    def __init__(self, name: str, root: str, options: Dict[str, Any]) -> None:
        self.name, self.root, self.options = name, root, options


running: Optional[Project] = None  # in a worker of an application


def type_name(pack: str, dotted: str) -> str:
    """Returns the task type for the name that a task has in its project, such as "shop.tasks.add"."""
    return dotted if dotted.startswith(pack + ".") else pack + "." + dotted


def find(file: str) -> Optional[Project]:
    """Returns the application that a file belongs to, or None. Raises a ValueError if its pyproject.toml is not
    valid."""
    folder = os.path.dirname(os.path.abspath(file))
    if running is not None:
        return running if (folder + os.sep).startswith(running.root + os.sep) else None
    django = None  # the folder of manage.py, which counts unless a pyproject.toml is above it
    while os.path.basename(folder) not in ("site-packages", "dist-packages"):
        if os.path.isfile(os.path.join(folder, PROJECT)):
            return project_in(folder, django is not None) or (project_in(django, True) if django else None)
        if django is None and os.path.isfile(os.path.join(folder, "manage.py")):
            django = folder
        if folder == os.path.dirname(folder) or os.path.exists(os.path.join(folder, ".git")):
            break
        folder = os.path.dirname(folder)
    return project_in(django, True) if django else None


def project_in(folder: str, has_manage: bool) -> Optional[Project]:
    document = read_project(os.path.join(folder, PROJECT))
    options, poetry = table(document, "tool", "pytasks"), table(document, "tool", "poetry")
    declared = options.get("application", True if options.keys() - {"exact"} else None)
    if declared is None:
        is_project = "project" in document or poetry or has_manage or os.path.isfile(os.path.join(folder, "manage.py"))
        declared = is_project and not is_plain_pack(folder)
    if not declared:
        return None
    name = options.get("name") or table(document, "project").get("name") or poetry.get("name")
    return Project(pack_name(str(name or without_branch(os.path.basename(folder)))), folder, options)


def read_project(path: str) -> Dict[str, Any]:
    from ._toml import TOMLError, loads

    try:
        with open(path, "rb") as file:
            content = file.read()
    except OSError:
        return {}
    try:
        return loads(content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace"))
    except TOMLError as err:
        if b"tool.pytasks" not in content:
            return {}
        raise ValueError("%s: line %d: this is not valid TOML: %s" % (path, err.line, err.cause)) from None


def table(document: Any, *keys: str) -> Dict[str, Any]:
    for key in keys:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, dict) else {}


def is_plain_pack(folder: str) -> bool:
    """Reports whether a folder has what marks the packs that are not applications."""
    import re

    from ._discovery import IMPORTS_PYTASKS, read

    for name in os.listdir(folder):
        if name in ("main.py", "__init__.py"):
            return True
        if name.startswith(("test_", ".")) or name in NOT_TASKS or not os.path.isfile(os.path.join(folder, name)):
            continue
        if name.endswith(".py") and re.search(IMPORTS_PYTASKS, read(folder, name)):
            return True
        if name == "package.json" and re.search(rb'"kind"\s*:\s*"(python|command|wasm)"|"script"\s*:\s*"[^"]*\.py"',
                                                read(folder, name)):
            return True
    return False


def without_branch(name: str) -> str:
    for suffix in "-master", "-main":
        name = name[:-len(suffix)] if name.endswith(suffix) else name
    return name


def pack_name(name: str) -> str:
    name = "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in name)
    return "_" + name if name[:1].isdigit() else name
