"""Counts what the worker that imports it does. A profiler that is set during the import stays for all calls."""

import sys
from types import FrameType

OURS = ("_pytasks_runner", "pytasks")
# New versions of Python run these without a frame.
COMPREHENSIONS = ("<listcomp>", "<dictcomp>", "<setcomp>")


def start() -> None:
    counts = dict(functions=0, os=0, frames=0)

    def count(frame: FrameType, event: str, function: object) -> None:
        module, name = frame.f_globals.get("__name__", ""), frame.f_code.co_name
        if module.partition(".")[0] not in OURS:
            return
        if event == "call" and name not in COMPREHENSIONS:
            counts["functions"] += 1
            counts["frames"] += module.endswith(".channel") and name in ("read", "write")
        elif event == "c_call":
            counts["os"] += getattr(function, "__module__", None) == "posix"

    sys.setprofile(count)
    setattr(sys, "counts", counts)  # a global variable could be replaced by that of the caller


if OURS[0] in sys.modules:
    start()
