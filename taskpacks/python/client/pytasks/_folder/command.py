"""Sends the folder of `pytasks exec`, and brings back what its commands write: see node/cli/internal/localfolder."""

from __future__ import annotations

import base64
import functools
import glob
import os
import shlex
import signal
from typing import Any, Dict, List, Optional, Tuple

from .._base.conventions import is_inside, native, portable, relative
from .._base.notices import tell
from .._environment.progress import megabytes
from .._transport.command_line import Proxy, serve
from . import data
from .folder import LARGE, Folder, folder_at
from .index import Index
from .journal import Journal, file_of
from .merging.merge import Target
from .merging.overwrite import Overwrite
from .merging.programs import UNFINISHED, ProgramMerge, is_copy, is_empty
from .merging.undo import Undo, last_log
from .option import check, check_data
from .reader import Reader
from .rules import ENVIRONMENT
from .scan import Scanner, lstat
from .staging import REPLACE, Change

data_paths: List[str] = []  # the option data, from the first request on


def main(path: str, base: str, where: str) -> None:
    """Takes the arguments of option.check."""
    operations = {"root": root, "snapshot": snapshot, "receive": receive, "explain": explain}
    operations.update(receive_program=receive_program, undo=undo, replace=replace)
    serve(operations, lambda: folder_at(check(path, base, where) or "") if path else None)


def root(folder: Optional[Folder], nodes: Proxy, paths: Any, where: str) -> Dict[str, Any]:
    """Takes the option data, and the file that it is from."""
    data_paths[:] = check_data(paths, os.path.dirname(where), where) or ()
    places = list(map(portable, data.sources_of(data_paths, folder.root))) if folder else []
    return {"root": base64.b64encode(os.fsencode(folder.root if folder else "")).decode(), "data": places}


def snapshot(
    folder: Folder, nodes: Proxy, outputs: Any, run: str, command: str, start: int, has_environment: bool = False
) -> Dict[str, str]:
    """outputs has the path, or the device and the inode, of each file to which the command line prints."""
    for output in outputs or ():
        info = lstat(output) if isinstance(output, str) else None
        folder.scanner.streams.add((info.st_dev, info.st_ino or -1) if info else (output[0], output[1]))
    if has_environment:  # "not sending .venv" would mislead
        folder.quiet.add(ENVIRONMENT)
    for name in glob.glob(glob.escape(os.path.join(folder.root, UNFINISHED)) + "*")[:1]:
        tell("%s has files that a program did not finish. If this command resumes its work, it will miss them: move"
             " them to their places, or delete that folder and start the work anew" % name)
    # The commands of one start do not depend on each other's files. Those of another command line are input, even if
    # it has used the same name.
    name = "%s (%s)" % (run, command)
    if run:
        folder.begin_run(name, start)
        folder.receiver.journals[run] = folder.receiver.journals[name]
    version = folder.snapshot(nodes, True, data.snapshot(data_paths, folder.root, nodes, {}))
    id, keys = version.resolve(nodes), [one.key(folder.root) for one in version.data]
    return {"version": id, "key": " ".join([folder.key_for(nodes, name), *keys]) if run else ""}


def receive(folder: Folder, nodes: Proxy, task: Dict[str, Any], fetched: Dict[str, str]) -> Dict[str, str]:
    nodes.fetched = fetched or {}
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C must not leave half of the files
    folder.receiver.receive(nodes, task)
    signal.signal(signal.SIGINT, handler)
    return {}


def receive_program(
    folder: Optional[Folder], nodes: Proxy, task: Dict[str, Any], when: str, is_fetched: bool
) -> Dict[str, bool]:
    """Says whether the files are in a folder of their own. For when, see localfolder.Occasion."""
    written = nodes.request("GET", "/task/%s/files/pytasks-files.json" % task["id"])
    written["root"], is_named, is_foreign = native(written["root"]), folder is not None and when == "attach", False
    if folder is None:
        root, is_foreign = folder_for(written)
        folder = folder_at(root)
    # 0.5.0 has kept a journal of each program's arrival.
    name = "%s (%s)" % (task["run"], task["id"])
    old = Journal(folder.index, name, 2) if os.path.exists(file_of(folder.index, name)) else None
    merge = ProgramMerge(folder.receiver.target, task, is_named, is_foreign, is_fetched or old is not None)
    folder.receiver.target.recover()
    if old and old.is_confirmed and not is_empty(folder.root):
        return {}
    if when == "before next":
        merge.is_latest = False
        if is_fetched or merge.place():
            return {"is_aside": merge.place() not in (None, ".")}
        if written["root"] != folder.root:
            raise ValueError("the last program of this run has written files in %s; get them first with `pytasks runs"
                             " attach %s`, or use another name" % (written["root"], shlex.quote(task["run"])))
    if not merge.is_done():
        if written["bytes"] >= LARGE:
            tell("bringing %s into %s" % (megabytes(written["bytes"]), folder.root))
        with folder.receiver.staging_of(nodes, task) as staging, folder.receiver.naming(task):
            staging.read_head()
            merge.grown = staging.head["program"]["grown"]
            merge.bring(list(staging.read_changes()))
    return {"is_aside": merge.place() != "."}


def folder_for(written: Dict[str, Any]) -> Tuple[str, bool]:
    """Returns where the files of a program belong on this machine, and whether that is some other project."""
    here, root, directory = os.getcwd(), written["root"], native(written["dir"])
    is_home = is_inside(os.path.realpath(os.path.expanduser("~")), here) or here == os.path.dirname(here)
    was_sent_from_here = os.path.isdir(root) and os.path.exists(Index(root).file)
    if is_inside(here, root) or was_sent_from_here and (is_home or here == directory):
        return check(root) or "", False
    if is_home:
        raise ValueError("the program's files need a folder of their own: go into one, or name it with --folder")
    inside = os.sep + relative(directory, root).replace("/", os.sep)
    for top in here[:-len(inside)] if here.endswith(inside) else here, here:
        if is_copy(top, written.get("sample", [])):
            return check(top) or "", False
    return check(here) or "", not is_empty(here)


def undo(_: None, nodes: Proxy, run: str) -> Dict[str, str]:
    log, root = last_log(run)
    receiver = folder_at(root).receiver
    with receiver.staging_of(nodes, {}) as staging:
        Undo(receiver.target, run, log, staging).bring([])
    return {}


@functools.lru_cache(maxsize=None)
def target_at(root: str) -> Target:
    return Target(Scanner(root, Index(root)))


def replace(_: None, nodes: Proxy, run: str, paths: List[str]) -> Dict[str, str]:
    """paths has a folder, a file or link in it, and the new one beside that, in Base64."""
    root, old, new = (os.fsdecode(base64.b64decode(path)) for path in paths)
    target, parent = target_at(os.path.realpath(root)), os.path.realpath(os.path.dirname(os.path.join(root, old)))
    old, new = (relative(os.path.join(parent, os.path.basename(path)), target.history.root) for path in (old, new))
    merge, staged = Overwrite(target, run), target.scanner.index.full(new)
    entry = Reader(merge.index).read(new, os.lstat(staged))[0]._replace(path=old)
    merge.bring([Change(REPLACE, b"", entry, staged)])
    return {"why": merge.why}


def explain(folder: Folder, nodes: Proxy, path: str) -> Dict[str, str]:
    return {"why": folder.why_missing(os.path.realpath(native(path)))}
