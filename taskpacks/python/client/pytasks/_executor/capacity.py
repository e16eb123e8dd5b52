"""What a pool asks the cluster: how many calls it can run at once, and which level it has."""

from __future__ import annotations

import contextlib
import json
import time
import weakref
from typing import Any, Dict, Mapping, Tuple

from .. import stored
from .._values.failures import ClusterError

KEEP = 15.0  # how long to use an answer, in seconds
UNKNOWN = 64  # for a caller that may not list the nodes

recent: weakref.WeakKeyDictionary[Any, Dict[str, Tuple[float, Any]]] = weakref.WeakKeyDictionary()


def ask(nodes: Any, path: str, field: str) -> Any:
    """Returns a field of a recent answer, or None if the cluster has never given one."""
    read_at, value = recent.setdefault(nodes, {}).get(path) or (float("-inf"), None)
    if time.monotonic() - read_at > KEEP:
        with contextlib.suppress(ClusterError, KeyError, ValueError):  # if the cluster is down, the calls will say so
            value = json.loads(nodes.read("GET", path, patience=0))[field]
        recent[nodes][path] = time.monotonic(), value
    return value


def level_of(nodes: Any) -> int:
    return ask(nodes, "/cluster", "level") or 0


def format_of(nodes: Any) -> int:
    """Returns the format for new pickles. Every worker reads the old one, so that is the answer in case of doubt."""
    return stored.STABLE if level_of(nodes) >= stored.STABLE_LEVEL else stored.OLD


def cluster_slots(nodes: Any, options: Mapping[str, Any]) -> int:
    """Returns how many tasks with these options fit on all nodes together, but at least 1."""
    listed = ask(nodes, "/nodes", "nodes")
    if not listed:
        return UNKNOWN
    return max(1, sum(room(node, options) for node in listed if node["status"] == "alive" and not node["draining"]))


def room(node: Dict[str, Any], options: Mapping[str, Any]) -> int:
    labels, has = node.get("labels") or {}, node.get("resources") or {}
    if any(labels.get(key) != value for key, value in (options.get("where") or {}).items()):
        return 0
    fits = [node["slots"] / (options.get("cpu") or 1)]
    if gpu := options.get("gpu"):  # a share lies on one card, and the node rounds it down to thousandths
        fits.append(has.get("gpu", 0) * (1 / gpu if gpu >= 1 else 1000 // int(1000 * gpu + 1e-6)))
    if options.get("memory") and has.get("memory"):
        fits.append(has["memory"] / options["memory"])
    return int(min(fits) + 1e-9)
