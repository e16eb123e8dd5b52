"""Deals with the processes that libraries start for themselves. The node ends a worker whose call has left a process,
and a model would have to be loaded again. On Python 3.14, a progress bar of tqdm is enough to start one."""

from __future__ import annotations

import os
import sys
from typing import Any


def settle() -> int:
    """Ends the idle helpers that start again when they are needed: they have the environment of this call. Returns the
    process id of the resource tracker, which runs no code of a task and must stay, or 0."""
    modules = sys.modules
    try:
        if "torch._inductor.async_compile" in modules and modules["torch._inductor.async_compile"]._pool_set:
            modules["torch._inductor.async_compile"].shutdown_compile_workers()
        server: Any = getattr(modules.get("multiprocessing.forkserver"), "_forkserver", None)
        if server and server._forkserver_pid and not modules["multiprocessing"].active_children():
            os.kill(server._forkserver_pid, 9)  # it would wait for all that its children have started
            server._stop()
        return int(modules["multiprocessing.resource_tracker"]._resource_tracker._pid or 0)
    except (AttributeError, KeyError, OSError):  # another version; the node then replaces this worker
        return 0
