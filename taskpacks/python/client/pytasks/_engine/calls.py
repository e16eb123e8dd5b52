"""Calls, the jobs that they belong to, and the tasks that carry them. Only the engine's thread changes them, once it
has got them."""

from __future__ import annotations

import base64
import collections
import hashlib
import math
from typing import Any, Callable, Deque, List, Optional, Sequence, Tuple

# The stages of a call. It is held while it waits for its inputs, and waiting while it only lacks room in the window.
# An input that another engine or no engine has is outside until it ends.
HELD, WAITING, SENT, OUTSIDE, ENDED = "held", "waiting", "sent", "outside", "ended"

TARGET = 0.2  # how long an automatic chunk should take, in seconds
# On a large cluster, it takes so much for each slot, because each task costs the program CPU time. But a task that
# another user waits for must end within a second.
TARGET_PER_SLOT, MAX_TARGET = 0.004, 0.9
QUICK = 0.1  # commits are a notable part of a job that the cluster finishes in this time, in seconds
TARGET_AHEAD = 0.1  # the same beyond the window: the program may be gone when a worker hands calls back
SHORTEST = 0.02  # a shorter chunk is not worth a task, in seconds
SHORTEST_SHARE = 0.004  # the same if workers would be idle otherwise
TRUSTED = 8  # after so many maps of a function, the next one is expected to be like the last
FAILS_EVERYWHERE = 256  # after so many failures in a row, the calls are to blame
GROWTH = 16  # a chunk has at most so many times the calls that have been measured
MAX_CALLS = 50_000  # in an automatic chunk
MAX_BYTES = 4 << 20  # no more calls join a task after so many
MAX_FILES = 400  # the same; the cluster takes 1,000
MAX_MARK_KEYS = 64  # see Basis in _runs/basis.py
MAX_KEYS = 999 - MAX_MARK_KEYS  # the cluster takes 1,000 for a task, and one is its token


def key_of(description: bytes) -> str:
    """Returns a digest in the form that the cluster stores for a named run."""
    return base64.urlsafe_b64encode(hashlib.sha256(description).digest()[:16])[:22].decode()


def target_for(slots: int) -> float:
    return min(max(TARGET, TARGET_PER_SLOT * slots), MAX_TARGET)


class Call:
    """The defaults are attributes of the class, because a map may have millions of calls."""

    job: Any = None
    stage = WAITING
    weight = 1  # how many calls of the program it is, such as those in a batch of joblib
    future: Any = None  # None in a map
    task: Any = None  # the Task that has it, or has had it
    error: Optional[BaseException] = None  # why it has failed, or must not run
    key = ""  # finds its result in a named run
    draft: Any = None  # the Summary of its arguments; once it has a key, the Draft of that if it has inputs
    marks: Sequence[str] = ()  # more keys for its task, from which a later start learns what has changed
    losses = 0  # how often a task has had it in vain, because a value was lost
    origin = ""  # names its result in the keys of its readers: equal calls need not have equal results

    inputs: Sequence[Call] = ()  # the calls whose results it takes
    unavailable = unfinished = 0  # of those
    readers: Optional[List[Call]] = None  # the calls that take its result
    is_available = False  # its readers can be sent: they name its task, or take its value along
    awaits_inputs = False  # it is not sent before they have ended here, because it needs the files that they write
    is_alone = False  # it gets a task of its own, although it has no inputs
    value: Any = None  # what Adapter.freeze has made of its result, if readers cannot name its task

    def __init__(
        self, number: int, code: Any, arguments: Any, preview: str = "", size: int = 64, files: int = 0
    ) -> None:
        """number is its place in a map. Only calls with the same code share a task. size is in bytes."""
        self.number, self.code, self.arguments = number, code, arguments
        self.preview, self.size, self.files = preview, size, files


