"""How many tasks of an Executor are in the cluster at a time: enough that no worker waits for the next one."""

from __future__ import annotations

import collections
import json
import math
import time
import weakref
from typing import Any, Deque, Dict, Mapping, Tuple

from .._values.failures import ClusterError

FIRST_WINDOW = 2  # so many tasks are sent without asking for the size of the cluster
LEAST_PER_SLOT = 2  # one runs, and one waits at the node
NEAR_PER_SLOT = 16  # the limit unless the way to the cluster is long
MOST_PER_SLOT = 64
AHEAD = 0.2  # so much work waits for each slot, in seconds; some workers may be much farther away than the nearest
TRIPS = 3  # or the work for so many round trips: under load, a task also waits for the requests before its own
SHORT = 0.005  # shorter tasks count as this long, in seconds
RECENT = 32  # tasks


class Pace:
    """Follows how long tasks take, and how long they are on their way."""

    def __init__(self) -> None:
        self.seconds: Deque[float] = collections.deque(maxlen=RECENT)
        self.trip = math.inf  # the shortest so far: the others include waiting, which a larger window would prolong
        self.per_slot = LEAST_PER_SLOT

    def add(self, seconds: float, total: float, is_large: bool) -> None:
        """Takes a task that has computed for seconds, and was answered after total. Large results wait on the disks of
        the cluster, so only those of the shortest tasks may be many."""
        self.seconds.append(math.inf if is_large and seconds >= SHORT else seconds)
        self.trip = min(self.trip, total - seconds)
        longest = max(SHORT, *self.seconds)
        waiting = max(min(AHEAD / longest, NEAR_PER_SLOT - 1), TRIPS * self.trip / longest)
        # It grows in steps, because the first tasks say little about the others.
        self.per_slot = max(LEAST_PER_SLOT, min(1 + round(waiting), self.per_slot + 1, MOST_PER_SLOT))


# ---- How many calls the cluster can run at once ----

KEEP = 15.0  # how long to use an answer, in seconds
UNKNOWN = 64  # for a caller that may not list the nodes

recent: weakref.WeakKeyDictionary[Any, Dict[str, Tuple[float, Any]]] = weakref.WeakKeyDictionary()


def ask(nodes: Any, path: str, field: str) -> Any:
    """Returns a field of a recent answer, or None if the cluster has never given one."""
    read_at, value = recent.setdefault(nodes, {}).get(path) or (float("-inf"), None)
    if time.monotonic() - read_at > KEEP:
        try:
            value = json.loads(nodes.read("GET", path, patience=0))[field]
        except (ClusterError, KeyError, ValueError):
            pass  # if the cluster is down, the calls will say so
        recent[nodes][path] = time.monotonic(), value
    return value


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
    if options.get("gpu"):
        fits.append(has.get("gpu", 0) / int(options["gpu"]))
    if options.get("memory") and has.get("memory"):
        fits.append(has["memory"] / options["memory"])
    return int(min(fits) + 1e-9)
