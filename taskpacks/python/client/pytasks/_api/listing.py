"""Finds the tasks of a cluster."""

from urllib.parse import urlencode

from .._base.json_text import loads
from .._calls.future import FINAL, TaskFuture, part_of
from .._values.plain import dump

PAGE = 1000  # tasks in one answer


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
