"""The function that Dask calls. This module also loads without Dask, for tools that list the names of pytasks."""

from __future__ import annotations

import contextlib
import difflib
import importlib
import os
import re
import sys
from typing import Any, Dict, Mapping

from .._api.cluster import cluster
from .._base import runtime
from .._base.notices import tell
from .._base.option_table import KINDS
from .._executor.session import Session

MAX_SESSIONS = 8  # for different options
# Dask has another cache.
OPTIONS = sorted(KINDS.keys() - {"cache", "readers"} | {"data", "environment", "folder", "keep_workers", "secrets"})

sessions: Dict[Any, Session] = {}  # the oldest first


def dask_get(
    graph: Any, keys: Any, *, durable: bool = False, shared_targets: bool = False, callbacks: Any = None, **options: Any
) -> Any:
    """A scheduler for Dask, which runs each graph on the cluster.

        dask.config.set(scheduler=pytasks.dask_get)
        x.mean().compute(memory="4GB")

    options are those of an Executor, such as cpu, memory, where and environment. With durable, the cluster stores every
    value, so it never repeats a task that has finished. With shared_targets, dask.array.store writes from the nodes
    instead of this program."""
    from .computation import Callbacks, Computation
    from .graph import Graph, core

    session = session_for(cluster._queue, {name: value for name, value in options.items() if is_ours(name)})
    wanted = list(core.flatten(keys)) if isinstance(keys, list) else [keys]
    plan = Graph(graph, wanted, not durable and not session.never_chunks, shared_targets)
    with importlib.import_module("dask.callbacks").local_callbacks(callbacks) as active:
        values = Computation(plan, session, durable, Callbacks(plan, active)).compute()
    return nested(keys, {key: values[plan.source(key)] for key in wanted})


dask_get.__module__ = "pytasks"


def nested(keys: Any, values: Mapping[Any, Any]) -> Any:
    return tuple(nested(item, values) for item in keys) if isinstance(keys, list) else values[keys]


def is_ours(name: str) -> bool:
    """Schedulers get all arguments of compute, and libraries rely on them ignoring those that they do not know. One
    that looks like a misspelled option is an error."""
    if name in OPTIONS:
        return True
    for similar in difflib.get_close_matches(name, [*OPTIONS, "durable", "shared_targets"], 1, 0.8):
        raise TypeError("there is no option %s: did you mean %s?" % (name, similar))
    return False


def session_for(queue: Any, options: Mapping[str, Any]) -> Session:
    """Returns the session of the last graph with these options. All sessions of a program, or of a task, have the same
    workers, because a new one needs a second to import Dask and NumPy."""
    owner = os.getpid(), runtime.current().id
    key = owner, queue, repr(sorted(options.items())), (options.get("folder") or options.get("data")) and os.getcwd()
    workers = next((known.workers for other, known in sessions.copy().items() if other[0] == owner), None)
    session = sessions.pop(key, None) or Session(
        options=options, workers=workers, like_joblib=True, inspect=check_generator
    )
    sessions[key] = session
    for old in list(sessions)[:-MAX_SESSIONS]:
        sessions.pop(old, None)
    return session


def check_generator(obj: Any) -> None:
    """Functions such as numpy.random.rand are methods of a global generator, so each task would get a copy of that."""
    for module, name in ("random", "_inst"), ("numpy.random.mtrand", "_rand"):
        if obj is getattr(sys.modules.get(module), name, check_generator):
            tell(
                "each task of Dask gets a copy of the global generator of %s, so all draw the same numbers: call it"
                " inside a function of your own, or give each task a seed" % module.replace(".mtrand", "")
            )


def prefer_task_shuffles() -> None:
    """By default, Dask shuffles through a folder, which nodes do not share. It chooses while it builds a graph, long
    before the scheduler gets that. Its own distributed client changes the same setting."""
    dask = importlib.import_module("dask")
    is_old = tuple(map(int, re.findall(r"\d+", dask.__version__)[:2])) < (2023, 3)
    name = "shuffle" if is_old else "dataframe.shuffle.method"
    if dask.config.get(name, None) is None:
        dask.config.set({name: "tasks"})


with contextlib.suppress(ImportError):
    prefer_task_shuffles()
