"""Sends the folder of `pytasks exec`, and brings back what its commands write: see node/cli/internal/localfolder."""

from __future__ import annotations

import base64
import os
import shlex
import signal
from typing import Any, Dict, Optional

from .._base.conventions import is_inside, native, relative
from .._base.notices import tell
from .._transport.command_line import Proxy, serve
from .folder import Folder, folder_at
from .index import Index
from .option import check
from .rules import ENVIRONMENT
from .scan import lstat


def main(path: str, base: str, where: str) -> None:
    """Takes the arguments of option.check."""
    operations = {"root": root, "snapshot": snapshot, "receive": receive, "explain": explain}
    operations["receive_program"] = receive_program
    serve(operations, lambda: folder_at(check(path, base, where) or "") if path else None)


def root(folder: Optional[Folder], nodes: Proxy) -> Dict[str, str]:
    return {"root": base64.b64encode(os.fsencode(folder.root if folder else "")).decode()}


def snapshot(
    folder: Folder, nodes: Proxy, outputs: Any, run: str, command: str, start: int, has_environment: bool = False
) -> Dict[str, str]:
    """outputs has the path, or the device and the inode, of each file to which the command line prints."""
    for output in outputs or ():
        info = lstat(output) if isinstance(output, str) else None
        folder.scanner.streams.add((info.st_dev, info.st_ino or -1) if info else (output[0], output[1]))
    if has_environment:  # "not sending .venv" would mislead
        folder.quiet.add(ENVIRONMENT)
    # The commands of one start do not depend on each other's files. Those of another command line are input, even if
    # it has used the same name.
    name = "%s (%s)" % (run, command)
    if run:
        folder.begin_run(name, start)
        folder.receiver.journals[run] = folder.receiver.journals[name]
    version = folder.snapshot(nodes, durable=True).resolve(nodes)
    return {"version": version, "key": folder.key_for(nodes, name) if run else ""}


def receive(folder: Folder, nodes: Proxy, task: Dict[str, Any], fetched: Dict[str, str]) -> Dict[str, str]:
    nodes.fetched = fetched or {}
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C must not leave half of the files
    folder.receiver.receive(nodes, task)
    signal.signal(signal.SIGINT, handler)
    return {}


def receive_program(folder: Optional[Folder], nodes: Proxy, task: Dict[str, Any], when: str) -> Dict[str, str]:
    written = nodes.request("GET", "/task/%s/files/pytasks-files.json" % task["id"])
    written["root"] = native(written["root"])
    folder = folder or folder_at(folder_for(written["root"], native(written["dir"])))
    name = "%s (%s)" % (task["run"], task["id"])  # the second time makes no further copies of files with two versions
    folder.begin_run(name, 2)
    journal = folder.receiver.journals[task["run"]] = folder.receiver.journals[name]
    files = "%s file%s" % (format(written["count"], ","), "s" * (written["count"] != 1))
    if when == "before next":
        if journal.is_confirmed:
            return {}
        if written["root"] != folder.root:
            raise ValueError("the last program of this run has written %s in %s; get them first with `pytasks runs"
                             " attach %s`, or use another name" % (files, written["root"], shlex.quote(task["run"])))
        files += " of the last program"
    tell("bringing %s into %s" % (files, folder.root))
    return receive(folder, nodes, {**task, "is_repeated": when == "again" or bool(journal.paths)}, {})


def folder_for(root: str, directory: str) -> str:
    """Returns where the files of a program belong on this machine. It was submitted in a directory, with a root."""
    here, inside = os.getcwd(), os.sep + relative(directory, root).replace("/", os.sep)
    is_home = is_inside(os.path.realpath(os.path.expanduser("~")), here) or here == os.path.dirname(here)
    was_sent_from_here = os.path.isdir(root) and os.path.exists(Index(root).file)
    if was_sent_from_here and (is_home or here == directory or is_inside(here, root)):
        return check(root) or ""
    if is_home:
        raise ValueError("the program's files need a folder of their own: go into one, or name it with --folder")
    return check(here[:-len(inside)] if here.endswith(inside) else here) or ""


def explain(folder: Folder, nodes: Proxy, path: str) -> Dict[str, str]:
    return {"why": folder.why_missing(os.path.realpath(native(path)))}
