"""Prints what differs between this environment and that of a task. The argument is a file with the output of `env -0`
before the activation."""

import hashlib
import os
import pkgutil
import re
import shutil
import subprocess
import sys
from importlib import metadata, util

import pytasks

# The shell and the tool that has activated the environment keep their own state in these.
OF_THE_SHELL = ("_", "PATH", "PS1", "PWD", "OLDPWD", "SHLVL", "LC_", "UV", "MAMBA_", "POETRY_", "CONDA_SHLVL",
                "CONDA_PROMPT_MODIFIER", "VIRTUAL_ENV_PROMPT")


def modules(path, above=""):
    for finder, name, is_package in pkgutil.iter_modules(path):
        if above or "pytasks" not in name and name not in ("compare", "sitecustomize"):
            yield above + name
            if is_package and above + name != "test":  # Python's own tests stay behind
                yield from modules(finder.find_spec(name).submodule_search_locations, above + name + ".")


def describe(variables, laptop):
    sites = [path for path in sys.path if path.endswith("site-packages")]  # a node joins several into one
    prefixes = [os.environ.get("CONDA_PREFIX") or sys.prefix, *(path.rpartition("/lib/")[0] for path in sites)]

    def plain(text):
        return re.sub("|".join(map(re.escape, prefixes)), "PREFIX", text)

    found = [one for one in metadata.distributions() if "pytasks" not in one.name]
    own = [folder for folder in os.get_exec_path() if plain(folder).startswith("PREFIX/") and os.path.isdir(folder)]
    programs = [shutil.which(name) for folder in own for name in os.listdir(folder) if shutil.which(name, path=folder)]
    sees_laptop = subprocess.run(["sh"], input="ls " + laptop, text=True, capture_output=True).returncode == 0
    return sees_laptop, {
        "modules": set(modules([path for path in sys.path if path != os.path.dirname(__file__)])),
        "distributions": {(one.name, hashlib.md5(str(one.metadata.items()).encode()).hexdigest()) for one in found},
        "entry points": {(point.group, point.name, point.value) for one in found for point in one.entry_points},
        "programs": set(map(plain, programs)),
        "variables": {(name, plain(os.environ.get(name, "unset"))) for name in variables},
    }


if __name__ == "__main__":
    with open(sys.argv[1]) as file:
        before = file.read().split("\0")
    names = [key for key, value in os.environ.items() if f"{key}={value}" not in before]
    names = [name for name in names if not name.startswith(OF_THE_SHELL)]
    with pytasks.Executor(environment="local") as pool:
        sees_laptop, there = pool.submit(describe, names, sys.prefix).result()
    assert not sees_laptop
    for kind, here in describe(names, sys.prefix)[1].items():
        assert here, kind
        if kind == "modules":  # the finder of an editable package cannot list them
            here.update(filter(util.find_spec, there[kind] - here))
        print("compared", len(here), kind, file=sys.stderr)
        for where, only in ("here", here - there[kind]), ("in the task", there[kind] - here):
            if only:
                print(len(only), kind, "only", where, sorted(only)[:20])
