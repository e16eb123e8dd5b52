"""Fetches files from the cluster, in pieces, so that large files need little memory."""

import contextlib
import http.client
import json
import os
import struct
import threading
from typing import Any, Callable, List, Optional
from urllib.parse import quote

from .._values.buffers import allocate
from .._values.failures import ClusterError
from .backoff import Backoff
from .checks import Check, crc_in, matches
from .transfer import CHUNK, SLOWEST

ATTEMPTS = 5  # to fetch a file, not counting those that make progress
HOLDER = slice(24, 32)  # the part of an ephemeral value's name that stands for its node


def download(nodes: Any, file: Any, task: Optional[str], to: Any) -> None:
    """Writes a File of the cluster to a path, or into a memoryview of its size, and checks its content."""
    if isinstance(to, memoryview):
        return fetch(nodes, file, task, IntoMemory(to))
    part = "%s.%d.part" % (to, threading.get_ident())
    try:
        with open(part, "wb") as out:
            fetch(nodes, file, task, IntoFile(out))
        os.replace(part, to)
    finally:
        if os.path.exists(part):
            os.remove(part)


class Receiver:
    """Takes the content of a file, which may come in several answers."""

    def __init__(self) -> None:
        self.size = 0  # of what has arrived
        self.check: Any = None  # the first answer says which Check it is

    def restart(self) -> None:
        Receiver.__init__(self)

    def read_part(self, body: Any) -> Any:
        """Stores the next bytes of a body, and returns them. They are empty at its end, and None after an error."""
        raise NotImplementedError

    def receive(self, response: Any) -> bool:
        """Reads an answer. Returns False if it breaks off."""
        try:
            while part := self.read_part(response.response):
                self.check.update(part)
                self.size += len(part)
            return part is not None and not response.response.length and read_safely(response.finish) is not None
        finally:
            response.close()


class IntoMemory(Receiver):
    def __init__(self, buffer: memoryview) -> None:
        super().__init__()
        self.buffer = buffer

    def read_part(self, body: Any) -> Any:
        room = self.buffer[self.size:self.size + CHUNK]
        if not room:
            return read_safely(lambda: body.read(1))  # one byte too many fails the check
        count = read_safely(lambda: body.readinto(room))
        return None if count is None else room[:count]


class IntoFile(Receiver):
    def __init__(self, out: Any) -> None:
        super().__init__()
        self.out = out

    def restart(self) -> None:
        super().restart()
        self.out.seek(0)
        self.out.truncate()

    def read_part(self, body: Any) -> Any:
        data = read_safely(lambda: body.read(CHUNK))
        self.out.write(data or b"")
        return data


def read_safely(read: Callable[[], Any]) -> Any:
    """Returns None if the connection breaks."""
    try:
        return read()
    except (OSError, http.client.HTTPException):
        return None


def fetch(nodes: Any, file: Any, task: Optional[str], receiver: Receiver) -> None:
    """Requests a File until it arrives intact. If an answer breaks off, any node can send the rest."""
    # Whoever may see a task may read its files.
    path = "/task/%s/files/%s" % (quote(task), file.sha256) if task else "/files/" + file.sha256
    backoff, failures, most = Backoff(), 0, 0
    while failures < ATTEMPTS:
        headers = {"Range": "bytes=%d-" % receiver.size} if receiver.size else None
        response = None if failures else ask_holder(nodes, file.sha256, headers)
        response = response or nodes.open("GET", path, headers=headers, wait=(file.size or 0) // SLOWEST)
        meet_holder(nodes, file.sha256, response.response.getheader("Pytasks-Holder"))
        if response.status != 206:
            receiver.restart()
            receiver.check = Check(file.sha256, response.response.getheader("Pytasks-Crc32"))
        has_ended = receiver.receive(response)
        if receiver.check.passes() and file.size in (None, receiver.size):
            return
        if has_ended or receiver.size >= (file.size or 0):
            receiver.restart()
        if receiver.size >= most + CHUNK:
            most = receiver.size
            backoff.reset()
        else:
            failures += 1
        nodes.avoid(response.address)
        backoff.pause()
    why = "the connection breaks every time, or the content is damaged"
    code = "" if crc_in(file.sha256) is None else "value_lost"
    raise ClusterError("The file %s did not arrive: %s." % (file.name, why), code, 410 if code else 0)


def ask_holder(nodes: Any, name: str, headers: Any) -> Any:
    """Returns the answer of the node that holds an ephemeral value, or None if another node must pass it on."""
    address = nodes.holders.get(name[HOLDER]) if crc_in(name) is not None else None
    if not address:
        return None
    try:
        response = nodes.send(address, "GET", "/files/" + name, None, headers, 0)
    except (OSError, http.client.HTTPException):
        nodes.holders[name[HOLDER]] = None
        return None
    if response.status in (200, 206):
        return response
    response.close()
    return None


def meet_holder(nodes: Any, name: str, address: Optional[str]) -> None:
    """Finds out whether this program reaches a node, in the background: a firewall may say nothing for seconds. Only an
    address that the client would use anyway gets the token."""

    def probe() -> None:
        if read_safely(lambda: nodes.send(address, "GET", "/healthz", None, None, 0).finish()) is not None:
            nodes.holders[name[HOLDER]] = address

    address = (address or "").rstrip("/")
    if address and name[HOLDER] not in nodes.holders and address in nodes.in_turn():
        nodes.holders[name[HOLDER]] = None
        with contextlib.suppress(RuntimeError):  # the program ends, or has too many threads
            threading.Thread(target=probe, name="pytasks nodes", daemon=True).start()


def fetch_together(nodes: Any, files: List[Any]) -> None:
    """Gets up to BATCH_FILES values with one request, for their next _buffer. It skips those that do not arrive intact:
    _buffer then asks again, and says what is wrong."""
    request = json.dumps({"files": [file.sha256 for file in files]}).encode()
    response = nodes.open("POST", "/files/read", request, patience=0)
    try:
        for file in files:
            (size,) = struct.unpack(">q", response.response.read(8))
            if size == file.size:
                buffer = allocate(size)
                if response.response.readinto(buffer) == size and matches(file.sha256, [buffer]):
                    file._fetched = buffer
            elif size >= 0:
                return
        response.finish()
    except (OSError, http.client.HTTPException, struct.error):
        pass
    finally:
        response.close()
