"""Completes the beginning of a task's id. Ids that users chose are never completed: order-12 is not order-123."""

from __future__ import annotations

import re
from itertools import islice
from typing import Any, Iterator
from urllib.parse import urlencode

from .._base.forms import parse_time
from .._values.failures import ClusterError

SHORTEST = 4  # characters
# A UUID of version 7, or of version 5 for a retry.
GENERATED = r"[0-9a-f]{8}-[0-9a-f]{4}-([57])[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}"
CLOCK_TOLERANCE = 10  # how much the clocks of the nodes may differ, in seconds
EXAMPLE = "00000000-0000-7000-8000-000000000000"


def can_complete(start: str) -> bool:
    """Reports whether a text can be the beginning of an id that the cluster generated."""
    return SHORTEST <= len(start) < len(EXAMPLE) and bool(re.fullmatch(GENERATED, start + EXAMPLE[len(start):]))


def is_generated(nodes: Any, task: dict[str, Any]) -> bool:
    """Reports whether the cluster has generated the id of a task."""
    match = re.fullmatch(GENERATED, task["id"])
    if match and match[1] == "5":  # it is stored like a chosen id, so only the task that it retries can prove it
        retried = listed(nodes, type=task["type"], retried="true", fields="retried_as")
        return any(other.get("retried_as") == task["id"] for other in retried)
    if not match or task.get("custom_id"):
        return False
    # Older nodes do not send custom_id. But outside of workflows, a generated id begins with the time of its task.
    seconds = int(task["id"][:13].replace("-", ""), 16) / 1000
    return "workflow" in task or abs(seconds - parse_time(task["created_at"])) <= CLOCK_TOLERANCE


def listed(nodes: Any, **query: str) -> Iterator[dict[str, Any]]:
    """Yields the tasks that match a filter, or none if the token does not allow lists."""
    while True:
        try:
            page = nodes.request("GET", "/task?" + urlencode({**query, "limit": "100"}))
        except ClusterError as err:
            if err.status not in (401, 403):
                raise
            return
        yield from page["items"]
        if not page.get("next_cursor"):
            return
        query["cursor"] = page["next_cursor"]


def complete(nodes: Any, start: str) -> str | None:
    """Returns the only generated id that begins with start, or None. Raises a ValueError if there are several."""
    if not can_complete(start):
        return None
    found: list[str] = list(islice((task["id"] for task in listed(nodes, id=start) if is_generated(nodes, task)), 2))
    if len(found) > 1:
        raise ValueError("more than one task id starts with %s: write more characters" % start)
    return found[0] if found else None
