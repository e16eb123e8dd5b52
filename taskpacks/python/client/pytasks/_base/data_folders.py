"""The folders of the option data that have come along with a task or a submitted program."""

from __future__ import annotations

import json
from typing import Any, Dict


def by_place(top: str, is_moved: bool) -> Dict[str, Dict[str, Any]]:
    """Returns each dataRef of node/internal/folders/data.go, by the path at which this process finds it. top stands
    for / of the caller's machine."""
    try:
        with open(top + "/.pytasks-data", "rb") as file:
            return {top * is_moved + one["root"]: one for one in json.load(file)}
    except (FileNotFoundError, PermissionError):  # a folder that is used in place has no top
        return {}
