"""Reads the iterable of an imap in a thread, because it may block, be endless, or depend on the results."""

from __future__ import annotations

import collections
import itertools
import time
from typing import Any, Callable, Deque, Iterable, Iterator, Tuple

from .pool_results import IMapIterator

AHEAD = 2.0  # the calls that have not ended should be work for about so many seconds
MAX_PENDING = 100_000  # calls that have not ended
MAX_UNREAD = 100_000  # results that the program has not asked for, if the iterable has no length
STABLE = (list, tuple, range)  # iterating over them runs none of the program's code


class Feeder:
    """Adds items to a job about as fast as the cluster finishes them, so that large items do not fill the memory."""

    def __init__(self, job: Any, results: IMapIterator, slots: Callable[[], int], is_closed: Callable[[], bool]):
        self.job, self.results, self.slots, self.is_closed = job, results, slots, is_closed
        self.history: Deque[Tuple[float, int]] = collections.deque()  # times, and how many calls had ended

    def run(self, iterable: Iterable[Any], arguments: Callable[[Iterator[Any]], Iterator[Tuple[Any, ...]]]) -> None:
        """Feeds the whole iterable, unless the pool is terminated. arguments turns items into those of calls."""
        error = None
        try:
            calls, least = arguments(iter(iterable)), 4 * self.slots()
            may_be_endless = not hasattr(iterable, "__len__")
            while self.add(calls, self.wait_for_room(least, may_be_endless), type(iterable) in STABLE):
                pass
        except BaseException as err:
            error = err
        self.results._set_length(self.job.count, error)

    def add(self, calls: Iterator[Tuple[Any, ...]], room: int, is_stable: bool) -> bool:
        """Adds as many calls as there is room for. Returns False at the end."""
        before = self.job.count
        if is_stable:
            self.job.add(itertools.islice(calls, room), stable=True)
        else:
            for call in itertools.islice(calls, room):  # each one leaves at once: the next may wait for its result
                if self.results._is_terminated:
                    return False
                self.job.add((call,))
        return room > 0 and self.job.count - before == room

    def wait_for_room(self, least: int, may_be_endless: bool) -> int:
        """Returns how many calls may be added, or 0 if the pool has been terminated."""
        results = self.results
        with results._changed:
            while not results._is_terminated:
                if may_be_endless and self.job.count - results._read >= MAX_UNREAD and not self.is_closed():
                    results._changed.wait(0.05)  # reading a result wakes nobody, because that must be fast
                    continue
                room: int = min(max(least, self.ended_lately()), MAX_PENDING) - self.job.count + results._delivered
                if room > 0:
                    return room
                results._changed.wait()
        return 0

    def ended_lately(self) -> int:
        """Returns twice the number of calls that have ended within half of AHEAD, so that the window can grow."""
        now, ended, history = time.monotonic(), self.results._delivered, self.history
        history.append((now, ended))
        while history[0][0] < now - AHEAD / 2:
            history.popleft()
        return 2 * (ended - history[0][1])
