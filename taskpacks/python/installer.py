"""The steps of building a virtual environment. build.go runs each one in the sandbox:

    python -I installer.py copy FROM TO
    python -I installer.py venv FOLDER with-pip|without-pip
    FOLDER/bin/python -I installer.py pip BASE_PYTHON CONSTRAINTS ARGUMENT...
    FOLDER/bin/python -I installer.py client PACKAGE VERSION
"""

from __future__ import annotations

import importlib
import importlib.machinery
import importlib.util
import os
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
from typing import Any

CLIENT_NAMES = ("pytasks", "pytasks-cluster")  # as clientNames in requirements.go
CLIENT_FILE = "client.txt"  # as clientFile in requirements.go


def name_in(requirement: str | None) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement or "")[0]).lower()


def is_client(requirement: str | None) -> bool:
    return name_in(requirement) in CLIENT_NAMES


def record(source: str, requirement: str) -> None:
    """Tells the node about a requirement on the client that is not in a file of the pack."""
    with open(os.path.join(sys.prefix, CLIENT_FILE), "a", encoding="utf-8") as file:
        file.write("%s\t%s\n" % (source, requirement))


def copy(source: str, target: str) -> None:
    shutil.copytree(source, target, symlinks=True)


def create(folder: str, pip: str) -> None:
    import venv

    # The new interpreter looks for its library next to this path, which must not be a link in another folder.
    setattr(sys, "_base_executable", os.path.realpath(getattr(sys, "_base_executable", sys.executable)))
    # venv refuses a colon in the path, because the PATH could not contain it. The node uses a link for that.
    separator, os.pathsep = os.pathsep, "\0"
    venv.create(folder, symlinks=True)
    os.pathsep = separator
    if pip == "with-pip":
        status = subprocess.call([os.path.join(folder, "bin", "python"), "-I", "-m", "ensurepip", "--default-pip"])
        if status != 0 and importlib.util.find_spec("pip") is None:
            sys.exit("error: %s has no pip, and cannot install it with ensurepip" % sys.executable)


def borrow_pip(python: str) -> None:
    """Imports the pip of another interpreter, without making that one's other packages look installed."""
    code = "import os, pip, sys; sys.stdout.buffer.write(os.fsencode(os.path.dirname(pip.__path__[0])))"
    folder = os.fsdecode(subprocess.check_output([python, "-I", "-c", code]))
    spec = importlib.machinery.PathFinder.find_spec("pip", [folder])
    assert spec is not None and spec.loader is not None
    sys.modules["pip"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules["pip"])


def ignore_client() -> None:
    """Does for pip what --override does for uv: requirements on the client count as meant for another platform."""
    try:
        cls = importlib.import_module("pip._internal.req.req_install").InstallRequirement
        original = cls.match_markers
    except (ImportError, AttributeError):
        return  # the constraints still keep pip from asking an index

    def match_markers(self: Any, *args: Any, **kwargs: Any) -> bool:
        if name_in(self.name) in os.environ.get("PYTASKS_LIBRARIES", "").split():  # an earlier pass has installed it
            return False
        applies = bool(original(self, *args, **kwargs))
        if not applies or not is_client(self.name):
            return applies
        if str(self.comes_from).startswith(("-r http", "-c http")):
            record("a remote requirements file", str(self.req))
        return False

    cls.match_markers = match_markers


def run_pip(base: str, constraints: str, *args: str) -> None:
    if importlib.util.find_spec("pip") is None:
        borrow_pip(base)
    version = tuple(int(n) for n in re.findall(r"\d+", importlib.import_module("pip").__version__)[:2])
    if not (20, 3) <= version < (21, 1):  # these refuse URLs in constraints
        os.environ["PIP_CONSTRAINT"] = constraints  # unlike -c, this reaches the pip that installs build requirements
    ignore_client()
    sys.argv = ["pip", *args]
    runpy.run_module("pip", run_name="__main__", alter_sys=True)


def add_client(package: str, version: str) -> None:
    """Copies the client into this environment, for importlib.metadata and for the programs that tasks start."""
    from importlib.metadata import distributions

    installed = False
    for found in distributions():
        name = found.metadata["Name"]
        if is_client(name):  # from a folder or a URL that does not say which package it is
            installed = True
        for requirement in filter(is_client, found.requires or ()):
            record("the package %s" % name, requirement)
    site = sysconfig.get_path("purelib")
    if installed or os.path.lexists(os.path.join(site, "pytasks")):
        return
    shutil.copytree(package, os.path.join(site, "pytasks"), ignore=shutil.ignore_patterns("__pycache__"))
    for name in CLIENT_NAMES:
        info = os.path.join(site, "%s-%s.dist-info" % (name.replace("-", "_"), version))
        os.mkdir(info)
        with open(os.path.join(info, "METADATA"), "w", encoding="utf-8") as file:
            file.write("Metadata-Version: 2.1\nName: %s\nVersion: %s\n" % (name, version))


if __name__ == "__main__":
    steps: dict[str, Any] = {"copy": copy, "venv": create, "pip": run_pip, "client": add_client}
    steps[sys.argv[1]](*sys.argv[2:])
