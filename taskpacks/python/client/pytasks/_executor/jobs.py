"""The calls of one function that wait for their turn, and how many of them go into one task."""

from __future__ import annotations

import collections
import concurrent.futures
import math
import time
from typing import Any, Callable, Deque, Dict, List, NamedTuple, Optional, Sequence, Tuple

from .._runs.earlier import MAX_KEYS
from .._runs.run import Run
from .display import type_name
from .envelope import MAX_FILES, Setup
from .futures import Future, Remote, Source
from .pickling import Parcel

TARGET = 0.2  # how long an automatic chunk should take, in seconds
LONGEST = 0.5  # after this time, a worker hands back the rest of an automatic chunk, in seconds
SHORTEST = 0.02  # a shorter chunk is not worth a task, in seconds
SHORTEST_SHARE = 0.004  # the same if workers would be idle otherwise
TRUSTED = 8  # after so many maps of a function, the next one is expected to be like the last
GROWTH = 16  # a chunk has at most so many times the calls that have been measured
MAX_CALLS = 50_000  # in an automatic chunk
MAX_BYTES = 4 << 20  # no more calls join a task after so many

Deliver = Callable[[int, List[Any], Dict[int, BaseException]], None]


class Code(NamedTuple):
    """The program as it was when a call was made."""

    pack: str
    release: str
    setup: Setup
    reads_number: bool  # it may ask for the number of its worker, and so rely on the worker keeping it


class Call(NamedTuple):
    number: int  # its place in the job
    code: Code
    arguments: Any  # a tuple of atoms, a Parcel or a Part
    preview: str = ""  # not for a tuple
    size: int = 64  # bytes
    files: int = 0
    weight: int = 1  # how many calls of the program it is, such as those in a batch of joblib
    key: str = ""  # in a run that can be resumed


class Cost:
    """How long the calls of a function take."""

    def __init__(self) -> None:
        self.jobs = 0
        self.measured = 0  # how many have run
        self.seconds = 0.0  # for one of the latest

    def add(self, count: int, seconds: float) -> None:
        latest = max(seconds / count, 1e-7)
        self.seconds = max(latest, (latest + self.seconds) / 2)  # reacts to slow calls at once
        self.measured += count


