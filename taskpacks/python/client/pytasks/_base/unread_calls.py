"""Makes sure that a program learns of each call that does not run.

The program knows of a loss once it has read the error from the future. Otherwise the loss is logged when the future is
dropped, printed at the end of the program, and raised at the end of a task."""

from __future__ import annotations

import logging
import time

from . import runtime

log = logging.getLogger("pytasks")
QUIET = 60  # how long the same loss is not logged again, in seconds


class Loss:
    """Calls that were not submitted. It has no reference to their futures."""

    def __init__(self, what: str, why: object, count: int = 1) -> None:
        self.what, self.why, self.count = what, str(why), count
        self.in_task = bool(runtime.current().id)
        self.scope = runtime.scope()
        self.logged_at = 0.0
        unknown[self] = None

    def acknowledge(self) -> None:
        """Notes that the program has got the error, or does not want the call."""
        unknown.pop(self, None)

    def report(self) -> None:
        """Logs the loss, unless the program knows of it. A task also fails when it ends."""
        if self not in unknown:
            return
        if not self.in_task:
            self.acknowledge()
        first, now = logged[0], time.monotonic()
        if first is None or (first.what, first.why) != (self.what, self.why) or now - first.logged_at > QUIET:
            logged[0], self.logged_at = self, now
            log.error("%s was not submitted: %s", self.what, self.why)
        elif not self.in_task:  # a loop would fill pages, so the end of the program gives their number
            rest = repeats.get(self.what)
            self.count += rest.count if rest is not None and unknown.pop(rest, True) is None else 0
            repeats[self.what], unknown[self] = self, None


class Reporter:
    """Reports a Loss when the future that holds this object is dropped."""

    def __init__(self, loss: Loss) -> None:
        self.loss = loss

    def __del__(self) -> None:
        self.loss.report()


# The losses that the program does not know of, oldest first. There is no lock, because __del__ can interrupt a thread
# that holds one. Each use is a single operation of the dict.
unknown: dict[Loss, None] = {}
logged: list[Loss | None] = [None]  # the last one
repeats: dict[str, Loss] = {}  # each counts the losses that were not logged


def take() -> str:
    """Returns a message about all losses that the program does not know of, or "", and forgets them."""
    scope = runtime.scope()
    losses = [loss for loss in unknown.copy() if loss.scope is scope]
    for loss in losses:
        loss.acknowledge()
    logged[0] = None
    if not losses:
        return ""
    first = losses[0]
    if len(losses) == 1 and (first.count == 1 or repeats.get(first.what) is not first):
        return "%s was not submitted: %s" % (first.what, first.why)
    return "%d tasks were not submitted, first %s: %s" % (sum(loss.count for loss in losses), first.what, first.why)


runtime.register_at_fork(after_in_child=unknown.clear)
