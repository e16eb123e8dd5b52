"""How many tasks are in the cluster at a time: enough that no worker waits for the next one."""

from __future__ import annotations

import collections
import heapq
import math
from typing import Deque, Dict, List, Optional, Set

from .calls import Task

FIRST_WINDOW = 2  # so many tasks are sent without asking for the size of the cluster
LEAST_PER_SLOT = 2  # one runs, and one waits at the node
NEAR_PER_SLOT = 16  # the limit unless the way to the cluster is long
MOST_PER_SLOT = 64
SLOTS_PER_BURST = 4  # a full window takes no tasks until it has room for one per so many slots: they share a request
AHEAD = 0.2  # so much work waits for each slot, in seconds; some workers may be much farther away than the nearest
TRIPS = 3  # or the work for so many round trips: under load, a task also waits for the requests before its own
SHORT = 0.005  # shorter tasks count as this long, in seconds
RECENT = 32  # tasks
MOST_AHEAD, MOST_AHEAD_BYTES = 5000, 64 << 20  # the tasks of a named run beyond the window, and their arguments
RAMP = 5.0  # how long it takes to get there, in seconds: the first calls may still show that all are short


class Pace:
    """Follows how long tasks take, and how long they are on their way."""

    def __init__(self) -> None:
        self.seconds: Deque[float] = collections.deque(maxlen=RECENT)
        self.trip = math.inf  # the shortest so far: the others include waiting, which a larger window would prolong
        self.per_slot = LEAST_PER_SLOT

    def add(self, seconds: float, total: float, is_large: bool) -> None:
        """Takes a task that has computed for seconds, and was answered after total. Large results wait on the disks of
        the cluster, so only those of the shortest tasks may be many."""
        self.seconds.append(math.inf if is_large and seconds >= SHORT else seconds)
        self.trip = min(self.trip, total - seconds)
        longest = max(SHORT, *self.seconds)
        waiting = max(min(AHEAD / longest, NEAR_PER_SLOT - 1), TRIPS * self.trip / longest)
        # It grows in steps, because the first tasks say little about the others.
        self.per_slot = max(LEAST_PER_SLOT, min(1 + round(waiting), self.per_slot + 1, MOST_PER_SLOT))


class Window:
    """Each place in it has the number of a worker."""

    def __init__(self, max_workers: Optional[int]) -> None:
        self.max_workers, self.pace = max_workers, Pace()
        self.capacity = 0  # how many tasks the cluster can run at once; 0 until that is known
        self.is_filling = True  # see SLOTS_PER_BURST
        self.is_pinned = False  # each number has processes of its own
        self.users: Dict[int, int] = {}  # how many tasks have each number
        self.blocked: Set[int] = set()  # the numbers of tasks that were sent before their inputs had ended
        self.free: List[int] = []  # a heap of the numbers that tasks have given back

    @property
    def is_limited(self) -> bool:
        """Whether it limits the tasks that run, and not only those that wait in the cluster."""
        return self.is_pinned or self.max_workers is not None

    @property
    def slots(self) -> int:
        """How many tasks can run at once, or 0 if that is unknown."""
        if self.is_pinned:  # with more numbers than the capacity, nodes would replace processes all the time
            return min(self.capacity, self.max_workers or self.capacity)
        return self.max_workers or self.capacity

    def has_room(self, is_quick: bool = False) -> bool:
        """Quick tasks do not wait at a node. Their calls wait here, and so share larger ones."""
        per_slot = 1 if is_quick else self.pace.per_slot
        size = self.slots if self.is_limited else per_slot * self.capacity or FIRST_WINDOW
        room = size - len(self.users) + len(self.blocked)
        burst = 0 if self.is_limited or is_quick else self.capacity // SLOTS_PER_BURST
        self.is_filling = room > (0 if self.is_filling else burst)
        return self.is_filling

    def enter(self, task: Task, after: Optional[Task], is_blocked: bool) -> None:
        """Gives a task a number. It takes over that of the task after."""
        if after is not None:
            after.has_successor = True
        task.worker = after.worker if after else heapq.heappop(self.free) if self.free else len(self.users) + 1
        self.users[task.worker] = self.users.get(task.worker, 0) + 1
        if is_blocked and after is None:
            self.blocked.add(task.worker)

    def leave(self, task: Task) -> None:
        self.users[task.worker] -= 1
        if not self.users[task.worker]:
            del self.users[task.worker]
            self.blocked.discard(task.worker)
            heapq.heappush(self.free, task.worker)