class Calls:
    """Calls that a Session runs. Its lock guards waiting."""

    function: Optional[Parcel] = None
    keywords: Tuple[str, ...] = ()
    fresh = False
    guesses_chunks = False  # its calls share objects, and a local pool may have had other chunks
    is_cut = False  # a chunk was too large to be sent in one piece
    joins_chunks = False  # short chunks may share a task, in which each gets its own copy of the function
    fails_as_one = False  # the program gets no result if one call has none
    # See graph.py for these.
    inputs: Sequence[Source] = ()  # then it has only one call
    parent: Optional[Calls] = None  # the map that this call is from
    is_wanted = False  # another call waits for it to be sent
    is_keyed = False  # its key covers the inputs

    def __init__(self, name: str, run: Run, deliver: Deliver, chunksize: Optional[int]) -> None:
        """deliver(start, values, errors) gets the outcome of each call once. values[i] belongs to the call number
        start + i, unless errors has the key i."""
        self.name, self.run, self.deliver, self.chunksize = name, run, deliver, chunksize
        self.type_name, self.calls_per_key = type_name(name), chunksize or 1
        self.waiting: Deque[Call] = collections.deque()
        self.is_listed = False  # the session knows that calls are waiting
        self.is_cancelled = False
        self.count = 0  # of the calls so far
        self.cost = Cost()
        self.is_growing = False  # a thread is adding calls
        self.paused_at = 0.0

    @property
    def source(self) -> Optional[Source]:
        """Is None unless it has a future."""
        return None

    def apart(self, inputs: Sequence[Source]) -> Calls:
        """Returns a job for one of its calls, which has inputs."""
        job = Calls(self.name, self.run, self.deliver, 1)
        job.function, job.keywords, job.fresh = self.function, self.keywords, self.fresh
        job.inputs, job.parent = inputs, self
        return job

    def type_for(self, call: Call) -> str:
        return "%s.call.%s" % (call.code.pack, self.type_name)

    def begin(self) -> bool:
        """Is called before calls are sent. Returns False if nobody wants them any more."""
        return True

    def measure(self, count: int, seconds: float) -> None:
        self.cost.add(count, seconds)

    def next_size(self, slots: int) -> int:
        """Returns how many calls the next task gets. slots is the number of tasks that can run at once."""
        seconds, measured = self.cost.seconds, self.cost.measured
        if self.has_fixed_tasks() or not measured:
            return self.chunksize or 1
        share = math.ceil(len(self.waiting) / slots / 2)  # gets smaller, so that the workers finish together
        # Each worker gets some, unless the calls are known to be too short for that.
        each = max(math.ceil(self.count / slots), SHORTEST_SHARE / seconds if self.cost.jobs >= TRUSTED else 0)
        least = min(SHORTEST / seconds, each)
        size, step = int(min(max(share, least), TARGET / seconds, measured * GROWTH, MAX_CALLS)), self.chunksize or 1
        return max(step, size + -size % step)

    def has_fixed_tasks(self) -> bool:
        return bool(self.chunksize) and not self.joins_chunks

    def pause(self) -> float:
        """Returns how many seconds to wait for more calls, because those so far are not worth a task."""
        if not self.is_growing or self.has_fixed_tasks() or not 0 < len(self.waiting) * self.cost.seconds < SHORTEST:
            return 0.0
        self.paused_at = self.paused_at or time.monotonic()
        return max(0.0, self.paused_at + SHORTEST - time.monotonic())

    def take(self, slots: int, limit: float) -> List[Call]:
        """Removes the calls for the next task, and returns them. Unless it is one, they have at most limit bytes."""
        count, waiting, earlier = self.next_size(slots), self.waiting, self.run.earlier
        count = count if earlier is None else min(count, MAX_KEYS * self.calls_per_key)
        first, self.paused_at = waiting.popleft(), 0.0
        calls, size, files = [first], first.size, first.files
        while waiting and len(calls) < count:
            call = waiting[0]
            if self.chunksize and call.number % self.chunksize == 0:
                is_full = size + call.size > MAX_BYTES or files + call.files > MAX_FILES
                if is_full or not self.joins_chunks or first.number % self.chunksize:
                    break
            if (size >= MAX_BYTES or files >= MAX_FILES) and (not self.chunksize or type(call.arguments) is Parcel):
                break
            if size + call.size > limit:
                self.is_cut = self.is_cut or call.number % (self.chunksize or 1) > 0
                break
            if call.number != first.number + len(calls) or call.code is not first.code:
                break
            if earlier is not None and call.key != calls[-1].key and call.key in earlier.places:
                break
            calls.append(waiting.popleft())
            size += call.size
            files += call.files
        return calls

    def fail(self, calls: List[Call], error: BaseException) -> None:
        """Delivers the same error for calls. A CancelledError means that they were never sent."""
        start = 0
        for end in range(1, len(calls) + 1):
            if end == len(calls) or calls[end].number != calls[end - 1].number + 1:
                self.deliver(calls[start].number, [None] * (end - start), dict.fromkeys(range(end - start), error))
                start = end


class Single(Calls):
    """One call with a future."""

    def __init__(self, name: str, run: Run, session: Any) -> None:
        future = self.future = Future()
        future._source = Source(session, self)
        self.has_begun = False

        def deliver(start: int, values: List[Any], errors: Dict[int, BaseException]) -> None:
            future._send = None
            if future._source is not None:
                future._source.end(errors.get(0))
            if errors:
                future.set_exception(errors[0])
                return
            future.set_result(values[0])
            # In a named run, the keys of later calls must not depend on how fast this one was.
            if type(values[0]) is not Remote and run.earlier is None:
                future._source = None

        super().__init__(name, run, deliver, 1)

    @property
    def source(self) -> Optional[Source]:
        return self.future._source

    def begin(self) -> bool:
        if not self.has_begun:
            self.has_begun = True
            self.is_cancelled = not self.future.set_running_or_notify_cancel()
        return not self.is_cancelled

    def measure(self, count: int, seconds: float) -> None:
        self.future.seconds = seconds

    def fail(self, calls: List[Call], error: BaseException) -> None:
        if isinstance(error, concurrent.futures.CancelledError):
            self.future.cancel()
        if self.begin():
            self.deliver(0, [None], {0: error})
