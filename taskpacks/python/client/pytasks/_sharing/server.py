"""The program's side of shared objects. It unpickles what arrives, so nodes let only its user's calls post there."""

from __future__ import annotations

import contextlib
import json
import pickle
import queue
import threading
import time
import weakref
from typing import Any, Iterable

from .._base import runtime
from .._base.notices import tell
from .._engine.engine import busy
from .._program.pickling import PROTOCOL
from .._values.failures import ClusterError
from . import objects
from .remote import PASSED_ON, PIECE, WAIT, Operation, decode, encode, freeze, thaw

LOOK_EVERY, IDLE = 1.0, 10.0  # how often it asks whether an attempt still runs: with and without locks, in seconds
HOLD_BACK = 5.0  # how long a message waits for the files of its call, in seconds
MAX_REPLIES = 4 * PIECE  # in one request, in bytes
READS = ("__getattribute__", "__getitem__", "get")  # of one attribute or item
WRITES = ("__setattr__", "__setitem__")
HARMLESS = frozenset("""
    __add__ __contains__ __deepcopy__ __getattribute__ __getitem__ __iter__ __len__ __mul__ __or__ __reversed__ __rmul__
    __next__ __ror__ __str__ acquire copy count empty full get_lock get_obj get_value index is_set items keys locked
    qsize values
""".split())  # a call may repeat these, and wait, and the get of a dict or a Value
TERMINATED = "the pool was terminated"
WOULD_REPEAT = (
    "this call has changed a shared object (%s), and would have to run again, because it was lost or is retried. It"
    " fails instead, so that the change does not count twice: return the values, or start the program again"
)
LOST_UPDATE = (
    "two calls have changed a %s at the same time, so one change is lost and the result may be wrong. That is far more"
    " likely on a cluster than on one machine: read and write it while you hold a lock"
)
EARLY_MESSAGE = (
    "a call has written a file, and then used a queue or an event. Its files arrive only when it ends, so until then"
    " your program finds an old file or none: wait for the call's result before you read them"
)


class Server:
    """Serves the mailbox of this process on one cluster."""

    def __init__(self, nodes: Any) -> None:
        self.nodes, self.registry, self.lock = nodes, objects.registry, threading.Lock()
        self.path = "/mailboxes/" + self.registry.mailbox
        self.callers: dict[str, dict[tuple[int, str], Caller]] = {}  # by task, attempt and thread; guarded by lock
        self.is_listening = False  # guarded by lock
        self.replies: queue.SimpleQueue[Any] = queue.SimpleQueue()  # None ends the thread that sends them
        self.changes: dict[str, tuple[int, str]] = {}  # by task: the first attempt that has changed an object, and how
        self.lost: set[tuple[str, int]] = set()  # attempts whose locks are released
        self.stopped: set[str] = set()  # see stop; guarded by lock
        self.readers: dict[Caller, Any] = {}  # the object and the key that each has read last; guarded by lock
        self.parts: weakref.WeakKeyDictionary[Any, dict[Any, Any]] = weakref.WeakKeyDictionary()  # see outcome_of

    def listen(self) -> None:
        """Takes requests for as long as a pool has work."""
        with self.lock:
            if not self.is_listening:
                start(self.take_requests)
                start(self.send_replies)
            self.is_listening = True

    def take_requests(self) -> None:
        while True:
            for request in self.post([], wait=True):
                thread, _, number = request["id"].partition("-")
                with self.lock:
                    callers, key = self.callers.setdefault(request["task"], {}), (request["attempt"], thread)
                    try:
                        callers[key] = callers.get(key) or Caller(self, request["task"], key)
                        callers[key].receive(int(number), request)
                    except RuntimeError as err:  # there can be no further thread
                        self.refuse(request["id"], err)
            with self.lock:
                if not busy:
                    self.is_listening = False
                    return self.replies.put(None)

    def send_replies(self) -> None:
        replies: list[dict[str, str]] = []
        while reply := self.replies.get():
            replies.append(reply)
            if self.replies.empty() or sum(len(one["data"]) for one in replies) >= MAX_REPLIES:
                self.post(replies, wait=False)
                replies = []

    def post(self, replies: list[dict[str, str]], wait: bool) -> Any:
        """After an error, the workers ask again."""
        try:
            body = json.dumps({"replies": replies, "wait": wait}).encode()
            return self.nodes.request("POST", self.path, body, wait=WAIT).get("requests") or []
        except ClusterError as err:
            tell("calls cannot reach the shared objects of this program at the moment: %s" % err)
            time.sleep(LOOK_EVERY)
            return []

    def stop(self, tasks: Iterable[str]) -> set[str]:
        """Makes the operations of some tasks raise SystemExit. Returns those among them that have used an object."""
        with self.lock:
            stopped = self.callers.keys() & set(tasks)
            self.stopped |= stopped
            for caller in (caller for task in stopped for caller in self.callers[task].values()):
                self.refuse(caller.latest, SystemExit(TERMINATED))
        return stopped

    def refuse(self, id: str, error: BaseException) -> None:
        self.replies.put({"id": id, "data": encode((pickle.dumps(freeze([None, error]), PROTOCOL), True))})

    def end(self, task: str, attempt: int, has_returned: bool, runs_again: bool) -> RuntimeError | None:
        """Takes the end of a task, after its files have arrived. Returns the error for its calls if a change would
        count twice. has_returned says that its last attempt has an answer."""
        with self.lock:
            callers = list(self.callers.get(task, {}).values())
            has_returned = has_returned and task not in self.stopped  # it could not release its locks
            self.stopped.discard(task)
        for caller in callers:
            has_messages = caller.held_back_at is not None
            caller.inbox.put(not has_returned or caller.attempt < attempt)
            if has_messages:  # the program expects them when it has the result
                caller.thread.join(HOLD_BACK)
        changed_in, how = self.changes.pop(task, (0, ""))
        return RuntimeError(WOULD_REPEAT % how) if how and (runs_again or changed_in < attempt) else None


