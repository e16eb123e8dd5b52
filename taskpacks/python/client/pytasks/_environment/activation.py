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
from .prefixes import BASE, OWN, active_conda, is_inside, is_whole, spellings

# These are about the shell, its history or the node.
NOT_SENT = re.compile(
    r"_.*|(OLD)?PWD|SHLVL|SHELL|PS1|HOME|TMPDIR|VIRTUAL_ENV|UV(_.*)?|PYTASKS_.*"
    r"|(CONDA|MAMBA)_(.*EXE|BACKUP_.*|PREFIX_\d+)|.*\W.*", re.ASCII | re.DOTALL,
)
SOURCE = 'for file; do . "$file"; done >&2; for name in $(compgen -e); do printf "%s=%s\\0" "$name" "${!name}"; done'
TIMEOUT = 60  # of conda's scripts, in seconds


def variables(with_scripts: bool = True) -> dict[str, str]:
    """Returns what activating sets, whether the user has done that or not, and each variable that leads into the
    environment. Those that look secret stay here. with_scripts says whether those of conda's scripts count."""
    conda = active_conda()
    if not spellings(OWN) and with_scripts or not conda and not is_whole(OWN):
        return {}
    found, paths = of_conda(with_scripts) if conda else {}, {*spellings(OWN), *spellings(conda)}
    if os.environ.get("CONDA_PREFIX") in paths:  # the user may have changed some since
        found = {name: os.environ[name] for name in found if name in os.environ}
    found = {name: text.replace(conda.replace(" ", "%20"), conda) for name, text in found.items()}  # in a URL
    for name, value in {**os.environ, **found}.items():
        own = [path for path in value.split(":") if any(is_inside(path, prefix) for prefix in paths)]
        if name == "PATH":
            own = [path for path in own if os.path.realpath(path) not in (OWN + "/bin", conda + "/bin")]
            found.pop(name, None)
        if own and name not in found:
            found[name] = ":".join(dict.fromkeys(own))
    return {name: text for name, text in found.items() if not NOT_SENT.fullmatch(name) and not looks_secret(name, text)}


def of_conda(with_scripts: bool) -> dict[str, str]:
    """Returns what `conda activate` sets in a new shell."""
    parent, name = os.path.split(BASE)
    name = "base" if not is_whole(BASE) else name if os.path.basename(parent) == "envs" else BASE
    found = {"CONDA_PREFIX": BASE, "CONDA_DEFAULT_ENV": name}
    folder = glob.escape(os.path.join(BASE, "etc", "conda"))
    for path in [*sorted(glob.glob(folder + "/env_vars.d/*")), os.path.join(BASE, "conda-meta", "state")]:
        try:
            listed = json.loads(read_text(path) or "{}")
            listed = listed.get("env_vars", {}) if path.endswith(os.path.join("conda-meta", "state")) else listed
            found.update({key: str(value) for key, value in listed.items() if value != "***unset***"})
        except (ValueError, AttributeError):
            raise ClusterError("Cannot activate your conda environment: %s has no valid variables." % path) from None
    scripts = sorted(glob.glob(folder + "/activate.d/*.sh")) if with_scripts else []
    state = found, list(map(read_text, scripts)), os.stat(os.path.join(BASE, "conda-meta")).st_mtime_ns
    return dict(cached(folder, state, lambda: run_scripts(scripts, found))) if scripts else found


def run_scripts(scripts: list[str], given: dict[str, str]) -> dict[str, str]:
    import subprocess

    env = {"PATH": BASE + "/bin:" + os.defpath, "HOME": os.path.expanduser("~"), **given}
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
