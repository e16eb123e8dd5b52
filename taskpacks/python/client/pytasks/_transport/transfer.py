"""Sends files to the cluster and fetches them, in pieces, so that large files need little memory."""

import array
import hashlib
import http.client
import json
import os
import re
import threading
import time
import weakref
from urllib.parse import quote

from .._display.screens import upload_of
from .._values.failures import ClusterError
from .._values.files import File
from .backoff import Backoff
from .connection import is_temporary

CHUNK = 1 << 20
SLOWEST = 1 << 20  # the slowest transfer that timeouts allow for, in bytes per second
USE_AGAIN = 1800  # the cluster keeps an upload this long unless it needs the room, in seconds; see send_again
CLOCK_TICK = 0.02  # files that are written within this time may have the same time stamp, in seconds
ATTEMPTS = 5  # to fetch a file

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


def upload(nodes, file, only=None):
    """Makes sure that the cluster has a File, and sets its sha256. only is the SHA-256 that it must have."""
    if file._parts is not None:
        content, size = None, file.size  # in pieces, because the timeout of a socket is for a whole write
        body = [part[start:start + CHUNK] for part in file._parts for start in range(0, len(part), CHUNK)]
    else:
        info = os.stat(file._path)
        content, size, body = (info.st_mtime_ns, info.st_size), info.st_size, Content(file._path, info.st_size)
        if time.time() - info.st_mtime < CLOCK_TICK:
            content = object()  # the next version of the file may have the same time
    if file._sent and file._sent[:2] == (nodes, content) and time.monotonic() - file._sent[2] < USE_AGAIN:
        return
    sha256 = hashlib.sha256()
    for part in body:
        sha256.update(part)
    digest = sha256.hexdigest()
    if only not in (None, digest):
        raise ValueError("the file %s has changed" % file.name)
    if not has(nodes, digest):
        headers = {"Content-Type": file.type or "application/octet-stream", "Content-Length": str(size)}
        wait = size // SLOWEST
        path = "/files?name=" + quote(file.name)
        with upload_of(body, size) as counted:
            stored = json.loads(nodes.read("POST", path, counted, headers, wait))["$file"]
        if stored != digest and file._parts is not None:
            raise ValueError("a large argument changed while it was sent: pass a copy")
        digest = stored
    file.sha256, file.size, file._sent = digest, size, (nodes, content, time.monotonic())
    sent[id(file)] = file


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


def download(nodes, file, task, to):
    """Writes a File of the cluster to a path, or into a memoryview of its size, and checks its content."""
    if isinstance(to, memoryview):
        return fetch(nodes, file, task, lambda response: fill(response, to))
    part = "%s.%d.part" % (to, threading.get_ident())
    try:
        fetch(nodes, file, task, lambda response: write(response, part))
        os.replace(part, to)
    finally:
        if os.path.exists(part):
            os.remove(part)


def fetch(nodes, file, task, receive):
    """Requests a File until it arrives intact. receive reads a response, and returns the SHA-256 of its body."""
    # Whoever may see a task may read its files.
    path = "/task/%s/files/%s" % (quote(task), file.sha256) if task else "/files/" + file.sha256
    backoff = Backoff()
    for attempt in range(ATTEMPTS):
        if attempt:
            backoff.pause()
        response = nodes.open("GET", path, wait=(file.size or 0) // SLOWEST)
        if receive(response) == file.sha256:
            return
        nodes.avoid(response.address)
    why = "the connection breaks every time, or the content is damaged"
    raise ClusterError("The file %s did not arrive: %s." % (file.name, why))


def fill(response, buffer):
    """Reads the body of a response into a memoryview, and returns the SHA-256 of what has arrived."""
    sha256 = hashlib.sha256()
    try:
        while buffer:
            count = response.response.readinto(buffer[:CHUNK])
            if not count:
                break
            sha256.update(buffer[:count])
            buffer = buffer[count:]
        if not buffer and not response.response.read(1):
            response.finish()
            return sha256.hexdigest()
    except (OSError, http.client.HTTPException):
        pass
    finally:
        response.close()
    return None


def write(response, path):
    """Writes the body of a response to a file, and returns the SHA-256 of what has arrived."""
    sha256 = hashlib.sha256()
    with open(path, "wb") as out:
        while True:
            try:
                data = response.response.read(CHUNK)
            except (OSError, http.client.HTTPException):
                response.close()
                return None
            if not data:
                break
            sha256.update(data)
            out.write(data)
    response.finish()
    return sha256.hexdigest()