class Task:
    """The calls that travel together."""

    size = 0  # of its calls, in bytes, if it is from Job.take
    worker = 1  # the number that its process has; only a successor in the cluster has the same
    has_successor = False  # a task that waits for this one has taken over its number
    is_passable = False  # its result is that of one call, so another task can name it as an input
    is_quick = False  # it may be a request to an open task, which has no record of its own
    is_finished = False  # the cluster is done with it
    is_withdrawn = False  # it was cancelled before it had started; any thread may set this
    is_parked = False  # it has finished before its inputs have ended here
    dropped_by: Optional[BaseException] = None  # the error for the calls that it does not run
    delivered = 0  # how many calls have left it with their results while it ran
    token = ""  # its last key in a named run, which no other task has

    # These belong to the Adapter.
    future: Any = None  # the TaskFuture, until its answer is read
    id = ""  # in the cluster, from then on
    sent_at = seconds = 0.0  # seconds is how long its calls have taken
    changed = 0  # the size of what it has changed in its folder, in bytes
    printer: Any = None
    named: Sequence[Task] = ()  # the tasks whose results it takes, until its answer is read
    has_ephemeral = False  # its large values may have a single copy
    is_void = False  # a value was lost, so its calls run again
    reports_after = 0.0  # when its worker says which calls it will not start, in seconds; 0 if it never does
    is_followed = False
    files: Optional[str] = None  # the JSON of the files that a request of it would need; None if it cannot be one
    counted = running = 0  # how many calls that may leave it the cluster counts; how many of them it still has
    failed_at: Optional[int] = None  # how many calls of the program had succeeded within its only call

    def __init__(self, job: Any, calls: List[Call], earlier: Any = None, positions: Sequence[int] = ()) -> None:
        """earlier is the task of an earlier start that has these calls, at these positions."""
        self.job, self.calls, self.earlier, self.positions = job, calls, earlier, positions
        self.withdrawn: List[Call] = []  # the calls to cancel if the task is revoked; any thread may add one

    def keys(self) -> List[str]:
        """Returns its keys in a named run. The rest of a chunk that was cut has none, so all of that runs again."""
        keys = [call.key for call in self.calls if call.number % self.job.calls_per_key == 0]
        keys += self.calls[0].marks
        return [*keys, self.token] if self.token else keys


class Cost:
    """How long the calls of a function take."""

    def __init__(self) -> None:
        self.jobs = 0
        self.measured = 0  # how many have run
        self.seconds = 0.0  # for one of the latest
        self.most = MAX_CALLS  # in a task; fewer while workers hand calls back because of large results
        self.failed = 0  # how many have failed since the last task in which one succeeded

    @property
    def suspects_node(self) -> bool:
        """Whether failures may be those of one sick node. They then do not show how long the calls take, and must not
        take the rest of a chunk with them."""
        return self.failed < FAILS_EVERYWHERE

    def add(self, count: int, seconds: float) -> None:
        latest = max(seconds / count, 1e-7)
        self.seconds = max(latest, (latest + self.seconds) / 2)  # reacts to slow calls at once
        self.measured += count


