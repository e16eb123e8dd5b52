"""Finds out how many calls the cluster can run at once."""

from __future__ import annotations

import json
import time
import weakref
from typing import Any, Dict, List, Mapping, Tuple

from .._values.failures import ClusterError

KEEP = 15.0  # how long to use a list of nodes, in seconds
UNKNOWN = 64  # for a caller that may not list the nodes

lists: weakref.WeakKeyDictionary[Any, Tuple[float, List[Dict[str, Any]]]] = weakref.WeakKeyDictionary()


def slots(nodes: Any, options: Mapping[str, Any]) -> int:
    """Returns how many tasks with these options fit on all nodes together, but at least 1."""
    read_at, listed = lists.get(nodes) or (float("-inf"), [])
    if time.monotonic() - read_at > KEEP:
        try:
            listed = json.loads(nodes.read("GET", "/nodes", patience=0))["nodes"]
        except (ClusterError, KeyError, ValueError):
            pass  # if the cluster is down, the calls will say so
        lists[nodes] = time.monotonic(), listed
    if not listed:
        return UNKNOWN
    return max(1, sum(room(node, options) for node in listed if node["status"] == "alive" and not node["draining"]))


def room(node: Dict[str, Any], options: Mapping[str, Any]) -> int:
    labels, has = node.get("labels") or {}, node.get("resources") or {}
    if any(labels.get(key) != value for key, value in (options.get("where") or {}).items()):
        return 0
    fits = [node["slots"] / (options.get("cpu") or 1)]
    if options.get("gpu"):
        fits.append(has.get("gpu", 0) / int(options["gpu"]))
    if options.get("memory") and has.get("memory"):
        fits.append(has["memory"] / options["memory"])
    return int(min(fits) + 1e-9)
