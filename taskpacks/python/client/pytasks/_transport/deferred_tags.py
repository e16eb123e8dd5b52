"""Lets submit return before the client knows whether the cluster takes tags.

The program may change an argument right after submit. So a call that needs tags is written both with and without them,
and the thread that sends it asks the cluster and chooses."""

from __future__ import annotations

import contextvars
import json
from typing import Any, Callable

from .._values.failures import ClusterError


class MustAsk(BaseException):
    """Ends a Guess, because a large value has to go to the cluster before the program can change it. It is no
    Exception, which would count as a fault of the value."""


class Guess:
    """The answer of Nodes.takes_tags while a call is written."""

    def __init__(self, answer: bool) -> None:
        self.answer, self.is_used = answer, False
        self.warnings: list[Callable[[], None]] = []  # that are due only if the cluster takes no tags

    def run(self, write: Callable[[], str]) -> str:
        token = guess.set(self)
        try:
            return write()
        finally:
            guess.reset(token)


guess: contextvars.ContextVar[Guess | None] = contextvars.ContextVar("pytasks_guess", default=None)


def warn(give: Callable[[], None]) -> None:
    """Gives a warning now, or when the current guess has turned out to be right."""
    current = guess.get()
    if current is None or current.answer:
        give()
    else:
        current.warnings.append(give)


class NeedsTags(Exception):
    """Stands for the result of refusal until the cluster has answered."""


def refusal(text: str, nodes: Any) -> Exception:
    """Returns the error for a call that needs tags, after nodes.takes_tags has said no."""
    return NeedsTags(text) if guess.get() else ClusterError("%s %s." % (text, nodes.remedy), "upgrade_needed", 409)


class Undecided(str):
    """The JSON of a call for a cluster that takes tags."""

    otherwise: str | Exception  # for other clusters
    warnings: list[Callable[[], None]]

    def choose(self, takes_tags: bool, nodes: Any) -> str:
        if takes_tags:
            return str(self)
        if isinstance(self.otherwise, Exception):
            raise refusal(str(self.otherwise), nodes) if type(self.otherwise) is NeedsTags else self.otherwise
        for give in self.warnings:
            give()
        return self.otherwise


class Failed(str):
    """Stands for a call that could not be written, because the cluster did not answer."""

    error: ClusterError


def write_call(type: str, write: Callable[[], str], nodes: Any, may_raise: bool) -> str:
    """Returns the JSON from write, an Undecided, or unless may_raise is set a Failed."""
    try:
        if not nodes.has_tags:
            try:
                return write_both(write)
            except MustAsk:
                pass
        return write()
    except ClusterError as err:
        if may_raise or not getattr(err, "_is_for_future", False):
            raise
        failed = Failed('{"type":%s}' % json.dumps(type))
        failed.error = err.with_traceback(None)
        return failed


def write_both(write: Callable[[], str]) -> str:
    yes, no = Guess(True), Guess(False)
    text = yes.run(write)
    if not yes.is_used:
        return text
    call = Undecided(text)
    call.warnings = no.warnings
    try:
        call.otherwise = no.run(write)
    except Exception as err:
        call.otherwise = err.with_traceback(None)
    return call


def decide(futures: list[Any], nodes: Any) -> list[Any]:
    """Gives futures their final requests. Returns those that have one; the others have failed."""
    if all(type(future.request) is str for future in futures):
        return futures
    takes_tags = any(type(future.request) is Undecided for future in futures) and nodes.takes_tags(max_age=0)
    ready = []
    for future in futures:
        try:
            if type(future.request) is Failed:
                raise future.request.error
            if type(future.request) is Undecided:
                future.request = future.request.choose(takes_tags, nodes)
            ready.append(future)
        except Exception as err:
            future.fail(err.with_traceback(None))
    return ready