class Job:
    """Calls of one function that may share tasks: those of a map, or those that have a future each."""

    has_futures = False
    is_eager = False  # its calls get a task each, and do not wait for the window
    is_task = False  # the future of a call is that of its task, so the engine is done with a call once it is sent
    goes_ahead = False  # its tasks may exceed the window, because the cluster limits how many of them run
    joins_chunks = False  # short chunks may share a task, in which each gets its own copy of the function
    has_lanes = False  # its calls may go to open tasks
    is_cut = False  # a chunk was too large to be sent in one piece
    parent: Optional[Job] = None  # the map that its only call is from

    def __init__(self, run: Any, chunksize: Optional[int]) -> None:
        self.run, self.chunksize, self.calls_per_key = run, chunksize, chunksize or 1
        self.waiting: Deque[Call] = collections.deque()  # some may have left that stage
        self.count = 0  # of the calls so far; with futures, of those that wait together
        self.cost = Cost()

    def place_of(self, call: Call) -> Optional[Tuple[Any, int]]:
        """Returns the task of an earlier start that has a call, and the position of its key there."""
        return None

    def key_with_inputs(self, call: Call) -> str:
        """Returns the key of a call whose inputs are available."""
        return key_of(repr((call.key, [input.origin for input in call.inputs])).encode())

    def splits(self, call: Call) -> bool:
        """Reports whether a chunk of the program may be divided before this call, because of its size."""
        return False

    def has_fixed_tasks(self) -> bool:
        return bool(self.chunksize) and not self.joins_chunks

    def wants_more(self) -> bool:
        """Reports whether one call is too short to be worth a task."""
        return not self.has_fixed_tasks() and 0 < self.cost.seconds < SHORTEST_SHARE

    def is_quick(self, call: Call, slots: int) -> bool:
        """Reports whether the next task, which begins with a call, should go to an open task."""
        is_plain = self.has_lanes and not (call.inputs or call.is_alone or call.losses or call.files)
        return is_plain and 0 < self.cost.seconds * math.ceil(max(1, self.count) / max(1, slots)) < QUICK

    def first(self) -> Optional[Call]:
        while self.waiting and self.waiting[0].stage != WAITING:
            self.waiting.popleft()
        return self.waiting[0] if self.waiting else None

    def next_size(self, slots: int, is_ahead: bool = False) -> int:
        """Returns how many calls the next task gets. slots is the number of tasks that can run at once, or 0."""
        seconds, measured = self.cost.seconds, self.cost.measured
        if self.has_fixed_tasks() or not measured or not slots:
            return self.chunksize or 1
        target = target_for(slots)
        # This shrinks, so that the workers finish together. On a large cluster, the program could not send so many.
        share = math.ceil(len(self.waiting) / slots / (2 if target == TARGET else 1))
        # Each worker gets some, unless the calls are known to be too short for that.
        each = max(math.ceil(self.count / slots), SHORTEST_SHARE / seconds if self.cost.jobs >= TRUSTED else 0)
        least = min(SHORTEST / seconds, each)
        wanted = TARGET_AHEAD / seconds if is_ahead else min(max(share, least), target / seconds)
        size = int(min(wanted, measured * GROWTH, self.cost.most))
        step = self.chunksize or 1
        return max(step, size + -size % step)

    def task_for(self, call: Call) -> Task:
        """Returns a task for a call. Others may still join it."""
        call.stage, place = SENT, self.place_of(call) if call.key else None
        return Task(self, [call], place[0], [self.position_at(place[1], call)]) if place else Task(self, [call])

    def position_at(self, key: int, call: Call) -> int:
        return key * self.calls_per_key + call.number % self.calls_per_key

    def take(
        self, slots: int, max_bytes: float, following: Callable[[], Optional[Call]], is_ahead: bool = False
    ) -> Task:
        """Returns the task for the next waiting calls. Unless it is one, they have at most max_bytes. following returns
        the next call that may join."""
        count, first = self.next_size(slots, is_ahead), self.first()
        assert first is not None
        task, size, files, step = self.task_for(first), first.size, first.files, self.chunksize
        calls, positions = task.calls, list(task.positions)
        if first.key:
            count = MAX_CALLS * self.calls_per_key if task.earlier else min(count, MAX_KEYS * self.calls_per_key)
        while len(calls) < count and not first.is_alone and not first.inputs:
            call = following()
            if call is None or call.job is not first.job or call.code is not first.code or call.is_alone or call.inputs:
                break
            if not self.has_futures and call.number != first.number + len(calls):
                break
            place = self.place_of(call) if call.key else None
            if task.earlier:
                if place is None or place[0] != task.earlier:
                    break
                positions.append(self.position_at(place[1], call))
            elif place is not None and call.key != calls[-1].key:
                break
            elif step and call.number % step == 0 and (
                not self.joins_chunks or first.number % step or size + call.size > MAX_BYTES
                or files + call.files > MAX_FILES
            ):
                break
            elif (size >= MAX_BYTES or files >= MAX_FILES) and (not step or self.splits(call)):
                break
            elif size + call.size > max_bytes:
                self.is_cut = self.is_cut or call.number % (step or 1) > 0
                break
            call.stage = SENT
            calls.append(call)
            size, files = size + call.size, files + call.files
        task.positions, task.size = positions, size
        return task
