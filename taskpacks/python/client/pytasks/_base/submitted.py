"""What a program knows if `pytasks submit` runs it. taskpacks/command/submitted.go sets the variables."""

from __future__ import annotations

import os

RUN = os.environ.get("_PYTASKS_RUN", "")  # the name; "" in any other program
NOTES = os.environ.get("_PYTASKS_PROGRAM", "")  # a folder that the node saves together with the program's files
ENVIRONMENT = os.environ.get("_PYTASKS_ENVIRONMENT", "") if RUN else ""  # the file that lists its parts
TOKEN = os.environ.get("PYTASKS_TOKEN") if RUN else None
VARIABLES = sorted({  # those of --env, which its calls get, too
    name + "=" + os.environ[name] for name in os.environ.get("_PYTASKS_VARIABLES", "").split() if name in os.environ
})


def is_own(nodes: object) -> bool:
    """Reports whether a Nodes is the cluster that runs this program."""
    return bool(TOKEN) and getattr(nodes, "token", None) == TOKEN


def folder() -> str:
    """Returns where this process finds the folder that was submitted."""
    path = os.environ["_PYTASKS_FOLDER"]
    copy = os.environ["_PYTASKS_FOLDER_TOP"] + path
    return path if os.path.exists(path) and os.path.samefile(path, copy) else copy
