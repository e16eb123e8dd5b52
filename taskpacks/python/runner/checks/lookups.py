"""Tells who has looked for a path, and where that is. missed_files.py and denied.py both need to know."""

from __future__ import annotations

import errno
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Dict, List, Optional

MAX_PATH = 500
RUNNER = __name__.partition(".")[0]
REFUSED = (errno.EACCES, errno.EPERM, errno.EROFS)
MACHINE = ("/proc/", "/sys/", "/dev/", "/run/")
PLAIN = ("os", "posixpath", "genericpath", "glob", "pathlib")  # modules that look only where they are told to
UNRELATED = ("importlib", "_frozen_importlib", "linecache", "inspect", "tempfile", "pytasks")
STAND_INS = ("pytasks._program.laptop", "pytasks._base.patches")  # these stand in for the functions of os
CALLERS = ("pytasks._executor.", "pytasks._dask.")  # these modules of ours call the functions of the program


def library_frames(pack: Any, frame: Optional[FrameType]) -> List[FrameType]:
    """Returns the frames between a watched function and the program."""
    frames: List[FrameType] = []
    while frame is not None and not pack.modules.contains(frame.f_globals.get("__file__")):
        if module_of(frame) == RUNNER or frame.f_globals.get("__name__", "").startswith(CALLERS):
            break  # it has called the function
        frames.append(frame)
        frame = frame.f_back
    return frames


def module_of(frame: FrameType) -> str:
    name = str(frame.f_globals.get("__name__"))
    return "os" if name in STAND_INS else name.partition(".")[0]


def is_in(path: str, folder: str) -> bool:
    return (path + os.sep).startswith(folder + os.sep)


def opens_to_write(args: Any, kwargs: Dict[str, Any]) -> bool:
    mode = args[1] if len(args) > 1 else kwargs.get("mode", kwargs.get("flags"))
    return bool(mode & os.O_CREAT if isinstance(mode, int) else isinstance(mode, str) and set(mode) & set("wax"))
