"""Completes the beginning of a task's id. Ids that users chose are never completed: order-12 is not order-123."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import urlencode

from ._failures import ClusterError
from ._forms import parse_time

SHORTEST = 4  # characters
GENERATED = r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}"  # a UUID of version 7
CLOCK_TOLERANCE = 10  # how much the clocks of the nodes may differ, in seconds
EXAMPLE = "00000000-0000-7000-8000-000000000000"


def can_complete(start: str) -> bool:
    """Reports whether a text can be the beginning of an id that the cluster generated."""
    return SHORTEST <= len(start) < len(EXAMPLE) and bool(re.fullmatch(GENERATED, start + EXAMPLE[len(start):]))


def is_generated(task: dict[str, Any]) -> bool:
    """Reports whether the cluster has generated the id of a task. Such an id begins with the time of the task."""
    if not re.fullmatch(GENERATED, task["id"]):
        return False
    seconds = int(task["id"][:13].replace("-", ""), 16) / 1000
    return abs(seconds - parse_time(task["created_at"])) <= CLOCK_TOLERANCE


def complete(nodes: Any, start: str) -> str | None:
    """Returns the only generated id that begins with start, or None. Raises a ValueError if there are several."""
    found: list[str] = []
    query = {"id": start, "limit": "100"}
    while can_complete(start):
        try:
            page = nodes.request("GET", "/task?" + urlencode(query))
        except ClusterError as err:
            if err.status not in (401, 403):
                raise
            return None  # the token does not allow lists
        found += [task["id"] for task in page["items"] if is_generated(task)]
        if len(found) > 1:
            raise ValueError("more than one task id starts with %s: write more characters" % start)
        if not page.get("next_cursor"):
            break
        query["cursor"] = page["next_cursor"]
    return found[0] if found else None
