"""Uploads the values of calls in the background, so that a program goes on encoding while they travel.

A value is named by its digest, so a call can be written before the cluster has the value. Whoever sends the call waits
for its values first. Only a node can name an ephemeral value, so that has a placeholder until then."""

from __future__ import annotations

import collections
import hashlib
import json
import os
import re
import struct
import threading
import time
from typing import Any, Iterable

from .._base import interruptible
from .._display.screens import upload_of
from .._values.failures import ClusterError
from .._values.files import EPHEMERAL_TYPE, File
from . import transfer
from .checks import matches
from .connection import is_temporary

MAX_VALUE = 16 << 20  # a larger value is not copied, so the program waits for its upload; in bytes
MAX_PENDING = 64 << 20  # of all copies; nodes take batches only while twice as much room is left
BATCH_BYTES = 1_000_000  # nginx takes 1 MiB by default; a larger value travels alone
MAX_REQUESTS = 16
GATHER = 0.005  # how long a request waits for more values while another one is under way, in seconds
PAUSE = 10.0  # how long values travel one by one after a batch has failed, in seconds
REMEMBERED = 10_000  # values that are done
PLACEHOLDER = "f" * 16  # begins a name that is not final
FILE = re.compile(r'"\$file": ?"([0-9a-f]{64})"')


class Value:
    """A value on its way."""

    def __init__(self, file: Any, content: bytes, is_known: bool) -> None:
        self.digest, self.content = file.sha256, content
        # An ephemeral File gets its name later. Any other one would keep the program from resizing its buffers.
        self.file = file if file.type == EPHEMERAL_TYPE else File._of_buffers([content], file.name, file.type)
        self.file.sha256 = self.digest
        self.is_known = is_known  # the cluster probably has it
        self.is_taken = False  # by a request


