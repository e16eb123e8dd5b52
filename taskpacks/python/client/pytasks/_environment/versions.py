"""Names the option environment when the packages of a program and those of its workers differ."""

from __future__ import annotations

import re
from typing import Any, Mapping

from .._base.notices import tell

SEND_YOURS = 'To give the workers the packages of your machine, use environment="local".'
NO_GPU = "the task asks for a GPU, but your PyTorch was built without CUDA and cannot use it; install a build with CUDA"


def modules_of(files: Mapping[str, bytes]) -> tuple[set[str], set[str]]:
    """Returns the modules at the top that the files of a program may be, and the modules that they import."""
    from .._source.imports import imported_modules

    code = [path for path in files if path.endswith(".py")]
    imports = {name for path in code for name in imported_modules(files[path], path, False)}
    return {path.partition("/")[0].partition(".")[0] for path in code}, imports


def compare_versions(files: Mapping[str, bytes], theirs: Mapping[str, str]) -> None:
    """Warns if a node has other versions of the packages that a script imports. theirs has them by name."""
    own, imports = modules_of(files)
    modules = {name.partition(".")[0] for name in imports} - own
    if not any(map(is_library, modules)):
        return
    from .installed import Installed

    installed = Installed()
    ours = {found.name: found.version for name in modules for found in installed.by_module.get(name, ())}
    differing = [
        "%s %s instead of your %s" % (name, theirs[name], ours[name])
        for name in sorted(ours) if ours[name] and theirs.get(name, ours[name]) != ours[name]
    ]
    if differing:
        tell("the cluster has %s, so results may differ. %s" % (", and ".join(differing), SEND_YOURS))


def is_library(module: str) -> bool:
    """Reports whether this program can import a module from a folder of installed packages."""
    from .._source.own_modules import PACKAGE_FOLDERS, locate

    file, folders = locate(module, None, ()) if module not in ("", "pytasks") else ("", [])
    return any(name in path for path in (file, *folders) for name in PACKAGE_FOLDERS)


def explain_import(error: BaseException, script: Any) -> None:
    """Adds advice to the exception of a call if its worker has lacked a module. Pack.importHint does that for tasks."""
    text = error.args[0] if type(error) in (ModuleNotFoundError, RuntimeError) and error.args else ""
    match = re.search(r"No module named '(\w+)[\w.]*'$", text) if type(text) is str else None
    if not match or script is None:
        return
    from .setting import header_of  # workers import this file, too

    module, environment = match[1], script.environment
    if environment and environment.has_packages:
        advice = (
            "Remove its package from exclude-packages under [tool.pytasks]." if module in environment.fields["excluded"]
            else "To send it, import it in your program." if module in environment.fields["left_out"]
            else "Install its package on your machine."
        )
    elif "dependencies" in header_of(script.source, script.path):
        advice = "Add its package to the dependencies in the header of %s." % script.path
    else:
        advice = SEND_YOURS if is_library(module) else 'Install it on your machine, and use environment="local".'
    vars(error).setdefault("__notes__", []).append(advice)  # Python prints them since 3.11
    if hasattr(error.__cause__, "tb"):
        setattr(error.__cause__, "tb", "%s\n%s" % (getattr(error.__cause__, "tb"), advice))
