"""Decides which run a call belongs to: the one that its option names, or else that of the block around it."""

from __future__ import annotations

import contextvars
import os
import sys
import threading
import weakref
from typing import Any, Dict, List, Optional

from .._base import runtime, submitted
from .._base.notices import tell
from .._calls.options import convert
from .._display.screens import shell
from .._transport.nodes import Nodes
from .run import Run, new_name

lock = threading.RLock()
named: weakref.WeakKeyDictionary[Any, Dict[str, Run]] = weakref.WeakKeyDictionary()  # by cluster and name
innermost: contextvars.ContextVar[Optional[RunBlock]] = contextvars.ContextVar("pytasks_run", default=None)
blocks: List[RunBlock] = []  # the open ones of all threads


def program_name() -> str:
    file = getattr(sys.modules.get("__main__"), "__file__", None) or ("notebook" if shell() else "python")
    return os.path.splitext(os.path.basename(file))[0]


def resumed(nodes: Any, name: str) -> Optional[Run]:
    """Returns the run with a name. A program starts it once: a second start would find the results of the first. In a
    notebook, each execution of a cell counts as a program, and so does what follows Ctrl-C."""
    if Nodes.eager is not None or runtime.current().id:
        if Nodes.eager is None:
            tell("the run %s cannot be resumed, because a task starts it: name the run in the program" % name)
        return None
    if submitted.is_own(nodes) and name != submitted.RUN:
        tell("the calls for the run %s join %s, which the program was submitted as" % (name, submitted.RUN))
        name = submitted.RUN
    with lock:
        run = named.setdefault(nodes, {}).get(name)
        if run is None or run.is_left or run.cell != getattr(shell(), "execution_count", 0):
            run = named[nodes][name] = Run(nodes, name, resumes=True)
        return run


def chosen(nodes: Any, name: Optional[str]) -> Optional[Run]:
    """Returns the run for a call with this value of the option run, or None if the program has not chosen one."""
    if name is not None or submitted.is_own(nodes):
        return resumed(nodes, name or submitted.RUN)
    block = innermost.get()
    if block is None and threading.current_thread() is not threading.main_thread():  # it inherits no context
        block = next((one for one in blocks[::-1] if one._thread is threading.main_thread()), None)
    return block._run_on(nodes) if block else None


class RunBlock:
    """The result of pytasks.run. name is that of the run."""

    def __init__(self, name: Optional[str]) -> None:
        self._resumes = name is not None
        self.name: str = convert("run", name) if self._resumes else new_name(program_name())
        self._runs: Dict[Any, Optional[Run]] = {}  # by cluster

    def __enter__(self) -> RunBlock:
        self._token, self._thread = innermost.set(self), threading.current_thread()
        blocks.append(self)
        return self

    def __exit__(self, *exception: object) -> None:
        blocks.remove(self)
        innermost.reset(self._token)
        for run in filter(None, self._runs.values()):
            run.keeps_tasks()
            run.end()
        self._runs = {}

    def _run_on(self, nodes: Any) -> Optional[Run]:
        if self not in blocks:  # an asyncio task has outlived the block
            return None
        with lock:
            if nodes not in self._runs:
                self._runs[nodes] = resumed(nodes, self.name) if self._resumes else Run(nodes, self.name)
            return self._runs[nodes]


def run(name: Optional[str] = None) -> RunBlock:
    """Makes all calls in a with block one run, with one progress display and one page on the dashboard.

        with pytasks.run("sweep"):
            results = list(simulate.map(seeds))

    With a name, the run can be resumed: if the program starts again, it gets the results of equal calls that have
    finished, waits for those that still run, and sends the rest."""
    return RunBlock(name)


def after_fork() -> None:
    """Another thread of the parent may have held a lock."""
    global lock
    lock = threading.RLock()
    for runs in named.values():
        for one in runs.values():
            if one.earlier is not None:
                one.earlier.lock = threading.Lock()


runtime.register_at_fork(after_in_child=after_fork)
run.__module__ = "pytasks"
