"""How this interpreter was started, as far as that changes answers. Workers start alike: see interpreter.go."""

from __future__ import annotations

import functools
import os
import sys

from . import conventions, submitted


def for_manifest() -> dict[str, object]:
    """Returns the fields for the manifest of a script. Most programs have none."""
    flags: dict[str, object] = {}
    if hash_seed() is not None:
        flags.update(hash_seed=hash_seed(), hash_algorithm=sys.hash_info.algorithm)
    if sys.flags.optimize:
        flags["optimize"] = min(sys.flags.optimize, 2)
    if submitted.VARIABLES:
        flags["variables"] = submitted.VARIABLES
    if conventions.own():
        flags["conventions"] = conventions.own()
    return {"python_flags": flags} if flags else {}


@functools.lru_cache(maxsize=None)
def hash_seed() -> int | None:
    """Returns the PYTHONHASHSEED with which this process has started, or None if its seed is random."""
    if not sys.flags.hash_randomization:
        return 0
    try:
        seed = int(os.environ.get("PYTHONHASHSEED", ""))
    except ValueError:
        return None
    return seed if 0 < seed < 1 << 32 and not sys.flags.ignore_environment and is_in_use(seed) else None


def is_in_use(seed: int) -> bool:
    """Reports whether Python has made its hash secret of a seed. Many programs set the variable themselves, which is
    too late."""
    try:
        import ctypes

        secret = bytes((ctypes.c_ubyte * 16).in_dll(ctypes.pythonapi, "_Py_HashSecret"))
    except (ImportError, AttributeError, ValueError):
        return True
    for byte in secret:
        seed = (seed * 214013 + 2531011) & 0xFFFFFFFF  # lcg_urandom in CPython
        if byte != seed >> 16 & 0xFF:
            return False
    return True
