"""Sends files to the cluster, in pieces, so that large files need little memory."""

import array
import contextlib
import functools
import http.client
import json
import os
import re
import threading
import time
import weakref
from concurrent.futures import Future
from typing import Any, Callable, Iterable, Iterator, List, TypeVar
from urllib.parse import quote

from .._display.screens import upload_of
from .._values.failures import ClusterError
from .._values.files import EPHEMERAL_TYPE, File
from .backoff import Backoff
from .checks import Summed, crc_in, matches, sha256_of
from .connection import is_temporary
from .credentials import cache_folder

T = TypeVar("T")
CHUNK = 1 << 20
SLOWEST = 1 << 20  # the slowest transfer that timeouts allow for, in bytes per second
USE_AGAIN = 1800  # the cluster keeps an upload this long unless it needs the room, in seconds; see send_again
CLOCK_TICK = 0.02  # files that are written within this time may have the same time stamp, in seconds
COARSE_TICK = 2  # the same on a file system that stores whole seconds
RESUMABLE = 4 << 20  # a smaller upload starts again if its connection breaks, in bytes
STALL = 70  # when it counts as interrupted, in seconds; a node may wait a minute for space, and two for the rest
RECONNECT = 20  # how long an interrupted upload tries to reach its node before it goes to another one, in seconds
BATCH_FILES = 256  # the most that nodes take in one request
SAMPLE = 1 << 10  # so many bytes of each CHUNK choose the note about an ephemeral value
CHANGED = "a large argument changed while it was sent: pass a copy"

sent: "weakref.WeakValueDictionary[int, File]" = weakref.WeakValueDictionary()  # by id


class Content:
    """The content of a file as the body of a request, which may be sent several times."""

    def __init__(self, path, size):
        self.path, self.size = path, size

    def __iter__(self):
        left = self.size
        try:
            with open(self.path, "rb") as file:
                while left:
                    part = file.read(min(left, CHUNK))
                    if not part:  # the node would wait for the rest
                        raise OSError("it has become shorter")
                    left -= len(part)
                    yield part
        except OSError as err:  # must not look like a broken connection
            raise ValueError("cannot send the file %s: %s" % (self.path, err.strerror or err)) from None


class Rest:
    """A body without its first bytes."""

    def __init__(self, body: Iterable[Any], offset: int) -> None:
        self.body, self.offset = body, offset

    def __iter__(self) -> Iterator[Any]:
        skip = self.offset
        for part in self.body:
            if skip < len(part):
                yield part[skip:]
            skip = max(0, skip - len(part))


