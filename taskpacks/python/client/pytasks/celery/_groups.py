"""Makes each group a run, and shows its progress while the program waits for it."""

from __future__ import annotations

import collections
import contextlib
import hashlib
from typing import Any, Dict, Iterable, Iterator

from .._base import runtime
from .._base.notices import tell
from .._runs import names
from .._runs.run import Run, cluster_has_runs, new_name
from . import _attempt

MAX_SENT = 1000

sent: collections.OrderedDict[str, int] = collections.OrderedDict()  # the members of this program's latest groups


def name_of(group_id: str) -> str:
    """It depends only on the id, because tasks send the later members of a group, and the body of a chord."""
    return new_name("group", hashlib.sha256(group_id.encode()).hexdigest()[:12])


def options_for(nodes: Any, group_id: Any) -> Dict[str, Any]:
    """Returns the options that put a message into its run. The task that joins a chord stays outside: if the run is
    cancelled, it must still tell those who wait for the body."""
    run = None if runtime.current().id else names.chosen(nodes, None)
    if run is not None:
        if run.earlier is not None:
            tell("Celery's tasks count in the run %s, but run again when the program starts again" % run.name)
        run.follows_all = False
        run.add(1)
        return {"run": run.name} if run.is_remote else {}
    attempt = _attempt.current()
    joined = attempt.envelope.get("group") if attempt and "members" in attempt.envelope else None
    if not (group_id or joined) or not cluster_has_runs(nodes):
        return {}
    if not group_id:
        return {"run": name_of(str(joined))}
    sent[group_id] = sent.get(group_id, 0) + 1
    if len(sent) > MAX_SENT:
        sent.popitem(last=False)
    return {"run": name_of(str(group_id))}


@contextlib.contextmanager
def showing(nodes: Any, results: Iterable[Any], bodies: int = 0) -> Iterator[None]:
    """Shows the first of some results that is a group of this program. bodies is 1 if a task follows it."""
    group = next((result for result in results if getattr(result, "id", None) in sent), None)
    if group is None or runtime.current().id:
        yield
        return
    run = Run(nodes, name_of(group.id))
    run.follows_all = False
    run.add(sent.get(group.id, 0))
    run.plan(group.id, bodies)  # a task sends the body, unless a member fails
    try:
        yield
    finally:
        run.end_plan(group.id)
        run.end()
