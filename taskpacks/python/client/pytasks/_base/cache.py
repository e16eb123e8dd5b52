"""Finds the folders in which the client keeps things for later programs."""

import os


def cache_folder(name: str) -> str:
    folder = os.environ.get("XDG_CACHE_HOME", "") or (os.environ.get("LOCALAPPDATA", "") if os.name == "nt" else "")
    return os.path.join(folder if os.path.isabs(folder) else os.path.expanduser("~/.cache"), "pytasks", name)
