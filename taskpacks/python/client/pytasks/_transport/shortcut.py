"""Sends small requests without http.client, which takes longer than all the rest of a call."""

from __future__ import annotations

import functools
import re
import socket
import time
import traceback
from typing import Any
from urllib.parse import urlsplit

from .._base.interruptible import STEP
from .connection import ANSWER_TIMEOUT
from .nodes import START, VALUES, local_token

MAX_SIZE = 64 << 10  # of the request, and of the headers of the answer, in bytes
HEAD = "%s %s HTTP/1.1\r\nHost: %s\r\n%sContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)\r\n")
EXACT = VALUES + ": exact\r\n"
SUCCESS = (b"http/1.1 200 ", b"http/1.1 202 ")


def is_possible(nodes: Any) -> bool:
    """Reports whether a pytasks._transport.nodes.Nodes has a connection that exchange can use."""
    address = nodes.preferred
    return bool(nodes.idle.get(address)) and address.isascii() and not nodes.proxy and nodes.eager is None


def exchange(nodes: Any, method: str, path: str, body: bytes = b"", headers: str = "") -> bytes | None:
    """Sends a request on an idle connection of a nodes.Nodes, and returns the answer. It returns None unless
    everything is as usual. The request may have arrived then, so it must be one that can be repeated. headers are
    whole lines."""
    address = nodes.preferred
    if not is_possible(nodes) or len(body) > MAX_SIZE:
        return None
    token = nodes.login.valid_token(nodes) if nodes.login else nodes.renewal.newest(nodes.token)
    token = token or recent_local_token(address, int(time.monotonic()))
    if token:
        headers += "Authorization: Bearer %s\r\n" % token
    if nodes.start:
        headers += "%s: %s\r\n" % (START, nodes.start)
    connection = nodes.take(address)
    if connection is None:
        return None
    url, sock, answer = urlsplit(address), connection.sock, None
    try:
        # A small request fits into the buffer of an idle connection. Setting a timeout is a system call.
        set_timeout(sock, STEP if len(body) < MAX_SIZE // 8 else ANSWER_TIMEOUT)
        sock.sendall((HEAD % (method, url.path + path, url.netloc, headers, len(body))).encode() + body)
        answer = read_answer(sock)
    except OSError as err:
        if is_from_signal(err, sock):
            raise
        if isinstance(err, socket.timeout):
            nodes.avoid(address)
    finally:
        if answer is None:
            connection.close()
    if answer is None:
        return None
    nodes.give_back(address, connection)
    nodes.has_tags = nodes.has_tags or b"\r\npytasks-values: exact\r\n" in answer[0]
    return answer[1]


@functools.lru_cache(maxsize=8)
def recent_local_token(address: str, second: int) -> str | None:
    """Reads the file of the token at most once a second."""
    token: str | None = local_token(address)
    return token


def set_timeout(sock: socket.socket, seconds: float) -> None:
    if sock.gettimeout() != seconds:
        sock.settimeout(seconds)


def read_answer(sock: socket.socket) -> tuple[bytes, bytes] | None:
    """Returns the headers, in lower case, and the body of a success after which the connection stays open."""
    set_timeout(sock, STEP)
    data = receive(sock)
    while b"\r\n\r\n" not in data:
        if len(data) > MAX_SIZE:
            return None
        data += receive(sock)
    head, _, start = data.partition(b"\r\n\r\n")
    head = head.lower() + b"\r\n"
    length = LENGTH.search(head)
    if not length or not head.startswith(SUCCESS) or b"\r\nconnection: close" in head:
        return None
    parts, left = [start], int(length[1]) - len(start)
    while left > 0:
        parts.append(receive(sock))
        left -= len(parts[-1])
    return None if left else (head, b"".join(parts))


def receive(sock: socket.socket) -> bytes:
    """Returns the next bytes. It waits in steps, for the reason in _base/interruptible.py."""
    end = time.monotonic() + ANSWER_TIMEOUT
    while True:
        try:
            part = sock.recv(MAX_SIZE)
        except socket.timeout as err:
            if is_from_signal(err, sock) or time.monotonic() >= end:
                raise
            continue
        if not part:
            raise ConnectionResetError("the node has closed the connection")
        return part


def is_from_signal(err: OSError, sock: socket.socket) -> bool:
    """Reports whether the program's own code has raised an error, as a handler of SIGALRM raises a TimeoutError. The
    errors of other sockets than Python's, such as gevent's, can come from any module."""
    if isinstance(err, ConnectionError):
        return False
    *_, (frame, _line) = traceback.walk_tb(err.__traceback__)
    ours = ("socket", "ssl", __name__)
    return type(sock).__module__ in ours and frame.f_globals.get("__name__") not in ours
