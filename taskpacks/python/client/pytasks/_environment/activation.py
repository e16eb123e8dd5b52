"""Finds the variables of the activated environment. A node replaces the prefix in them, and sets PATH."""

from __future__ import annotations

import glob
import json
import os
import re

from .._base.secret_names import looks_secret
from .._values.failures import ClusterError
from .installed import read_text
from .parts import cached
from .prefixes import OWN, has, is_inside, is_whole, spellings

# These are about the shell, its history or the node.
NOT_SENT = re.compile(
    r"_.*|(OLD)?PWD|SHLVL|SHELL|PS1|HOME|TMPDIR|VIRTUAL_ENV|UV(_.*)?|PYTASKS_.*"
    r"|(CONDA|MAMBA)_(.*EXE|BACKUP_.*|PREFIX_\d+)|.*\W.*", re.ASCII | re.DOTALL,
)
SOURCE = 'for file; do . "$file"; done >&2; for name in $(compgen -e); do printf "%s=%s\\0" "$name" "${!name}"; done'
TIMEOUT = 60  # of conda's scripts, in seconds


def variables() -> dict[str, str]:
    """Returns what activating sets, whether the user has done that or not, and each variable that leads into the
    environment. Those that look secret stay here."""
    is_conda = has(OWN, "conda-meta")
    if not spellings(OWN) or not is_conda and not is_whole(OWN):
        return {}
    found = of_conda() if is_conda else {}
    if os.environ.get("CONDA_PREFIX") in spellings(OWN):  # the user may have changed some since
        found = {name: os.environ[name] for name in found if name in os.environ}
    for name, value in {**os.environ, **found}.items():
        own = [path for path in value.split(":") if any(is_inside(path, prefix) for prefix in spellings(OWN))]
        if name == "PATH":
            own = [path for path in own if os.path.realpath(path) != os.path.join(OWN, "bin")]
            found.pop(name, None)
        if own and name not in found:
            found[name] = ":".join(dict.fromkeys(own))
    return {name: text for name, text in found.items() if not NOT_SENT.fullmatch(name) and not looks_secret(name, text)}


def of_conda() -> dict[str, str]:
    """Returns what `conda activate` sets in a new shell."""
    parent, name = os.path.split(OWN)
    name = "base" if not is_whole(OWN) else name if os.path.basename(parent) == "envs" else OWN
    found = {"CONDA_PREFIX": OWN, "CONDA_DEFAULT_ENV": name}
    folder = glob.escape(os.path.join(OWN, "etc", "conda"))
    for path in [*sorted(glob.glob(folder + "/env_vars.d/*")), os.path.join(OWN, "conda-meta", "state")]:
        try:
            listed = json.loads(read_text(path) or "{}")
            listed = listed.get("env_vars", {}) if path.endswith("conda-meta/state") else listed
            found.update({key: str(value) for key, value in listed.items() if value != "***unset***"})
        except (ValueError, AttributeError):
            raise ClusterError("Cannot activate your conda environment: %s has no valid variables." % path) from None
    scripts = sorted(glob.glob(folder + "/activate.d/*.sh"))
    state = found, list(map(read_text, scripts)), os.stat(os.path.join(OWN, "conda-meta")).st_mtime_ns
    return dict(cached(folder, state, lambda: run_scripts(scripts, found))) if scripts else found


def run_scripts(scripts: list[str], given: dict[str, str]) -> dict[str, str]:
    import subprocess

    env = {"PATH": OWN + "/bin:" + os.defpath, "HOME": os.path.expanduser("~"), **given}
    try:
        out = subprocess.run(
            ["bash", "--norc", "-c", SOURCE, "bash", *scripts], env=env, timeout=TIMEOUT, check=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        ).stdout
    except (OSError, subprocess.SubprocessError):
        raise ClusterError("Cannot activate your conda environment: check that bash runs the scripts in %s within %d"
                           " seconds." % (os.path.dirname(scripts[0]), TIMEOUT)) from None
    pairs = (text.partition("=") for text in os.fsdecode(out).split("\0") if text)
    return {**given, **{name: value for name, _, value in pairs if not looks_secret(name, value)}}
