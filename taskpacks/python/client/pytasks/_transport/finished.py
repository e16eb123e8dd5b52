"""Reads the answer of POST /tasks/wait, which has a line for each task as soon as it has finished."""

from __future__ import annotations

import json
import re
from typing import Any, Iterator

from .._values.failures import ClusterError
from . import backoff
from .nodes import PLAIN

MAX_IDS = 10_000  # of one request


class FinishedTasks:
    """One request for finished tasks. Another thread may close its response, which ends the iteration."""

    def __init__(
        self, nodes: Any, ids: list[str], query: str = "", wait: float = 0, patience: float | None = None,
        is_plain: bool = False,
    ) -> None:
        """wait and patience are as for Nodes.open. With is_plain, tasks have no tags, and files stay JSON."""
        self.nodes, self.decode = nodes, json.loads if is_plain else nodes.decode
        self.left = len(ids)  # the tasks that have not been read
        self.has_timed_out = False  # whether the timeout in the query has ended the answer
        self.response = nodes.open(
            "POST", "/tasks/wait" + query, json.dumps({"ids": ids}).encode(), PLAIN if is_plain else None, wait,
            backoff.STREAM_PATIENCE if patience is None else patience,
        )
        self.lines = self.response.lines()

    def __iter__(self) -> Iterator[list[tuple[Any, bytes]]]:
        """Yields the tasks that have arrived together, each with its line, or none for a pulse. A task without a
        status has the code and the message of an error instead. If some are left afterwards, the answer has ended
        early."""
        for lines in self.lines:
            read = [(self.read(line), line) for line in lines if line]
            tasks = [pair for pair in read if "id" in pair[0]]
            self.left -= len(tasks)
            has_stopped = len(tasks) < len(read)  # the last line says why
            self.has_timed_out = has_stopped and read[-1][0].get("code") == "unfinished"
            if has_stopped and not self.has_timed_out:
                self.nodes.avoid(self.response.address)
            yield tasks
            if has_stopped:
                return
            if self.left:
                self.nodes.keep_token_valid()

    def read(self, line: bytes) -> Any:
        try:
            return self.decode(line)
        except (ValueError, RecursionError, MemoryError) as err:  # asking again would bring the same line
            start = re.match(rb'{"id": ?"([^"]+)"', line)
            if start is None:
                raise ClusterError("The answer to POST /tasks/wait is not from a pytasks node: %s" % err) from None
            message = "This program cannot read the result of the task: %r" % err
            return {"id": start[1].decode(), "code": "", "message": message}
