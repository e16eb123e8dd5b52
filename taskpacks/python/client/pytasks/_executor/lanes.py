"""Carries short calls to open tasks, so that they need no commit. node/executor/open.go is the node's side.

A lane is a thread with one open task at a time. It takes the next waiting calls only when that task has started, so no
call waits for one lane while another is idle.

If the node gives no result, the calls follow the open task like an ordinary one. Its outcome is theirs, or else shows
that they have not run. So they never run in two places. After anything unusual, all calls use ordinary tasks for a
while."""

from __future__ import annotations

import collections
import contextlib
import http.client
import itertools
import os
import threading
import time
import weakref
from typing import Any, Deque, Dict, Optional, Set

from .._calls import cancel
from .._calls.future import TaskFuture
from .._calls.submission import Submission, post, write_object
from .._transport import shortcut
from .._transport.connection import ANSWER_TIMEOUT
from .._values.failures import ClusterError

LEVEL = 6  # from this cluster level on, tasks can be open
MAX_LANES = 32  # more would not help, because one program cannot serve them
MAX_SIZE = 60 << 10  # of a request, in bytes; nodes take 64 KiB
USE_FOR = 0.9  # a node takes requests for a second
IDLE = 0.05  # how long a lane keeps its CPU without calls, in seconds
PAUSE = 1.0  # how long ordinary tasks are used after something unusual, in seconds

serials = itertools.count(1)


class Carried(TaskFuture):
    """The future of a request. It becomes that of an ordinary task if no lane takes it."""

    line: Optional[Line] = None  # while it waits there
    carrier = ""  # the id of the open task that may have got it
    is_direct = False  # its result is not that task's outcome
    weight = 1  # how many calls of the program it has

    def __init__(self, lanes: Lanes, queue: Any) -> None:
        super().__init__(queue)
        self.lanes, self.serial = lanes, next(serials)

    def is_missed(self) -> bool:
        """Reports whether the open task has ended without running it. The worker repeats the serial."""
        is_followed = self.carrier and not self.is_direct and self._status == "SUCCESS"
        return bool(is_followed) and (self.result() or {}).get("serial") != self.serial

    def leave_line(self) -> bool:
        with self.lanes.lock:
            line, self.line = self.line, None
            if line is not None:
                line.waiting.remove(self)
        if line is not None:
            self._set_cancelled()
        return line is not None

    def become_ordinary(self) -> None:
        self.line = None
        try:
            self.queue.submitter.add(self)
            self.queue.submitter.hurry()
        except Exception as err:  # such as too many threads
            self.fail(err)

    def cancel(self) -> bool:
        if not self.leave_line() and self.carrier and not self.done():
            self._id = self.carrier
        return bool(super().cancel())

    def _withdraw(self) -> bool:
        return self.leave_line() or not self.carrier and bool(super()._withdraw())

    def _has_started(self) -> bool:
        return self.line is None and bool(self.carrier or super()._has_started())

    def _send(self, timeout: Optional[float]) -> None:
        if self.line is None and not self.carrier:
            super()._send(timeout)


class Line:
    """The requests that can go to the same open tasks. The lock of Lanes guards it."""

    def __init__(self, opener: Submission, lock: Any) -> None:
        self.opener, self.changed = opener, threading.Condition(lock)
        self.waiting: Deque[Carried] = collections.deque()
        self.lanes: Set[threading.Thread] = set()
        self.busy = 0  # how many of them have a request
        self.is_wanted = True  # otherwise, lanes end as soon as nothing waits

    def spare(self) -> int:
        """Returns how many lanes remain if each waiting request gets one. It is negative if some get none."""
        return len(self.lanes) - self.busy - len(self.waiting)


