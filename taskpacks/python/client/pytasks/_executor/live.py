"""Shows what the calls of a task print before it ends. Its worker yields the output, and repeats it in the answer."""

from __future__ import annotations

import binascii
import contextlib
import sys
import threading
from typing import Any, List, Optional, Tuple

from .._display.screens import is_terminal, shell
from .answers import show
from .envelope import Answer


def is_output_seen() -> bool:
    """In a file or a pipe, the output of a task stays in one piece, whether standard error is a terminal or not."""
    return is_terminal(sys.stdout) or shell() is not None


class Printer:
    """The output of one task. shown counts the bytes of one attempt, in the order in which they were written."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.attempt = self.shown = 0
        self.is_closed = False

    def follow(self, task: Any) -> None:
        """Runs in a thread of its own. The output of a later attempt comes with the answer."""
        with contextlib.closing(task.items()) as items:
            for attempt, fd, text in items:
                with self.lock:
                    if self.is_closed or self.attempt not in (0, attempt) or not is_output_seen():
                        return
                    data = binascii.a2b_base64(text)
                    self.attempt, self.shown = attempt, self.shown + len(data)
                    show([(fd, data)])

    def finish(self, answer: Optional[Answer]) -> Optional[Answer]:
        """Ends the following. Returns the answer of the task without the output that has been shown."""
        with self.lock:
            self.is_closed = True
        if answer is None or answer.notes.get("attempt") != self.attempt:
            return answer
        return answer._replace(output=cut(answer.output, self.shown, sys.maxsize))


def cut(output: List[Tuple[int, bytes]], start: int, end: int) -> List[Tuple[int, bytes]]:
    """Returns a range of the bytes of some output."""
    parts, at = [], 0
    for fd, data in output:
        if at + len(data) > start and at < end:
            parts.append((fd, data[max(0, start - at):end - at]))
        at += len(data)
    return parts
