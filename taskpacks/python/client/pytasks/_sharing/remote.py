"""The worker's side of a shared object.

An operation is a pickle of Operation, and its outcome one of (value, error). Both travel in pieces. A request has the
pickle of (offset, piece, is_last), where the piece None asks for more of the outcome. Its reply has that of
(piece, is_last). The id of a request is that of its thread and a number, so the program can tell repetitions."""

from __future__ import annotations

import binascii
import contextlib
import functools
import importlib
import itertools
import json
import os
import pickle
import threading
import time
from typing import Any, Callable, NamedTuple

from .._api.cluster import cluster
from .._base import runtime
from .._program import pickling
from .._transport.connection import is_temporary
from .._values.failures import ClusterError
from . import objects
from .files import looks, names_file
from .objects import Handle

PIECE = 900 << 10  # nodes take 1 MiB
WAIT = 5  # how long a node waits for the reply, in seconds
ABSENT = 600  # how long the program may stay away, as a laptop does that changes its network; in seconds
INITIALIZER_WAIT = 10  # in seconds
# These return nothing, so they can take effect later. Each has its number of arguments, and a method of its class.
SIGNALS = {"put": (1, "empty"), "set": (0, "is_set"), "task_done": (0, "empty")}
PASSED_ON = "given_to_a_pool"  # counts as a change, because the calls of that pool may make some
STARVED = (
    "the initializer has waited %d s for %s. On a cluster, workers start only for calls, and more of them may come and"
    " go than the pool has: do this in the calls instead"
)


class Operation(NamedTuple):
    number: int  # of the object
    method: str
    arguments: list[Any]  # see freeze
    is_initializer: bool
    has_file: bool  # it is one of SIGNALS, and may tell the program to read a file that has not arrived


class Line(threading.local):
    """The requests of one thread, which owns the locks that it acquires."""

    process = 0

    def next_id(self) -> str:
        if self.process != os.getpid():
            self.process, self.name, self.numbers = os.getpid(), os.urandom(8).hex(), itertools.count(1)
        return "%s-%d" % (self.name, next(self.numbers))


line = Line()


class Remote:
    """Stands for an object of the program. Each kind has a subclass with its methods."""

    _handle: Handle

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return getattr(importlib.import_module(self._handle.module), self._handle.name, type(self))

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError("%r has no %s on the cluster, because the object is in your program" % (self, name))
        return operate(self._handle, "__getattribute__", name)

    def __setattr__(self, name: str, value: Any) -> None:
        operate(self._handle, "__setattr__", name, value)

    def __delattr__(self, name: str) -> None:
        operate(self._handle, "__delattr__", name)

    def _pass_on(self) -> None:
        operate(self._handle, PASSED_ON)

    def __reduce_ex__(self, protocol: Any) -> Any:
        return attach, tuple(self._handle)

    def __deepcopy__(self, memo: Any) -> Any:
        return operate(self._handle, "__deepcopy__", {})

    def __repr__(self) -> str:
        return "<%s in the program>" % self._handle.name

    def __str__(self) -> str:
        return str(operate(self._handle, "__str__"))


def forwarder(name: str) -> Callable[..., Any]:
    return lambda self, /, *args, **kwargs: operate(self._handle, name, *args, **kwargs)


@functools.lru_cache(maxsize=None)
def class_with(methods: tuple[str, ...]) -> type:
    members: dict[str, Any] = {name: forwarder(name) for name in methods}
    if "__enter__" in members and "acquire" in members:
        members.update(__enter__=forwarder("acquire"), __exit__=lambda self, *_: self.release())
    if "wait_for" in members:  # the predicate belongs to the worker
        members["wait_for"] = threading.Condition.wait_for
    if "get_lock" in members:  # it never changes, and most calls ask for it again and again
        members["get_lock"] = functools.lru_cache(maxsize=64)(members["get_lock"])
    if "put" in members and "close" in members:  # these end only the calling process's use of a queue
        members.update(dict.fromkeys(["close", "join_thread", "cancel_join_thread"], lambda self: None))
    return type("Remote", (Remote,), {**members, "__module__": __name__})


