"""Finds the application that a source file belongs to, by the rule of "pytasks pack install". The Go package
taskpacks/internal/project has the same rule, and its tests compare the two."""

from __future__ import annotations

import os
import re

from .discovery import HAS_DECORATOR, IMPORTS_PYTASKS, read
from .exact_default import PROJECT, read_file, table

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional

FOLDER = ".pytasks-application"  # in the archive; see taskpacks.ApplicationDir
TOOLS = ("tests.py", "setup.py", "manage.py", "__main__.py")
OTHER_CODE = ("tests", "test", "docs", "examples", "scripts", "build")
FOR_ALL_CODE = {"exact", "environment", "exclude-packages", "folder", "data"}  # these do not make an application
OTHER_KIND = rb'"kind"\s*:\s*"(command|wasm)"|"script"\s*:\s*".*\.py"'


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
    django: Optional[str] = None  # the folder of manage.py, which counts unless a pyproject.toml is above it
    while os.path.basename(folder) not in ("site-packages", "dist-packages"):
        if os.path.isfile(os.path.join(folder, PROJECT)):
            return project_in(folder) or (project_in(django) if django else None)
        if django is None and os.path.isfile(os.path.join(folder, "manage.py")):
            django = folder
        if folder == os.path.dirname(folder) or os.path.exists(os.path.join(folder, ".git")):
            break
        folder = os.path.dirname(folder)
    return project_in(django) if django else None


def project_in(folder: str) -> Optional[Project]:
    document = read_project(os.path.join(folder, PROJECT))
    options = table(document, "tool", "pytasks")
    if not is_application(folder, document):
        return None
    about = table(document, "project") or table(document, "tool", "poetry")
    name = options.get("name") or about.get("name")
    return Project(pack_name(str(name or without_branch(os.path.basename(folder)))), folder, options)


def is_application(folder: str, document: Dict[str, Any]) -> bool:
    options = table(document, "tool", "pytasks")
    if contains(folder, "package.json", OTHER_KIND):
        return False
    if options.keys() & {"application", "celery", "django", "modules"}:
        return options.get("application") is not False
    has_options = options.keys() - FOR_ALL_CODE
    is_project = has_options or "project" in document or "poetry" in table(document, "tool")
    return bool(is_project or has_manage(folder)) and not is_plain_pack(folder)


def read_project(path: str) -> Dict[str, Any]:
    from .._base.toml import TOMLError, loads

    content = read_file(path) or b""
    try:
        return loads(content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace"))
    except TOMLError as err:
        if b"tool.pytasks" not in content:
            return {}
        raise ValueError("%s: line %d: this is not valid TOML: %s" % (path, err.line, err.cause)) from None


def has_manage(folder: str) -> bool:
    inside = [name for name in os.listdir(folder) if name not in OTHER_CODE and not name.startswith(".")]
    return any(os.path.isfile(os.path.join(folder, name, "manage.py")) for name in ["", *inside])


def is_plain_pack(folder: str) -> bool:
    """Reports whether a folder has what marks the packs that are not applications."""
    for name in os.listdir(folder):
        if name in ("main.py", "__init__.py"):
            return True
        if name.endswith(".py") and not name.startswith((".", "test_")) and name != "conftest.py":
            is_tool = name in TOOLS or name.endswith("_test.py")
            if contains(folder, name, IMPORTS_PYTASKS) and (not is_tool or contains(folder, name, HAS_DECORATOR)):
                return True
    return False


def contains(folder: str, name: str, pattern: bytes) -> bool:
    try:
        return bool(re.search(pattern, read(folder, name)))
    except OSError:
        return False


def without_branch(name: str) -> str:
    return re.sub(r"(-main)?(-master)?\Z", "", name)


def pack_name(name: str) -> str:
    name = "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in name)
    return "_" + name if name[:1].isdigit() else name