class Caller:
    """Acts for one thread of a worker during one attempt. Locks belong to threads, so it has its own."""

    def __init__(self, server: Server, task: str, key: tuple[int, str]) -> None:
        self.server, self.task, self.key, self.attempt = server, task, key, key[0]
        self.inbox: queue.SimpleQueue[Any] = queue.SimpleQueue()  # requests; at the end, whether the attempt is lost
        self.number, self.reply = 0, {"id": ""}  # of the latest request; the latest reply
        self.latest = ""  # the id of that request
        self.incoming, self.outgoing = bytearray(), b""
        self.locks: list[Any] = []  # each as often as it has acquired it
        self.iterators: list[Any] = []  # those that it has returned
        self.held_back: list[Operation] = []
        self.held_back_at: float | None = None
        self.place: Any = None  # what it has read last, even if another caller has written it since
        self.thread = start(self.run)

    def receive(self, number: int, request: dict[str, str]) -> None:
        if self.task in self.server.stopped:
            self.server.refuse(request["id"], SystemExit(TERMINATED))
        elif number > self.number:
            self.number, self.latest = number, request["id"]
            self.inbox.put(request)
        elif self.reply["id"] == request["id"]:
            self.server.replies.put(self.reply)

    def run(self) -> None:
        while type(request := self.next_request()) is dict:
            self.reply = {"id": request["id"], "data": encode(self.answer(*decode(request["data"])))}
            self.server.replies.put(self.reply)
        if request:
            self.server.lost.add((self.task, self.attempt))
        for lock in self.locks[::-1] if request else ():
            with contextlib.suppress(Exception):  # its manager has gone, or somebody else has released it
                lock.release()
        self.deliver()
        with self.server.lock:
            self.server.readers.pop(self, None)
            del self.server.callers[self.task][self.key]
            if not self.server.callers[self.task]:
                del self.server.callers[self.task]

    def next_request(self) -> Any:
        while True:
            if self.held_back_at is not None and time.monotonic() - self.held_back_at > HOLD_BACK:
                self.deliver(is_early=True)
            with contextlib.suppress(queue.Empty):
                return self.inbox.get(timeout=LOOK_EVERY if self.locks or self.held_back else IDLE)
            is_lost = self.is_lost()
            if is_lost or is_lost is not None and not self.held_back:  # its files may still be on their way
                return is_lost

    def is_lost(self) -> bool | None:
        """Reports whether the attempt has ended without an answer. Returns None while it runs."""
        try:
            task = self.server.nodes.request("GET", "/task/" + self.task)
        except ClusterError as err:
            task = {"attempt": self.attempt, "status": "SUCCESS" if err.status == 404 else "STARTED"}
        is_latest, status = task["attempt"] == self.attempt, task["status"]
        if task["attempt"] < self.attempt or is_latest and status == "STARTED":  # the answer may be old
            return None
        has_returned = is_latest and (status == "SUCCESS" or task.get("reason") == "error")
        return not has_returned or self.task in self.server.stopped

    def answer(self, offset: int, piece: bytes | None, is_last: bool) -> tuple[bytes, bool]:
        if piece is not None:
            self.incoming[offset:] = piece
            if not is_last:
                return b"", False
            operation, self.incoming, offset = Operation(*pickle.loads(self.incoming)), bytearray(), 0
            self.outgoing = pickle.dumps(self.outcome_of(operation), PROTOCOL)
        return self.outgoing[offset:offset + PIECE], offset + PIECE >= len(self.outgoing)

    def outcome_of(self, operation: Operation) -> list[Any]:
        def share(part: Any) -> Any:
            """A proxy that an object returns lasts as long as that. Each is new, so the first stands for all."""
            if part is not target and objects.is_shareable(part):
                if hasattr(type(part), "__next__"):
                    self.iterators.append(part)
                else:
                    part = self.server.parts.setdefault(target, {}).setdefault(vars(part).get("_id", id(part)), part)
            return objects.reduce(part)

        try:
            target = self.server.registry.objects[operation.number]
            if getattr(type(target), "cancel_join_thread", None) and getattr(target, "_thread", 0) is None:
                target.cancel_join_thread()  # or the program would wait at its end until somebody reads what calls put
            return freeze([self.carry_out(target, operation), None], share)
        except Exception as err:
            with contextlib.suppress(Exception):
                return freeze([None, err])
            return freeze([None, RuntimeError("%s: %s" % (type(err).__name__, err))])

    def carry_out(self, target: Any, operation: Operation) -> Any:
        server, method = self.server, operation.method
        changed_in, how = server.changes.get(self.task, (self.attempt, ""))
        if changed_in < self.attempt:
            raise RuntimeError(WOULD_REPEAT % how)
        if (self.task, self.attempt) in server.lost:
            raise RuntimeError("this call is lost or cancelled, so its locks are released")
        is_own_release = method == "release" and any(lock is target for lock in self.locks)
        is_read = method == "get" and not hasattr(type(target), "put") or method == "wait" and hasattr(target, "is_set")
        if not (method in HARMLESS or is_read or is_own_release or operation.is_initializer):
            server.changes.setdefault(self.task, (self.attempt, "%s.%s" % (type(target).__name__, method)))
        if method == PASSED_ON:
            return None
        if operation.has_file:
            self.held_back.append(operation)
            self.held_back_at = self.held_back_at or time.monotonic()
            return None
        if self.held_back and not is_own_release:  # nothing may overtake them, or wait for an answer to them
            self.deliver(is_early=True)
        args, kwargs = thaw(operation.arguments, is_worker=False)
        if method in READS + WRITES:
            self.check_update(target, (operation.number, repr(args[:1])), method)
        value = getattr(target, *args) if method == "__getattribute__" else self.call(target, method, args, kwargs)
        if method == "acquire" and value:
            self.locks.append(target)
        elif is_own_release:
            self.locks.remove(target)
            self.place = None
        return value

    def call(self, target: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Waits in steps, so that a call that has gone keeps no lock, and takes no item from a queue."""
        sign = {"acquire": "__enter__", "get": "qsize", "wait": "is_set"}.get(method)  # of a class with a timeout
        is_endless = not kwargs and (not args or len(args) == 1 and args[0] is True and method != "wait")
        if not (sign and hasattr(type(target), sign) and is_endless):
            return getattr(target, method)(*args, **kwargs)
        while self.inbox.empty() and self.task not in self.server.stopped:
            with contextlib.suppress(queue.Empty):
                if (value := getattr(target, method)(timeout=LOOK_EVERY)) or method == "get":
                    return value
            if self.locks and self.is_lost():
                break
        raise RuntimeError("the call no longer waits")

    def deliver(self, is_early: bool = False) -> None:
        """Carries out the signals that it has held back."""
        if self.held_back and is_early:
            tell(EARLY_MESSAGE)
        for operation in self.held_back:
            try:
                args, kwargs = thaw(operation.arguments, is_worker=False)
                getattr(self.server.registry.objects[operation.number], operation.method)(*args, **kwargs)
            except Exception as err:
                tell("a message of a call could not be delivered: %s: %s" % (type(err).__name__, err))
        time.sleep(0.01 if self.held_back else 0)  # a Queue has a thread that passes them on
        self.held_back, self.held_back_at = [], None

    def check_update(self, target: Any, place: Any, method: str) -> None:
        """Notices that another call has written between the read and the write of `counter.value += 1`."""
        with self.server.lock:
            readers = self.server.readers
            if readers.pop(self, None) is None and method in WRITES and place == self.place:
                tell(LOST_UPDATE % type(target).__name__)
            for other in [other for other in readers if readers[other] == place] if method in WRITES else ():
                del readers[other]
            self.place = place if method in READS else None
            if self.place is not None:
                readers[self] = place


def start(function: Any) -> threading.Thread:
    thread = threading.Thread(target=function, name="pytasks shared objects", daemon=True)
    thread.start()
    return thread


servers: dict[Any, Server] = {}  # by cluster, and by call where those share a process


def server_for(nodes: Any) -> Server:
    """Two servers would each carry out a repeated request, so a new connection to a cluster gets the old one."""
    server = servers.setdefault((*nodes.addresses, runtime.scope()), Server(nodes))
    server.nodes = nodes
    return server


runtime.register_at_fork(after_in_child=servers.clear)