class Outbox:
    """The values that are on their way to one cluster. Its threads exist only while there is work."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.changed = threading.Condition()  # guards the following
        self.pending: dict[str, Value] = {}  # by digest, oldest first
        self.pending_bytes = self.unsent_bytes = 0  # the second counts those that are not taken
        self.done: collections.OrderedDict[str, BaseException | None] = collections.OrderedDict()  # with their errors
        self.names: dict[str, str] = {}  # of the ephemeral values in done, by their placeholders
        self.threads = self.requests = 0
        self.paused_until = 0.0  # if it is set, there are no batches

    def upload(self, nodes: Any, file: Any) -> Any:
        """Is like Nodes.upload, but a value may still be on its way when it returns."""
        if file._parts is None:
            return nodes.upload(file)
        if file.size > MAX_VALUE or not self.takes_batches():
            interruptible.wait_for(self.changed, lambda: not self.pending)  # earlier calls get room in the quota first
            sent = nodes.upload(file)
            with self.changed:
                self.done.pop(file.sha256, None)
            return sent
        content = frozen(file._parts)
        if file.type == EPHEMERAL_TYPE:
            digest = file.sha256 = PLACEHOLDER + os.urandom(24).hex()
        else:
            digest = file.sha256 = hashlib.sha256(content).hexdigest()
            transfer.sent[id(file)] = file
        interruptible.wait_for(self.changed, lambda: self.pending_bytes + len(content) <= MAX_PENDING)
        with self.changed:
            if digest not in self.pending:
                is_known = digest in self.done and self.done.pop(digest) is None
                self.pending[digest] = Value(file, content, is_known)
                self.pending_bytes += len(content)
                self.unsent_bytes += len(content)
                if self.unsent_bytes >= BATCH_BYTES:
                    self.changed.notify_all()
            idle = self.threads - self.requests
            needs_thread = self.threads < MAX_REQUESTS and self.unsent_bytes > idle * BATCH_BYTES
            self.threads += needs_thread
        if needs_thread:
            try:
                threading.Thread(target=self.run, args=(nodes,), name="pytasks uploads", daemon=True).start()
            except RuntimeError:  # the program ends, or has too many threads
                self.run(nodes)
        return file._as_json()

    def takes_batches(self) -> bool:
        with self.changed:
            if not self.pending and time.monotonic() > self.paused_until:
                self.paused_until = 0.0
            return not self.paused_until

    def is_ready(self, texts: Iterable[str]) -> bool:
        """Reports whether wait would return at once."""
        return not self.pending or not any(digest in self.pending for digest in digests_in(texts))

    def wait(self, texts: Iterable[str]) -> BaseException | None:
        """Waits until the values in some JSON are done. Returns why one of them did not arrive, or None."""
        digests = digests_in(texts)
        if digests:
            interruptible.wait_for(self.changed, lambda: not any(digest in self.pending for digest in digests))
        return next(filter(None, map(self.done.get, digests)), None)

    def with_names(self, text: str) -> str:
        """Replaces the placeholders in some JSON."""
        if PLACEHOLDER not in text:
            return text
        return FILE.sub(lambda found: '"$file":"%s"' % self.names.get(found[1], found[1]), text)

    def run(self, nodes: Any) -> None:
        while True:
            with self.changed:
                values, is_single = self.take(), bool(self.paused_until)
                if not values:
                    self.threads -= 1
                    return
                self.requests += 1
            error = None
            try:
                send_single(nodes, values[0]) if is_single else send_batch(nodes, values)
            except BaseException as err:  # nobody else would notice
                error = err.with_traceback(None)
            with self.changed:
                self.requests -= 1
                self.settle(values, error, is_single)
                self.changed.notify_all()

    def take(self) -> list[Value]:
        """Returns the values for the next request. The caller holds changed."""
        if self.requests and self.unsent_bytes and not self.paused_until:
            self.changed.wait_for(lambda: self.unsent_bytes >= BATCH_BYTES, GATHER)
        if self.paused_until and self.requests:
            return []  # the thread of the last request goes on, so the oldest value gets the next room in the quota
        values: list[Value] = []
        size = 0
        for value in self.pending.values() if self.unsent_bytes else ():
            if value.is_taken:
                continue
            is_full = size + len(value.content) > BATCH_BYTES or len(values) == transfer.BATCH_FILES
            if values and (is_full or self.paused_until or value.file.type != values[0].file.type):
                break
            value.is_taken, size = True, size + len(value.content)
            values.append(value)
        self.unsent_bytes -= size
        return values

    def settle(self, values: list[Value], error: BaseException | None, is_single: bool) -> None:
        """Takes the outcome of a request. The caller holds changed."""
        is_down = isinstance(error, ClusterError) and is_temporary(error)
        if error is not None:
            self.paused_until = time.monotonic() + PAUSE
        if error is not None and not is_single and not is_down:
            # The cluster is old or has little room, or one of the values is too large. POST /files finds out which.
            for value in values:
                value.is_taken = False
                self.unsent_bytes += len(value.content)
            return
        if is_down:  # do not wait again for each request
            values, self.unsent_bytes = values + [value for value in self.pending.values() if not value.is_taken], 0
        for value in values:
            self.done[value.digest] = error
            if value.file.sha256 != value.digest:
                self.names[value.digest] = value.file.sha256
            del self.pending[value.digest]
            self.pending_bytes -= len(value.content)
        while len(self.done) > REMEMBERED:
            self.names.pop(self.done.popitem(last=False)[0], None)


def frozen(parts: list[memoryview]) -> bytes:
    """Returns the content of buffers that the program may change."""
    whole = parts[0].obj if len(parts) == 1 else None
    return whole if type(whole) is bytes and len(whole) == len(parts[0]) else b"".join(parts)


def digests_in(texts: Iterable[str]) -> list[str]:
    return [digest for text in texts if '"$file"' in text for digest in FILE.findall(text)]


def send_single(nodes: Any, value: Value) -> None:
    copy = File._of_buffers([value.content], value.file.name, value.file.type)
    transfer.upload(nodes, copy)
    value.file.sha256 = copy.sha256


def send_batch(nodes: Any, values: list[Value]) -> None:
    """Asking whether the cluster has a value costs a round trip, which only large and known values are worth."""
    first = values[0]
    is_worth_asking = first.is_known or len(first.content) > BATCH_BYTES and first.file.type != EPHEMERAL_TYPE
    if len(values) == 1 and is_worth_asking and transfer.has(nodes, first.digest):
        return
    parts = [part for value in values for part in (struct.pack(">q", len(value.content)), value.content)]
    size = sum(map(len, parts))
    body = transfer.in_chunks(map(memoryview, parts)) if len(values) == 1 else [memoryview(b"".join(parts))]
    headers = {"Content-Type": first.file.type, "Content-Length": str(size)}
    with upload_of(body, size) as counted:
        answer = json.loads(nodes.read("POST", "/files/batch", counted, headers, size // transfer.SLOWEST))
    names = [file["$file"] for file in answer["files"]]
    intact = [name == value.digest or matches(name, [value.content]) for name, value in zip(names, values)]
    if sum(intact) != len(values):
        raise ValueError("the values were damaged on their way")
    for name, value in zip(names, values):
        value.file.sha256 = name
