"""Passes the cluster's refusal of a batch on to its futures."""

from __future__ import annotations

from typing import Any

from .._values.failures import ClusterError
from .submission import Submission


def use_installed(request: Submission, err: ClusterError) -> ClusterError:
    """Returns the error for a task whose code the caller may not send."""
    if not err.code:
        return err  # it is from a proxy
    if "workers" in request.args and ".call." in request.type:
        return err  # the call of an Executor has no installed code
    text = (
        "%s Your program has to send its own copy of the code for this call. If the pack is installed, call cluster.%s"
        " instead."
    )
    better = ClusterError(text % (err, request.type), err.code, err.status)
    better.__suppress_context__ = True
    return better


def refuse(batch: list[Any], err: ClusterError, faults: list[Any]) -> list[Any]:
    """Passes an error to the futures that it is about, and returns the futures to send again."""
    if len(batch) == 1 and err.status == 413:
        err = too_large(batch[0].request, err)
    if len(batch) == 1 or not faults:
        refused = dict.fromkeys(range(len(batch)), err)
    else:
        refused = {fault["task"]: type(err)(fault["message"], err.code, err.status, [fault]) for fault in faults}
    if not any(0 <= index < len(batch) for index in refused):
        raise err  # sending the same again would not help
    return [future for index, future in enumerate(batch) if index not in refused or future.refuse(refused[index])]


def is_too_large(err: BaseException) -> bool:
    """Reports whether a node or a proxy has refused a request for its size."""
    return isinstance(err, ClusterError) and err.status == 413


def too_large(request: Submission, err: ClusterError) -> ClusterError:
    """Returns the error for a task whose arguments are too large."""
    text = "The call of %s is too large: it has %.1f MiB as JSON. %s"
    if err.code:  # else it is from a proxy, whose limit is also for files
        text += " Pass large data as a pytasks.File. The flags --max-args and --max-body of the nodes set the limits."
    return ClusterError(text % (request.type, request.size / 2**20, err), err.code, err.status, err.errors)