def meanwhile(function: Callable[..., T], *args: Any) -> Callable[[], T]:
    """Begins a call in another thread. Returns a function that waits for the result."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function(*args))
        except BaseException as err:
            future.set_exception(err)

    try:
        threading.Thread(target=run, name="pytasks transfer", daemon=True).start()
    except RuntimeError:  # the program ends, or has too many threads; a ThreadPoolExecutor would fail
        run()
    return future.result


def in_chunks(parts: Iterable[memoryview]) -> List[memoryview]:
    """Cuts buffers into pieces, because the timeout of a socket is for a whole write."""
    return [part[start:start + CHUNK] for part in parts for start in range(0, len(part), CHUNK)]


def send_resumably(nodes: Any, address: str, method: str, path: str, body: Any, headers: Any, wait: float) -> Any:
    """Is Nodes.send for POST /files. If the connection breaks, it sends only what the node lacks."""
    id, size, offset = os.urandom(16).hex(), int(headers["Content-Length"]), 0
    may_be_stale = True  # the node may have closed an idle connection
    while True:
        more = {"Content-Length": str(size - offset), "Pytasks-Upload": id}
        try:
            target = "/uploads/" + id if offset else path
            response = nodes.send(address, method, target, Rest(body, offset), {**headers, **more}, wait, STALL)
        except (OSError, http.client.HTTPException) as err:
            # A node that has got nothing may be down, and the next one is waiting.
            received = received_by(nodes, address, id) if body.sent else 0
            if received <= offset and not (may_be_stale and isinstance(err, ConnectionError)):
                raise
            offset, may_be_stale = received, False
            continue
        if not offset or response.status != 404:
            return response
        response.close()  # the upload has ended in the meantime
        offset = 0


def received_by(nodes: Any, address: str, id: str) -> int:
    """Returns how many bytes of an interrupted upload a node has. It is 0 if the node is old, or has gone."""
    backoff = Backoff()
    while True:
        try:
            response = nodes.send(address, "GET", "/uploads/" + id, None, None, 0)
            return int(json.loads(response.finish())["received"])
        except (ConnectionRefusedError, ValueError, KeyError, TypeError):
            return 0
        except (OSError, http.client.HTTPException):
            if backoff.elapsed >= min(RECONNECT, nodes.patience):
                return 0
            backoff.pause()


def upload(nodes, file, only=None):
    """Makes sure that the cluster has a File, and sets its sha256. only is the SHA-256 that it must have."""
    if file.type == EPHEMERAL_TYPE:
        return upload_ephemeral(nodes, file)
    if file._parts is not None:
        content, size, body = None, file.size, in_chunks(file._parts)
    else:
        info = os.stat(file._path)
        content = info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns  # Git's rule for an unchanged file
        size, body = info.st_size, Content(file._path, info.st_size)
        if time.time() - max(info.st_mtime, info.st_ctime) < (CLOCK_TICK if info.st_mtime % 1 else COARSE_TICK):
            content = object()  # the next version of the file may have the same time
    if file._sent and file._sent[:2] == (nodes, content) and time.monotonic() - file._sent[2] < USE_AGAIN:
        return
    digest = sha256_of(body)
    if only not in (None, digest):
        raise ValueError("the file %s has changed" % file.name)
    if not has(nodes, digest):
        stored = post(nodes, file, body, size)
        if stored != digest and file._parts is not None:
            raise ValueError(CHANGED)
        if stored != digest and size >= RESUMABLE:  # it must not be a mix of two versions
            stored = post(nodes, file, body, size, may_resume=False)
        digest = stored
    file.sha256, file.size, file._sent = digest, size, (nodes, content, time.monotonic())
    sent[id(file)] = file


def upload_ephemeral(nodes: Any, file: Any) -> None:
    """The node names such a value, so the program can hash it while it travels. A note on this machine has the SHA-256
    and the name of a recent upload, so that neither this program nor a later one sends it again."""
    body = Summed(in_chunks(file._parts))
    digest = meanwhile(sha256_of, file._parts)
    samples = sha256_of(chunk[:SAMPLE] for chunk in body.parts)
    note = os.path.join(cache_folder("uploads"), samples[:3])  # there are at most 4,096, so nobody has to delete them
    noted, _, name = read_note(note).partition(" ")
    if not (name and noted == digest() and matches(name, file._parts) and has(nodes, name)):
        name = post(nodes, file, body, file.size)
        if crc_in(name) != body.crc and name != digest():  # a node may store it like any other file
            raise ValueError(CHANGED)
        if file.size >= CHUNK:
            write_note(note, "%s %s" % (digest(), name))
    file.sha256, file._digest = name, digest()


def read_note(path: str) -> str:
    """Returns "" if there is no note, or the cluster will not keep its upload for long enough."""
    with contextlib.suppress(OSError, ValueError), open(path, encoding="ascii") as file:
        text, age = file.read(), time.time() - os.fstat(file.fileno()).st_mtime
        if abs(age) < USE_AGAIN and re.fullmatch("[0-9a-f]{64} [0-9a-f]{64}", text):
            return text
    return ""


def write_note(path: str, text: str) -> None:
    with contextlib.suppress(OSError):  # then the value is sent again
        os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
        with open(path, "w", encoding="ascii") as file:
            file.write(text)


def post(nodes: Any, file: Any, body: Any, size: int, may_resume: bool = True) -> str:
    """Sends the content of a File, and returns its name in the cluster."""
    headers = {"Content-Type": file.type or "application/octet-stream", "Content-Length": str(size)}
    send = functools.partial(send_resumably, nodes) if may_resume and size >= RESUMABLE else None
    with upload_of(body, size) as counted:
        answer = nodes.read("POST", "/files?name=" + quote(file.name), counted, headers, size // SLOWEST, send=send)
    return str(json.loads(answer)["$file"])


def send_again(nodes, err):
    """If an error says that the cluster lacks files that this program has sent and still has unchanged, sends them
    again. Reports whether it has sent any. A full quota ends the uploads of values whose tasks have finished."""
    faults = [fault for fault in err.errors or () if isinstance(fault, dict)]
    texts = [str(fault.get("message")) for fault in faults if fault.get("code") == "no_file"]
    lacking = set(re.findall(r"\b[0-9a-f]{64}\b", " ".join(texts + [str(err)] * (err.code == "no_file"))))
    found = False
    for reference in sent.valuerefs() if lacking else ():
        file = reference()
        if file is None or file.sha256 not in lacking:
            continue
        try:  # with another File, because the content may have changed
            if file._parts is not None:
                again = File._of_buffers(file._parts, file.name, file.type)
            else:
                again = File(file._path, file.name, file.type)
            upload(nodes, again, only=file.sha256)
        except (OSError, ValueError, ClusterError):
            continue  # the caller gets err
        lacking.discard(again.sha256)
        found = True
    return found


def lasting(file):
    """Returns a File that the caller keeps for send_again. It must not stop the program from resizing a buffer."""
    if any(isinstance(part.obj, (bytearray, array.array)) for part in file._parts or ()):
        file._parts = [memoryview(b"".join(file._parts))]
    return file


def has(nodes, digest):
    """Reports whether the cluster has a file that the caller may use."""
    try:
        nodes.read("HEAD", "/files/" + digest)
        return True
    except ClusterError as err:
        if is_temporary(err):
            raise
        return False  # an answer to HEAD has no body, so only the upload can say what is wrong
