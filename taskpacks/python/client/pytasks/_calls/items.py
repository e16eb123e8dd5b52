"""Reads what a task yields while it runs."""

import contextlib
import itertools
import os

from .._transport.backoff import Backoff
from .._values.failures import ClusterError
from .._values.plain import Tagged
from .received import Received, kind_of


class TaskItems:
    """An iterator over the items of a task whose function is a generator. It yields each item as soon as
    the task has yielded it, and raises a TaskFailed if the task fails.

    If the task starts again, for example because its node died, the iterator continues after the last
    item that you got. That is right if the task yields the same items again. attempt is the number of the
    attempt that the last item came from.
    """

    def __init__(self, future, cancel=False):
        """With cancel, the task is cancelled when its items are no longer wanted."""
        self.future, self._position = future, Position()
        self._items = read(future, self._position, cancel)

    @property
    def attempt(self) -> int:
        return self._position.attempt

    def __iter__(self):
        return self

    def __next__(self):
        if self._position.count:
            return next(self._items)
        with self.future._waiting():  # until the task runs
            return next(self._items)

    def close(self):
        """Stops reading."""
        self._items.close()


class Position:
    """How far a TaskItems has read. The generator below has a reference to this object and not to the TaskItems.
    So Python ends the generator as soon as the program drops the TaskItems."""

    attempt, count = 1, 0


def read(future, position, cancel):
    """Yields the items of a task."""
    end, process = None, os.getpid()  # end is the last line
    nodes, backoff, needs_result = future.queue.nodes, Backoff(), False
    try:
        while end is None:  # the connection may break
            try:
                response = nodes.open("GET", future._path("/items?follow=1"))
            except ClusterError as err:
                if err.code != "no_items":
                    raise
                end = {"status": "SUCCESS", "code": err.code, "message": str(err)}
                break
            try:
                count = 0  # the items of this attempt
                for lines in response.lines():
                    for line in filter(None, lines):
                        event = nodes.decode(line)
                        if "item" in event:
                            count += 1
                            needs_result = needs_result or type(event) is Tagged and is_elsewhere(event["item"], line)
                            if count > position.count and not needs_result:
                                position.count = count
                                yield Received(event["item"]).get() if type(event) is Tagged else event["item"]
                                backoff.reset()
                        elif "attempt" in event:
                            position.attempt, count = event["attempt"], 0
                        else:
                            end = event
                    nodes.keep_token_valid()
            finally:
                if end is None and process == os.getpid():  # a child process must not end its parent's connection
                    response.close()
            if end is None:
                nodes.avoid(response.address)
                if not backoff.reconnect():
                    raise ClusterError("The items of task %s did not arrive: the connection breaks every time." % future.id)
    except (GeneratorExit, KeyboardInterrupt):
        if cancel and process == os.getpid():
            with contextlib.suppress(ClusterError):  # nobody waits for an answer
                future.cancel()
        raise
    if nodes.has_tags and (end.get("code") == "no_items" or needs_result):
        yield from rest_of(future, position, end)
    elif "code" in end:
        raise ClusterError(end["message"], end["code"], 409)
    if end["status"] != "SUCCESS":
        future.result()


def is_elsewhere(item, line):
    """Reports whether only the result has the value of an item. The cluster stores files when the task has finished."""
    return kind_of(item) == "inexact" or b'"$file"' in line and b'{"preview":' in line


def rest_of(future, position, end):
    """Yields the items of a result that did not come one by one, such as a long list in a file."""
    result = future.result()
    if not hasattr(result, "__iter__") or isinstance(result, (str, bytes, dict)):
        raise ClusterError(end.get("message", "This task did not return a list."), "no_items", 409)
    for item in itertools.islice(result, position.count, None):
        position.count += 1
        yield item


TaskItems.__module__ = "pytasks"
