"""Repeats the calls whose ephemeral values are lost.

The large arguments and results of an unnamed pool have one copy in the cluster. That is safe because of one rule: the
engine ends a call only when the program has its result, or a majority has. Until then, it can send the call again, and
the second time, everything is durable. A task that has taken the result of a void task is void, too, so no result comes
from a version of its input that the program does not get."""

from __future__ import annotations

from typing import Any, Dict, Iterable, List, Optional

from .._engine.calls import Task
from .._transport.checks import crc_in
from .._values.failures import ClusterError, TaskFailed
from .envelope import Answer, Failure
from .jobs import weight_of
from .uploads import keep

MAX_LOSSES = 3  # of one call; then the program gets the error


def repeats(task: Task, sent: Any, answer: Optional[Answer], error: BaseException) -> bool:
    """Reports whether the calls of a finished task must run again. sent is its TaskFuture."""
    is_lost, task.named = not sent.cancelled() and is_loss(task, error), ()
    if is_lost:
        make_void(task, answer, sent._status != "SUCCESS")
    return is_lost


def is_loss(task: Task, error: BaseException) -> bool:
    """Reports whether a task has ended as it has because a value is lost."""
    if any(input.is_void for input in task.named):
        return True
    if max(call.losses for call in task.calls) >= MAX_LOSSES:
        return False
    if isinstance(error, TaskFailed):
        return error.reason == "input" and (error._task.get("error") or {}).get("type") == "ValueLost"
    if not isinstance(error, ClusterError):
        return False
    codes = [error.code, *(fault.get("code") for fault in error.errors or () if isinstance(fault, dict))]
    return "value_lost" in codes or "no_file" in codes and task.has_ephemeral  # a full quota has ended the upload


def ephemeral_in(files: Iterable[Any]) -> List[Any]:
    return [file for file in files if crc_in(getattr(file, "sha256", None)) is not None]


def secure(nodes: Any, envelope: Dict[str, Any], stays: bool) -> bool:
    """Gets the ephemeral values of an unsealed answer to the program, or to a majority if it stays in the cluster.
    Returns whether a majority has all of it."""
    unread = ephemeral_in(envelope.get("files", ()))
    files = unread + ephemeral_in([envelope.get("pickle")])
    if stays and keep(nodes, files):
        raise ClusterError("The result had one copy, which is lost.", "value_lost", 410)
    for file in () if stays else unread:
        file._fetched = file._buffer()
    return stays or not files


def make_void(task: Task, answer: Optional[Answer], has_failed: bool) -> None:
    """Notes that the calls of a task run again, and takes the task out of the cluster's counts."""
    task.is_void = True
    for call in task.calls:
        call.losses += 1
    if task.id and not task.counted:  # or else dispatch.discount does it
        count = weight_of(task.calls)
        if answer is not None and count == len(task.calls):
            failed = sum(type(value) is Failure for value in answer.values)
            task.job.run.correct(done=failed - len(answer.values), failed=-failed)
        else:
            task.job.run.correct(**{"failed" if has_failed else "done": -count})
