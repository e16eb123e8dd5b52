"""Sends the usual requests of delay and get without http.client, which takes a third of their time."""

import functools
import re
import socket
import time
from typing import Any, Optional
from urllib.parse import urlsplit

from .._connection import ANSWER_TIMEOUT
from .._http import local_token

MAX_SIZE = 64 << 10  # of the request and of the answer, in bytes
HEAD = "%s %s HTTP/1.1\r\nHost: %s\r\n%sContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)\r\n")
SUCCESS = (b"http/1.1 200 ", b"http/1.1 202 ")


def exchange(nodes: Any, method: str, path: str, body: bytes = b"") -> Optional[bytes]:
    """Sends a request on an idle connection of a pytasks._http.Nodes, and returns the answer. It returns None unless
    everything is as usual. The request may have arrived then, so it must be one that can be repeated."""
    address = nodes.preferred
    if address is None or not address.isascii() or nodes.proxy or nodes.eager is not None or len(body) > MAX_SIZE:
        return None
    token = nodes.login.valid_token(nodes) if nodes.login else nodes.renewal.newest(nodes.token)
    token = token or recent_local_token(address, int(time.monotonic()))
    connection = nodes.take(address)
    if connection is None:
        return None
    url, answer = urlsplit(address), None
    login = "Authorization: Bearer %s\r\n" % token if token else ""
    head = HEAD % (method, url.path + path, url.netloc, login, len(body))
    try:
        connection.sock.settimeout(ANSWER_TIMEOUT)
        connection.sock.sendall(head.encode() + body)
        answer = read_answer(connection.sock)
    except socket.timeout:
        nodes.avoid(address)
    except OSError:
        pass
    finally:
        if answer is None:
            connection.close()
    if answer is not None:
        nodes.give_back(address, connection)
    return answer


@functools.lru_cache(maxsize=8)
def recent_local_token(address: str, second: int) -> Optional[str]:
    """Reads the file of the token at most once a second."""
    token: Optional[str] = local_token(address)
    return token


def read_answer(sock: socket.socket) -> Optional[bytes]:
    """Returns the body of a success after which the connection stays open."""
    data = b""
    while len(data) < MAX_SIZE and (part := sock.recv(MAX_SIZE)):
        data += part
        head, end, body = data.partition(b"\r\n\r\n")
        if end:
            head = head.lower() + b"\r\n"
            length = LENGTH.search(head)
            if not length or not head.startswith(SUCCESS) or b"\r\nconnection: close" in head:
                return None
            if len(body) >= int(length[1]):
                return body if len(body) == int(length[1]) else None
    return None
