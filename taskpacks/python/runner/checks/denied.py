"""Explains the paths of the node that the code may not use. It looks at the failed system call, because glob,
configparser and many others swallow the exception."""

from __future__ import annotations

import errno
import os
import shlex
import sys
from collections import deque
from functools import lru_cache
from posix import access, scandir, stat  # the originals, which nobody watches
from types import FrameType
from typing import Any, Deque, Dict, List, Optional, Tuple

from pytasks._base import runtime

from .lookups import MACHINE, MAX_PATH, PLAIN, REFUSED, UNRELATED, is_in, library_frames, module_of

# Libraries look for their optional files here, under names that begin with a dot, and in the folders around the code.
SETTINGS = ("/etc/", "/usr/", "/lib", "/var/cache/", "/var/lib/", "/var/log/", "/var/run/", "/var/tmp/")
OPEN = (
    "the node's sandbox hides it, or keeps it read-only. To open it to tasks, run `pytasks up --shared %s`, or start"
    " the nodes with --task-read or --task-write"
)
TEMPORARY = "the node's sandbox has no %s. Use the module tempfile, or start the nodes with --task-write for a folder"
OWNER = (
    "the node runs as root, and its tasks as other users, who lack the rights. Start it with --task-user NAME, for an"
    " account that has them, and with --task-read or --task-write for the folder"
)

recent: Deque[Tuple[str, str, str]] = deque(maxlen=100)  # the id of a task or "" for the import, a path, and the advice


def check(pack: Any, action: str, path: str, error: Optional[OSError], frame: FrameType) -> Dict[str, Any]:
    """Takes a failed call of a watched function. If the node is the cause, it returns the keys for a note; see
    pytasks._checks.missed. An installed pack has no notes, so it gets a line in the task's log."""
    copy = pack.folder_copy
    if copy is not None and copy.is_unreachable(os.path.abspath(path)):
        return report(pack, os.path.abspath(path), copy.UNREACHABLE, "owner")
    is_refused = error.errno in REFUSED if error else is_closed(path)  # os.access gives no reason
    node_folder, as_other_user = node_of(pack.folder)
    if not is_refused and not (as_other_user and path.startswith(os.sep)) or len(path) > MAX_PATH:
        return {}
    full = nearest = os.path.abspath(path)
    while not access(nearest, os.F_OK):
        nearest = os.path.dirname(nearest)
    if not is_refused and not is_cover(stat(nearest).st_dev):
        return {}
    if full.startswith(MACHINE) or is_in(full, node_folder) or copy is not None and copy.contains(full):
        return {}
    if not is_chosen(pack, full, frame) or not has_sandbox():
        return {}
    is_read_only = error is not None and error.errno == errno.EACCES and access(nearest, os.R_OK | os.W_OK)
    if is_refused and is_opened(nearest) and not is_read_only:
        if not as_other_user:
            return {}  # a program outside of the sandbox would be refused, too
        advice, reason = OWNER, "owner"
    else:
        is_known = is_refused and access(nearest, os.F_OK if nearest == full else os.X_OK)
        advice, reason = advice_for(full, action, node_folder), "sandbox" if is_known else "unknown"
    return report(pack, full, advice, reason)


def report(pack: Any, full: str, advice: str, reason: str) -> Dict[str, Any]:
    task = running_task()
    if not any((task, advice) == (known[0], known[2]) for known in list(recent)):
        recent.append((task, full, advice))
        if task and not pack.script:
            print("pytasks: the task was denied access to %s: %s." % (full, advice), file=sys.__stderr__)
    return {"denied": reason, "advice": advice}


def sentences() -> List[str]:
    """Describes the first paths that the running task, or else the import, was denied."""
    task = running_task()
    return ["Access to %s was denied: %s" % known[1:] for known in list(recent) if known[0] == task][:3]


def running_task() -> str:
    return str(getattr(runtime.runtime.current(), "id", ""))


@lru_cache(maxsize=None)
def node_of(pack_folder: str) -> Tuple[str, bool]:
    """Returns the node's data directory, and whether the node runs as another user than this process."""
    return os.path.commonpath([pack_folder, __file__]), stat(pack_folder).st_uid != os.getuid()


def advice_for(full: str, action: str, node_folder: str) -> str:
    folder = os.path.dirname(full)
    if folder in ("/tmp", "/var/tmp") and action == "write":
        return TEMPORARY % folder
    if is_in(node_folder, full.rstrip(os.sep)):  # a node refuses to open its own files
        return OPEN % shlex.quote(os.path.join(full, "SUBFOLDER"))
    is_too_wide = folder in (os.sep, "/tmp") or is_in(node_folder, folder)
    is_folder = action == "list" or access(full + os.sep, os.F_OK)
    return OPEN % shlex.quote(full if is_folder or is_too_wide else folder)


def is_chosen(pack: Any, full: str, frame: FrameType) -> bool:
    """Reports whether the program wants a path, as opposed to a library that tries the usual places for its files."""
    frames = [inner for inner in library_frames(pack, frame) if module_of(inner) not in PLAIN]
    if not frames or module_of(frames[0]) in UNRELATED:
        return not frames
    is_usual = "/." in full or (full + os.sep).startswith(SETTINGS) or is_in(pack.folder, full.rstrip(os.sep))
    # The application itself may be an installed package, whose import reads its settings.
    if not is_usual or not pack.is_loaded and full.startswith("/etc/"):
        return True
    given: List[object] = list(map(os.fsdecode, dict.values(getattr(os.environ, "_data"))))
    for value in list(frames[-1].f_locals.values()):  # among them, the arguments from the program
        given += value[:100] if type(value) in (list, tuple) else [value]
    paths = [str(value) for value in given if type(value) is str or type(value).__module__.startswith("pathlib")]
    return any(is_in(full, path) and path.count(os.sep) > 2 or path == full for path in paths)


def is_closed(path: str) -> bool:
    """Reports whether a path that the task cannot read exists, or may exist."""
    try:
        stat(path)
    except OSError as err:
        return err.errno in REFUSED
    return True


def is_opened(path: str) -> bool:
    """Reports whether the sandbox contains a path. Then the task can list it, or a folder around it."""
    try:
        scandir(path).close()
    except OSError:
        return path != os.sep and is_opened(os.path.dirname(path))
    return True


@lru_cache(maxsize=None)
def is_cover(device: int) -> bool:
    """Reports whether a file system is an empty one with which a root node hides a folder; see sandbox.namespace."""
    number = " %d:%d " % (os.major(device), os.minor(device))
    with open("/proc/self/mountinfo", errors="replace") as mounts:
        return any(number in line and " - tmpfs pytasks " in line for line in mounts)


def has_sandbox() -> bool:
    if not access("/proc/self/status", os.R_OK):
        return False
    with open("/proc/self/status", errors="replace") as status:
        return "NoNewPrivs:\t1" in status.read()
