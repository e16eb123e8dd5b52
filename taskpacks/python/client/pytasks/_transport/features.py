"""Finds out whether a cluster takes tags. Its nodes say so in a header of each answer, once all are upgraded.

A proxy may remove that header, so a cluster counts as old only if a node has reported a low level."""

from __future__ import annotations

import json
import time
from typing import Any

from .._values.failures import ClusterError
from .backoff import Backoff
from .connection import is_temporary, not_a_node

STALE = "Pytasks-Stale"  # the header of a node that could not catch up with a leader
TAGS_LEVEL = 3
TENSORS_LEVEL = 5
UPGRADE = "Upgrade all of its nodes"
PROXY = "Let your proxy pass the header Pytasks-Values in both directions"
UNKNOWN = PROXY + ", and check that `pytasks cluster status` shows level %d or higher" % TAGS_LEVEL


def ask(nodes: Any) -> None:
    """Sends requests until nodes.has_tags and nodes.remedy are right. A node that has just started does not know the
    cluster's level, and a new cluster needs a moment to reach its own."""
    backoff = Backoff()
    outcomes: list[ClusterError | None] = []

    def get(path: str) -> tuple[bool, Any]:
        """Returns whether the answer is stale, and its JSON. That is empty if the caller may not read it."""
        try:
            answer: tuple[bool, Any] = nodes.open("GET", path, read=read)
        except ClusterError as err:
            if is_temporary(err) or err.code == "tls_required":
                raise
            outcomes.append(err if err.code in ("", "no_such_path") else None)
            return False, {}
        outcomes.append(None)
        return answer

    get("/whoami")
    while not nodes.has_tags:
        is_stale, cluster = get("/cluster")  # for this route, a node catches up first
        if not cluster:
            is_stale, _ = get("/schedules")  # and for this one, which all may read who may submit
        get("/whoami")  # the header of the other answer may be from before that
        if outcomes[0] is not None and all(outcomes):  # no node has answered, so nothing says that the cluster is old
            raise outcomes[0]
        nodes.remedy = UNKNOWN if not cluster else UPGRADE if cluster.get("level", 0) < TAGS_LEVEL else PROXY
        if nodes.has_tags or not is_stale and not is_due(cluster.get("upgrade")):
            return
        if backoff.elapsed >= nodes.patience:
            if is_stale:
                raise ClusterError("The cluster has no leader. Check that most of its nodes run.", "no_leader", 503)
            return
        backoff.pause()


def refusal(text: str, nodes: Any) -> ClusterError:
    """Returns the error for a call that needs tags, after nodes.takes_tags has said no."""
    return ClusterError("%s %s." % (text, nodes.remedy), "upgrade_needed", 409)


def advice_for(nodes: Any) -> str:
    """Returns nodes.remedy as the end of a sentence."""
    return str(nodes.remedy[:1].lower() + nodes.remedy[1:])


def has_nodes_below(nodes: Any, level: int) -> bool:
    """Reports whether a node says that some have a release without a level. If it cannot say, the answer is no."""
    try:
        cluster = json.loads(nodes.read("GET", "/cluster", patience=0))
    except (ClusterError, ValueError):
        return False
    upgrade = cluster.get("upgrade") or {}
    return bool(cluster.get("level", level) < level and (upgrade.get("waiting_for") or upgrade.get("level", 0) < level))


def knows_tensors(nodes: Any) -> bool:
    """Reports whether all workers read the tags of PyTorch, pyarrow and Polars, and take the options of PyTorch."""
    nodes.knows_tensors = nodes.knows_tensors or not has_nodes_below(nodes, TENSORS_LEVEL)
    return bool(nodes.knows_tensors)


def is_due(upgrade: Any) -> bool:
    """Reports whether the cluster is about to raise its level."""
    now = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    return bool(upgrade) and not upgrade.get("waiting_for") and upgrade.get("at", "") <= now


def read(response: Any) -> tuple[bool, Any]:
    try:
        return response.response.getheader(STALE) is not None, json.loads(response.finish())
    except ValueError:
        raise not_a_node(response.address) from None
