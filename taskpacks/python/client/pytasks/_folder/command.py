"""Sends the folder of `pytasks exec`, and brings back what its commands write: see node/cli/internal/localfolder."""

from __future__ import annotations

import base64
import os
import signal
from typing import Any, Dict

from .._transport.command_line import Proxy, serve
from .folder import Folder, folder_at
from .option import check


def main(path: str, base: str, where: str) -> None:
    """Takes the arguments of option.check."""
    operations = {"root": root, "snapshot": snapshot, "receive": receive, "explain": explain}
    serve(operations, lambda: folder_at(check(path, base, where) or ""))


def root(folder: Folder, nodes: Proxy) -> Dict[str, str]:
    return {"root": base64.b64encode(os.fsencode(folder.root)).decode()}


def snapshot(folder: Folder, nodes: Proxy, outputs: Any, run: str, command: str, start: int) -> Dict[str, str]:
    """outputs has the device and the inode of each file to which the command line prints."""
    folder.scanner.streams.update((device, inode) for device, inode in outputs or ())
    # The commands of one start do not depend on each other's files. Those of another command line are input, even if
    # it has used the same name.
    name = "%s (%s)" % (run, command)
    if run:
        folder.begin_run(name, start)
        folder.receiver.journals[run] = folder.receiver.journals[name]
    version = folder.snapshot(nodes, durable=True).resolve(nodes)
    return {"version": version, "key": folder.key_for(nodes, name)[0] if run else ""}


def receive(folder: Folder, nodes: Proxy, task: Dict[str, Any], fetched: Dict[str, str]) -> Dict[str, str]:
    nodes.fetched = fetched or {}
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C must not leave half of the files
    folder.receiver.receive(nodes, task)
    signal.signal(signal.SIGINT, handler)
    return {}


def explain(folder: Folder, nodes: Proxy, path: str) -> Dict[str, str]:
    return {"why": folder.why_missing(os.path.realpath(path))}