class Lanes:
    """Those of all pools that use one cluster, because they compete for its CPUs."""

    def __init__(self, nodes: Any) -> None:
        self.nodes, self.lock, self.process = nodes, threading.RLock(), os.getpid()
        self.lines: Dict[Any, Line] = {}  # those that have lanes
        self.resumes_at = 0.0

    def is_paused(self) -> bool:
        return time.monotonic() < self.resumes_at

    def add(self, sent: Carried, files: str, slots: int) -> bool:
        """Returns False if a request needs an ordinary task. files is the JSON of the list of its files, and slots how
        many of its kind the cluster can run."""
        request = sent.request
        if not slots or request.size > MAX_SIZE or self.is_paused():
            return False
        options = {name: text for name, text in request.options.items() if name != "calls"}
        key = request.type, request.args["workers"], files, *options.values()
        with self.lock:
            line = self.lines.get(key)
            if line is None:
                args = {**request.args, "call": '"short calls"', "data": '{"files":%s}' % files}
                line = Line(Submission(request.type, args, {**options, "open": "true"}), self.lock)
            is_served = line.spare() > 0 or len(line.lanes) >= slots
            if not is_served and not self.add_lane(key, line, slots):
                return False
            sent.line, line.is_wanted = line, True
            line.waiting.append(sent)
            line.changed.notify()
        return True

    def add_lane(self, key: Any, line: Line, slots: int) -> bool:
        count = sum(len(other.lanes) for other in self.lines.values() if other.is_wanted)
        if count >= slots:  # functions would take the CPUs from each other, which is slower than ordinary tasks
            self.resumes_at = time.monotonic() + PAUSE
        thread = threading.Thread(target=self.run, args=(key, line), name="pytasks lane", daemon=True)
        if count >= min(slots, MAX_LANES) or not cancel.start(thread):
            return False
        self.lines[key] = line
        line.lanes.add(thread)
        return True

    def release(self, workers: Optional[str] = None) -> None:
        """Ends the idle lanes, or those of one pool, because other tasks may need their CPUs."""
        with self.lock:
            for line in self.lines.values():
                if workers in (None, line.opener.args["workers"]):
                    line.is_wanted = False
                    line.changed.notify_all()

    # ---- The thread of a lane ----

    def run(self, key: Any, line: Line) -> None:
        lane = threading.current_thread()
        with self.lock:
            if lane not in line.lanes:  # Ctrl-C has interrupted add_lane
                return
        while True:
            is_usual = False
            with contextlib.suppress(Exception):  # an ordinary task gets the same error, or avoids it
                is_usual = self.use_task(line)
            with self.lock:
                line.lanes.remove(lane)
                if not is_usual:
                    self.resumes_at = time.monotonic() + PAUSE
                if line.spare() < 0 and not self.is_paused():
                    line.lanes.add(lane)
                    continue
                while line.spare() < 0:
                    line.waiting.popleft().become_ordinary()
                if not line.lanes:
                    del self.lines[key]
                return

    def use_task(self, line: Line) -> bool:
        """Opens a task, and sends it requests until its time is up or none comes. Returns False after anything else."""
        line.opener.wait_for_values(self.nodes)
        (id,) = post(self.nodes, [line.opener.with_names(self.nodes)])["ids"]
        path, reply = "/task/%s/requests" % id, {}  # type: (str, Dict[str, Any])
        try:
            while (reply := self.exchange(path, "{}")).get("waiting") and line.waiting:
                pass
        finally:
            if not reply.get("open"):
                self.nodes.read("POST", "/task/%s/cancel?running=finish" % id, b"", patience=0)
        if not reply.get("open"):
            return bool(reply.get("waiting"))
        end = time.monotonic() + USE_FOR
        for number in itertools.count(1):
            sent = self.take(line, id, end)
            if sent is None:
                break
            if not self.carry(line, sent, path, number):
                return False
        self.exchange(path, '{"number":%d}' % number)
        return True

    def take(self, line: Line, id: str, end: float) -> Optional[Carried]:
        with self.lock:
            line.changed.wait_for(lambda: line.waiting or not line.is_wanted, IDLE)
            if not line.waiting or time.monotonic() > end:
                line.changed.notify()  # another lane may take it
                return None
            sent = line.waiting.popleft()
            sent.carrier, sent.line, line.busy = id, None, line.busy + 1
            return sent

    def carry(self, line: Line, sent: Carried, path: str, number: int) -> bool:
        """Returns whether the node has sent the result. Otherwise, the future follows the open task."""
        reply: Any = {}
        with contextlib.suppress(Exception):
            args = write_object(sent.request.with_names(self.nodes).args)
            reply = self.exchange(path, '{"number":%d,"calls":%d,"args":%s}' % (number, sent.weight, args))
        with self.lock:  # before the program can make its next call
            line.busy -= 1
            sent.is_direct = "result" in reply
            if not sent.is_direct:
                self.resumes_at = time.monotonic() + PAUSE
        sent.queued(sent.carrier)
        if sent.is_direct:
            reply.update(id=sent.carrier, status="SUCCESS")
            sent.finish(reply)
        else:
            sent.queue.watcher.add([sent])
        return sent.is_direct

    def exchange(self, path: str, body: str) -> Any:
        """Sends a request once, and returns the reply, or {}."""
        nodes, data, text = self.nodes, body.encode(), None
        nodes.keep_token_valid()
        if shortcut.is_possible(nodes):
            text = shortcut.exchange(nodes, "POST", path, data, shortcut.EXACT)
        else:
            with contextlib.suppress(OSError, http.client.HTTPException, ClusterError):
                response = nodes.send(nodes.in_turn()[0], "POST", path, data, None, 0, ANSWER_TIMEOUT)
                text = response.finish()
                text = text if response.status == 200 else None
        return {} if text is None else nodes.decode(text)


_lanes: weakref.WeakKeyDictionary[Any, Lanes] = weakref.WeakKeyDictionary()


def lanes_of(queue: Any) -> Lanes:
    if queue not in _lanes or _lanes[queue].process != os.getpid():
        _lanes[queue] = Lanes(queue.nodes)
    return _lanes[queue]
