"""Finds the tasks of a cluster: by filters, by the beginning of an id, and as events."""

from __future__ import annotations

import re
import time
from itertools import islice
from typing import Any, Iterator
from urllib.parse import urlencode

from .._base.forms import parse_time
from .._base.json_text import loads
from .._calls.future import FINAL, TaskFuture, part_of
from .._calls.options import read_moment
from .._transport.backoff import Backoff
from .._values.failures import ClusterError
from .._values.plain import dump

PAGE = 1000  # tasks in one answer
WAIT = 20  # how long a node may wait for events, in seconds; many proxies cut a request off after 30
SHORTEST = 4  # characters at the beginning of an id
# A UUID of version 7, or of version 5 for a retry.
GENERATED = r"[0-9a-f]{8}-[0-9a-f]{4}-([57])[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}"
CLOCK_TOLERANCE = 10  # how much the clocks of the nodes may differ, in seconds
EXAMPLE = "00000000-0000-7000-8000-000000000000"


def find(queue, filters, with_failed):
    """Yields a TaskFuture for each task that matches, newest first."""
    query = {"fields": "args,result", "limit": PAGE, **{name: value for name, value in filters.items() if value}}
    while True:
        text = queue.nodes.read("GET", "/task?" + urlencode(query))
        page = loads(text)
        if b'"$file"' in text or b'"$pytasks"' in text:  # each file must know its task
            page["items"] = [queue.nodes.decode(dump(task).encode()) for task in page["items"]]
        yield from futures_of(queue, [
            task for task in page["items"] if with_failed or task["status"] not in ("FAILURE", "REVOKED")
        ])
        if not page.get("next_cursor"):
            return
        query["cursor"] = page["next_cursor"]


def futures_of(queue, tasks):
    found, watched, failed = [], [], []
    for task in tasks:
        future = TaskFuture(queue, id=task["id"])
        future._args = part_of(task, "args")
        found.append(future)
        if task["status"] in FINAL and task["status"] != "FAILURE":
            future.finish(task)
            continue
        watched.append(future)
        if task["status"] == "FAILURE":
            failed.append(future)
    if watched:
        queue.watcher.add(watched)
    for future in failed:  # lists have no tracebacks, so ask for these tasks; the answer comes at once
        future._wait()
    return found


# ---- The beginning of an id. Ids that users chose are never completed: order-12 is not order-123 ----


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


# ---- The changes of tasks and workflows ----


def follow(nodes, filters, since, after):
    """Returns a generator of events. It asks for the current position at once, so that it also yields the events
    that happen between this call and the loop of the caller."""
    query = {name: value for name, value in filters.items() if value}
    if since:
        moment = read_moment(since)
        since = moment if isinstance(moment, str) else "%.3fs" % moment
    page = read_events(nodes, {**query, "since": since, "after": after}, 0)

    def pages():
        nonlocal page
        backoff = Backoff()
        while True:
            yield from page["events"]
            position, asked = page["after"], time.monotonic()
            page = read_events(nodes, {**query, "after": position}, WAIT)
            if page["events"] or page["after"] != position or time.monotonic() - asked > WAIT / 2:
                backoff.reset()
            else:  # the node did not wait, for example because it shuts down
                backoff.pause()

    return pages()


def read_events(nodes, query, wait):
    query = {name: value for name, value in query.items() if value}
    path = "/events?wait=%d&%s" % (wait, urlencode(query, doseq=True))
    # After the first answer, retry without a limit until a node answers: the loop continues where it was.
    return loads(nodes.read("GET", path, wait=wait, patience=float("inf") if wait else None))
