"""Finds out whether a cluster takes tags. Its nodes say so in a header of each answer, once all of them are upgraded."""

from __future__ import annotations

from typing import Any

from .._backoff import Backoff
from .._connection import is_temporary
from .._failures import ClusterError

STALE = "Pytasks-Stale"  # the header of a node that could not catch up with a leader


def ask(nodes: Any) -> None:
    """Sends requests until nodes.has_tags is right. A node that has just started does not know the cluster's level."""
    backoff = Backoff()
    is_stale(nodes, "/whoami")
    while not nodes.has_tags:
        was_stale = is_stale(nodes, "/packs")  # for this route, a node catches up first
        is_stale(nodes, "/whoami")
        if nodes.has_tags or not was_stale:
            return
        if backoff.elapsed >= nodes.patience:
            raise ClusterError("The cluster has no leader. Check that most of its nodes run.", "no_leader", 503)
        backoff.pause()


def is_stale(nodes: Any, path: str) -> bool:
    """Sends a request, of which only the headers of the answer matter."""
    def read(response: Any) -> bool:
        response.finish()
        return response.response.getheader(STALE) is not None

    try:
        return bool(nodes.open("GET", path, read=read))
    except ClusterError as err:
        if is_temporary(err):
            raise
        return False  # the caller may not read it
