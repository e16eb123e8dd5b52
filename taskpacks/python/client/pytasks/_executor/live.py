"""What the worker of a task yields before the task ends, and repeats in the answer: output, and early results."""

from __future__ import annotations

import binascii
import contextlib
import sys
import threading
import time
from typing import Any, Iterable, List, Optional, Tuple

from .. import stored
from .._display.screens import is_terminal, shell
from .._engine import events
from .._engine.calls import Task
from .._engine.engine import TICK, Engine
from .._runs.output import MAX_FOLLOWED
from .answers import Reader, show
from .envelope import REPORT, Answer, unseal

OVERDUE = 1.0  # a task is followed when its report would be so old, had it started at once, in seconds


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
                    if fd == REPORT:
                        continue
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


class Overruns:
    """A call that takes long must not hold up the others that share its task, because they seemed to be short."""

    def __init__(self, engine: Engine, reader: Reader) -> None:
        self.engine, self.reader, self.looked_at = engine, reader, 0.0
        self.room = threading.Semaphore(MAX_FOLLOWED)

    def follow(self, tasks: Iterable[Task]) -> None:
        now = time.monotonic()
        if now - self.looked_at < TICK / 2:
            return
        self.looked_at, has_others = now, self.engine.state.first() is not None
        for task in tasks:
            if len(task.calls) < task.running and not task.is_finished:
                task.job.run.correct(running=len(task.calls) - task.running)
                task.running = len(task.calls)
            # The calls of a map may as well wait there, as long as other calls can fill the slots.
            is_shared = task.reports_after and not task.is_followed and (task.job.has_futures or not has_others)
            is_late = is_shared and now - task.sent_at > task.reports_after + OVERDUE
            if is_late and task.future.is_queued() and self.room.acquire(False):
                thread = threading.Thread(target=self.read, args=(task, task.future), name="pytasks early", daemon=True)
                with contextlib.suppress(RuntimeError):  # the program ends, and waits for all calls anyway
                    thread.start()
                task.is_followed = True
                if not task.counted:  # calls of a map may leave it from now on
                    task.counted = task.running = len(task.calls)

    def read(self, task: Task, sent: Any) -> None:
        try:
            with contextlib.suppress(Exception), contextlib.closing(sent.items()) as items:  # the answer will say why
                text = next(text for _, fd, text in items if fd == REPORT)
                answer = unseal({"format": stored.STABLE, "pickle": text, "files": []})
                started = answer.notes["started calls"]
                if not task.job.has_futures:  # the worker finishes the chunk that it has begun
                    self.engine.post(events.Overran(task, [], {}, started + -started % (task.job.chunksize or 1)))
                    return
                values, errors, fatal = self.reader.read(answer, task.job.name, sent.id, sent.url)
                if fatal is None:
                    self.engine.post(events.Overran(task, values, errors, started))
        finally:
            self.room.release()


def cut(output: List[Tuple[int, bytes]], start: int, end: int) -> List[Tuple[int, bytes]]:
    """Returns a range of the bytes of some output."""
    parts, at = [], 0
    for fd, data in output:
        if at + len(data) > start and at < end:
            parts.append((fd, data[max(0, start - at):end - at]))
        at += len(data)
    return parts