def attach(*fields: Any) -> Any:
    """Returns the object of a Handle if this process has it, and otherwise a stand-in."""
    handle = Handle(*fields)
    if handle.mailbox == objects.registry.mailbox:
        return objects.registry.objects[handle.number]
    looks.install()
    remote: Any = object.__new__(class_with(handle.methods))
    vars(remote)["_handle"] = handle
    return remote


def operate(handle: Handle, method: str, /, *args: Any, **kwargs: Any) -> Any:
    is_initializer = not getattr(getattr(runtime.runtime, "calls", None), "is_initialized", True)
    arguments = freeze([args, kwargs])
    count, sign = SIGNALS.get(method, (0, ""))
    is_signal = sign in handle.methods and len(args) + len(kwargs) == count and not is_initializer
    looks.has_rewritten = looks.has_rewritten or is_signal and names_file(arguments[0][0])
    operation = Operation(handle.number, method, arguments, is_initializer, is_signal and looks.has_rewritten)
    limit = INITIALIZER_WAIT if is_initializer and method != "acquire" else float("inf")
    ask = functools.partial(exchange, handle.mailbox, limit, "%s.%s" % (handle.name, method))
    data = pickle.dumps(tuple(operation), pickling.PROTOCOL)
    for offset in range(0, len(data), PIECE):
        piece, is_last = ask(offset, data[offset:offset + PIECE], offset + PIECE >= len(data))
    outcome = bytearray(piece)
    while not is_last:
        piece, is_last = ask(len(outcome), None, False)
        outcome += piece
    value, error = thaw(pickle.loads(outcome), is_worker=True)
    if not is_initializer:
        looks.note(method)
    if error is not None:
        raise error
    return value


def exchange(mailbox: str, limit: float, what: str, *frame: Any) -> Any:
    """Sends one request until its reply comes, and returns that."""
    body = json.dumps({"id": line.next_id(), "data": encode(frame)}).encode()
    began = heard = time.monotonic()
    with contextlib.ExitStack() as waiting:
        for attempt in itertools.count():
            try:
                answer = cluster._queue.nodes.request("POST", "/mailboxes/%s/requests" % mailbox, body, wait=WAIT)
            except ClusterError as err:
                if not is_temporary(err):
                    raise
                answer = {}
            if "reply" in answer:
                return decode(answer["reply"])
            heard = time.monotonic() if answer.get("waiting") else heard
            if time.monotonic() - heard > ABSENT:
                raise ConnectionError("%s needs the program, which has not answered for %d s" % (what, ABSENT))
            if answer.get("waiting") and time.monotonic() - began > limit:
                raise RuntimeError(STARVED % (limit, what))
            if attempt == 0:  # the call that it waits for may need its CPU
                waiting.enter_context(runtime.waiting())


def encode(frame: Any) -> str:
    return binascii.b2a_base64(pickle.dumps(frame, pickling.PROTOCOL), newline=False).decode()


def decode(text: str) -> Any:
    return pickle.loads(binascii.a2b_base64(text))


def freeze(values: list[Any], share: pickling.Inspect | None = None) -> list[Any]:
    """Returns values as plain data: the segments, the buffers and the versions of a Parcel."""
    pickled = pickling.dump(values, inspect=share)
    if pickled.files:
        raise pickle.PicklingError("a pytasks.File cannot go through a shared object: return it from the call")
    segments, buffers, _, versions = pickled.parcel(b"".join)
    outward = getattr(runtime.folder_copy(), "outward", None)
    return [list(map(outward.of_pickle, segments)) if outward else segments, buffers, versions]


def thaw(frozen: list[Any], is_worker: bool) -> list[Any]:
    segments, buffers, versions = frozen
    inward = getattr(runtime.folder_copy(), "inward", None)
    segments = list(map(inward.of_pickle, segments)) if inward else segments
    return pickling.load(pickling.Parcel(segments, buffers, [], versions), is_worker)
