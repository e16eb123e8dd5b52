"""The folders of this Python. A virtual environment or a named one of conda was made for some work, so it goes whole.
A system's Python and conda's base have whatever anybody has ever needed."""

from __future__ import annotations

import functools
import os
import re
import sys
from typing import Iterator

from .._source.own_modules import PACKAGE_FOLDERS, is_too_wide

SITE, PREFIX = "site/", "prefix/"  # begin the paths in a part: below site-packages, and below sys.prefix
OWN, BASE = os.path.realpath(sys.prefix), os.path.realpath(sys.base_prefix)
SYSTEM = ("", "/", "/usr", "/usr/local")  # a node has these, too
USUAL = ("bin", "etc", "include", "lib", "libexec", "share")
# Nodes write these themselves, or they may have passwords: the files at the top, such as pip.conf, the addresses of
# conda's packages, and the scripts of activation. src has the repositories of editable packages.
STAYS = re.compile(
    r"[^/]*$|(conda-meta|etc/conda|src|Scripts)/|bin/((pre|post)?(de)?(?i:activate)|python[\d.t]*$)"
    r"|.*/(token|stored_tokens)$"  # HF_HOME may be in an environment
)


def has(prefix: str, *names: str) -> bool:
    return any(os.path.exists(os.path.join(prefix, name)) for name in names)


@functools.lru_cache(maxsize=None)
def is_whole(prefix: str) -> bool:
    is_base = has(prefix, "condabin", "envs", "pkgs") and os.path.basename(os.path.dirname(prefix)) != "envs"
    return bool(prefix) and (has(prefix, "pyvenv.cfg") or has(prefix, "conda-meta") and not is_base)


def active_conda() -> str:
    """Returns the prefix of conda if this Python is in there, or in a virtual environment on top of it while it is
    active. Otherwise it returns ""."""
    is_active = OWN == BASE or is_whole(BASE) and os.environ.get("CONDA_PREFIX") in spellings(BASE)
    return BASE if is_active and has(BASE, "conda-meta") else ""


def goes_whole(folder: str) -> bool:
    """Reports whether all packages in a folder of sys.path go. A virtual environment may also see the system's."""
    return is_whole(prefix_of(folder)) or is_whole(OWN) and (OWN == BASE or not folder.endswith(PACKAGE_FOLDERS))


def prefix_of(folder: str) -> str:
    """Returns the prefix around a folder of packages, or ""."""
    match = re.fullmatch(r"(.*)[\\/][Ll]ib\w*([\\/]p[^\\/]*)*[\\/]\w+-packages", folder)
    return match[1] if match else ""


@functools.lru_cache(maxsize=None)
def spellings(prefix: str) -> tuple[str, ...]:
    """Returns the paths by which files may name a prefix that moves. An installer may have reached it by a link."""
    if prefix in SYSTEM or os.sep != "/":
        return ()
    import sysconfig

    known = [prefix, sys.prefix, sys.base_prefix, os.environ.get("CONDA_PREFIX")]
    known += [sysconfig.get_config_var("host_prefix"), os.path.dirname(sysconfig.get_config_var("BINDIR") or "")]
    return tuple(sorted({os.path.abspath(path) for path in known if path and os.path.realpath(path) == prefix}))


def is_inside(path: str, folder: str) -> bool:
    return bool(folder) and (path + os.sep).startswith(folder + os.sep)


def name_in(prefix: str, path: str) -> str:
    return path[len(prefix) + 1:].replace(os.sep, "/")


def files_of(prefix: str) -> Iterator[str]:
    """Yields all files of an environment. After `python -m venv .`, the user's work is in there, too."""
    is_work = is_too_wide(prefix) or has(prefix, ".git") or any(
        is_inside(os.path.realpath(path), prefix) and not is_inside(os.path.realpath(path), os.path.join(prefix, "bin"))
        for path in (".", sys.path[0])
    )
    others = [name for name in os.listdir(prefix) if is_work and name.lower() not in USUAL]
    return walk(prefix, (*others, "src") if has(prefix, "pyvenv.cfg") else ())


def walk(root: str, skip: tuple[str, ...] = ()) -> Iterator[str]:
    """Yields the files and links in a folder, or the file itself. It leaves out the entries at the top in skip."""
    if os.path.isfile(root):
        yield root
    folders = [root] if os.path.isdir(root) else []
    for folder in folders:
        try:
            entries = list(os.scandir(folder))
        except (PermissionError, FileNotFoundError):
            continue  # the program cannot use it either
        for entry in entries:
            if entry.name == "__pycache__" or folder is root and entry.name in skip:
                continue
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.path)
            else:
                yield entry.path
