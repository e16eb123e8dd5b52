"""Reads the umask without changing it, where that is possible."""

from __future__ import annotations

import os
from typing import Optional


def current_umask() -> Optional[int]:
    if os.name != "posix":
        return None
    try:
        with open("/proc/self/status", "rb") as status:
            return int(status.read().partition(b"\nUmask:")[2].partition(b"\n")[0], 8)
    except (OSError, ValueError):
        mask = os.umask(0o077)  # a file that another thread creates meanwhile is private
        os.umask(mask)
        return mask
