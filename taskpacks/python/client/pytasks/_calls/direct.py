"""Runs a single call with one request, in the thread that waits for its result.

That thread makes one attempt, and handles only a success. In every other case the Submitter's thread takes over. It
repeats the request with the same Idempotency-Key to learn the task's id, and continues as for any other task."""

from __future__ import annotations

import time
from typing import Any

from .._base import runtime
from .._transport import shortcut
from .._transport.connection import is_temporary
from .._transport.nodes import VALUES
from .._values.failures import ClusterError
from .submission import Submission, new_key

MAX_SIZE = 4 << 10  # of a call, in bytes, because the answer repeats the arguments
WAIT = 0.5  # for the result, in seconds; the node's warnings about a task arrive no sooner
HEADERS = VALUES + ": exact\r\nIdempotency-Key: %s\r\n"


def is_possible(request: Submission, nodes: Any) -> bool:
    """Reports whether a call needs nothing but one small request."""
    if request.size > MAX_SIZE or not shortcut.is_possible(nodes):
        return False
    # A task tells its node when it waits. The node would lend the task's CPUs for ?wait=, too.
    if runtime.runtime.current() is not None or (nodes.token or "").startswith("task-"):
        return False
    if nodes.login is not None:
        return bool(nodes.login.began <= time.time() < nodes.login.renew_at - 1)
    return not nodes.token or not nodes.renewal.is_due(nodes.token)


class DirectCall:
    """A request to POST /task, which the cluster may have got."""

    def __init__(self, request: Submission, nodes: Any) -> None:
        self.nodes, self.body, self.key = nodes, request.as_json().encode(), new_key()
        self.answer: Any = None  # the task, as the API describes it

    def attempt(self) -> bool:
        """Sends the request. Returns True if the answer has the result, and there is nothing else to do."""
        text = shortcut.exchange(self.nodes, "POST", "/task?wait=%s" % WAIT, self.body, HEADERS % self.key)
        if text is None:
            return False
        try:
            task = self.nodes.decode(text)
        except (ValueError, RecursionError, MemoryError):
            return False  # the Watcher explains it
        if not isinstance(task, dict) or "id" not in task:
            return False
        self.answer = task
        self.nodes.learn()
        # A result with a preview may be in a file.
        return task.get("status") == "SUCCESS" and "result" in task and not ("warnings" in task or b'"preview"' in text)

    def confirm(self) -> dict[str, Any] | None:
        """Makes sure that the cluster has the task, and returns what POST /tasks/batch would answer. Returns None if
        the cluster refuses it: only the errors of a batch say what to repair."""
        try:
            task = self.answer or self.nodes.request("POST", "/task", self.body, {"Idempotency-Key": self.key})
        except ClusterError as err:
            if is_temporary(err) or err.status >= 500:
                raise
            return None
        if "id" not in task:
            raise ClusterError("The answer to POST /task is not from a pytasks node.")
        return {"ids": [task["id"]], "warnings": task.get("warnings", ())}
