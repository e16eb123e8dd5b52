"""Tells the cluster from which git commit a run starts."""

from __future__ import annotations

import contextlib
import json
import re
from typing import Any

from .._base import runtime, submitted
from .._values.failures import ClusterError

WAIT = 5  # for git, in seconds


def report_start(nodes: Any, path: str) -> Any:
    """Starts the run at a path of the API, and returns the answer."""
    commit = "" if runtime.current().id or submitted.RUN else commit_here()
    try:
        return nodes.read("PUT", path, json.dumps({"start": True, **({"commit": commit} if commit else {})}).encode())
    except ClusterError as err:
        if err.status != 400 or not commit:
            raise
    return nodes.read("PUT", path, b'{"start":true}')  # nodes of 0.5.0 refuse the field


def commit_here() -> str:
    """Returns that of the working directory, with -dirty if the tree has changes. It is "" if git knows none."""
    import subprocess

    with contextlib.suppress(OSError, subprocess.SubprocessError):
        command = ["git", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "-unormal"]
        out = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=WAIT, check=True).stdout
        if found := re.match(rb"# branch.oid (\w+)", out):
            return found[1].decode() + ("-dirty" if re.search(rb"\n[^#]", out) else "")
    return ""
