"""Futures as arguments. The cluster puts their results into the arguments, so those never pass through the program.

A future is first written as a mark that no data can contain, because the text of an argument may serve many calls. Each
call then numbers the marks in its own arguments, and gets those futures as its inputs."""

from __future__ import annotations

import itertools
import os
import re
import weakref
from typing import Any, Dict, List, Tuple

from .._base.json_text import JSONError
from .._transport.features import UPGRADE, has_nodes_below
from .._values.failures import ClusterError
from .._values.plain import writing

LEVEL = 4  # of clusters that know inputs
MARK = "future-%s-" % os.urandom(12).hex()
MARKED = re.compile(r'\{"\\u0024from":"%s(\d+)"\}' % MARK)

marked: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
numbers = itertools.count(1)
capable: weakref.WeakSet[Any] = weakref.WeakSet()  # the Nodes of clusters that are known to have LEVEL


def reference(future: Any) -> Dict[str, str]:
    """Returns what stands for a future in the JSON of an argument."""
    if not getattr(writing, "takes_futures", False):
        raise JSONError("is a TaskFuture, which can only be an argument of a call: use its result()")
    future._number = future._number or next(numbers)
    marked[future._number] = future
    return {"$from": MARK + str(future._number)}


def take(args: Dict[str, str]) -> Tuple[Any, ...]:
    """Turns the marks in the arguments of a call into references, and returns their futures. It escapes the key "$from"
    everywhere else, so that data stays data."""
    positions: Dict[str, int] = {}

    def refer(found: re.Match[str]) -> str:
        return '{"$from":%d}' % positions.setdefault(found[1], len(positions))

    if any(MARK in text for text in args.values()):
        for name, text in args.items():
            args[name] = MARKED.sub(refer, text.replace('"$from"', r'"\u0024from"'))
    futures = tuple(marked[int(number)] for number in positions)
    for future in futures:
        future._is_input = True
    return futures


def refuse_in(place: str, request: Any) -> None:
    """Raises an error if a call that is no task of its own has inputs."""
    if request.inputs:
        raise TypeError("a TaskFuture cannot be an argument in %s: pass its result()" % place)


def without_orphans(batch: List[Any], nodes: Any) -> List[Any]:
    """Returns the futures of a batch that can be sent. The others need a task that the cluster has never got, and end
    as that one has."""
    if nodes not in capable:
        if has_nodes_below(nodes, LEVEL):
            for future in batch:
                if future.request.inputs:
                    future.fail(too_old())
            return [future for future in batch if not future.request.inputs]
        capable.add(nodes)
    sent: Dict[int, Any] = {}
    for future in batch:
        missing = [one for one in future.request.inputs if id(one) not in sent and not reaches_cluster(one, future)]
        if not missing:
            sent[id(future)] = future
        elif missing[0].cancelled():
            future._set_cancelled()
        else:
            future.fail(missing[0].exception(0))
    return list(sent.values())


def reaches_cluster(input: Any, reader: Any) -> bool:
    """Reports whether the cluster has a task. It waits for one that another thread is sending."""
    if not input.is_queued() and not input.done() and input.queue is not reader.queue:
        input.queue.submitter.wait_for(input)
    return bool(input.is_queued())


def too_old() -> ClusterError:
    text = "This cluster cannot take a future as an argument yet. %s, or pass its result()." % UPGRADE
    return ClusterError(text, "upgrade_needed", 409)
