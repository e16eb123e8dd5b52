"""What the workers of a local pool inherit from the program's process: its umask, and its numbers of threads.

A node sets the variables for threads from the option cpu. Those of the caller's shell describe the caller's machine, so
only the ones that the program has set replace the node's."""

from __future__ import annotations

import os
import re
import sys
from typing import Any, Dict, List, Optional

from .._source.main_block import file_of, read

THREADS = re.compile(r"[A-Z_]+_(NUM|MAX|MAXIMUM|INTRAOP|INTEROP)_THREADS|GOMAXPROCS")
# Without these, libraries obey OMP_NUM_THREADS. On a node, they are always set.
BLAS = ("OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS")
# The variables that libraries read only when they are loaded.
LIBRARIES = {
    "numpy": ("OMP_NUM_THREADS", *BLAS, "VECLIB_MAXIMUM_THREADS"), "torch": ("OMP_NUM_THREADS",),
    "numba": ("NUMBA_NUM_THREADS",), "numexpr": ("NUMEXPR_NUM_THREADS",), "polars": ("POLARS_MAX_THREADS",),
}


class Inherited:
    """The caller's side. It keeps what it has read first, as processes do that have started."""

    def __init__(self) -> None:
        self.settings: Optional[Dict[str, Any]] = None

    def read(self) -> Dict[str, Any]:
        if self.settings is None:
            self.settings = {"umask": current_umask(), "threads": own_thread_variables()}
        return self.settings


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


def own_thread_variables() -> Dict[str, str]:
    """Returns the variables for threads that the program has set."""
    found = {name: os.environ[name] for name in list(os.environ) if THREADS.fullmatch(name)}
    if not found:
        return found
    try:
        with open("/proc/self/environ", "rb") as file:
            at_start = file.read().split(b"\0")
        found = {name: value for name, value in found.items() if os.fsencode(name + "=" + value) not in at_start}
    except OSError:  # only Linux keeps the environment that a process has started with
        main = file_of(vars(sys.modules["__main__"]))
        found = {name: value for name, value in found.items() if not main or name.encode() in read(main)}
    if "OMP_NUM_THREADS" in found:
        found.update({name: found["OMP_NUM_THREADS"] for name in BLAS if name not in os.environ})
    return found


class Applied:
    """The worker's side. It sets only what the caller has changed, so that an initializer has the last word."""

    def __init__(self) -> None:
        self.umask: Optional[int] = None
        self.threads: Dict[str, str] = {}
        self.own: Dict[str, Optional[str]] = {}  # the values that threads has replaced

    def apply(self, settings: Dict[str, Any]) -> List[str]:
        """Takes what Inherited.read has returned. Returns a warning for each library that it is too late for."""
        umask, threads = settings.get("umask"), settings.get("threads", {})
        if umask is not None and umask != self.umask:
            os.umask(umask)
        self.umask = umask
        if threads == self.threads:
            return []
        for name in threads.keys() - self.own.keys():
            self.own[name] = os.environ.get(name)
        for name, own in self.own.items():
            if threads.get(name) != self.threads.get(name):
                value = threads.get(name, own)
                os.environ.pop(name, None)
                os.environ.update({} if value is None else {name: value})
        self.threads = threads
        return [
            "a worker has imported %s with %s=%s, before it got this program's value %s, so it uses another number of"
            " threads, and results may be rounded differently: set the number with the option cpu"
            % (library, name, self.own[name], threads[name])
            for library, names in LIBRARIES.items() if library in sys.modules
            for name in [name for name in names if name in threads and threads[name] != self.own[name]][:1]
        ]
