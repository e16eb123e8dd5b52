"""Sends requests with large bodies.

A node refuses a body that is too large by its headers, and closes the connection. A client that is still sending only
sees a broken connection. So these requests ask first, with Expect: 100-continue."""

from __future__ import annotations

import http.client
import socket
from typing import Any, Mapping

LARGE = 1 << 20  # smaller bodies are not worth another round trip, in bytes
CONSENT_TIMEOUT = 1.0  # some proxies never answer Expect; then the body is sent after so many seconds


def exchange(
    connection: http.client.HTTPConnection, method: str, path: str, body: Any, headers: Mapping[str, str], size: int
) -> http.client.HTTPResponse:
    """Sends a request whose body has size bytes. Returns the answer, also if the node does not take the whole body."""
    sock = connection.sock
    try:
        if size < LARGE:
            connection.request(method, path, body, headers)
            return connection.getresponse()
        connection.request(method, path, None, {**headers, "Content-Length": str(size), "Expect": "100-continue"})
        refusal = early_answer(sock, method)
        if refusal is not None:
            return refusal
        connection.send(body)
    except OSError as broken:
        if size == 0 or isinstance(broken, socket.timeout) or connection.sock is None:
            raise
        try:  # the node may have said why it stopped reading
            answer = connection.getresponse()
        except (OSError, http.client.HTTPException):
            raise broken from None
        answer.will_close = True
        return answer
    return connection.getresponse()


def early_answer(sock: socket.socket, method: str) -> http.client.HTTPResponse | None:
    """Returns the answer to the headers of a request, or None if the node wants the body."""
    answer, timeout = http.client.HTTPResponse(sock, method=method), sock.gettimeout()
    sock.settimeout(CONSENT_TIMEOUT)
    try:
        start = answer.fp.peek(len(b"HTTP/1.1 100"))
    except socket.timeout:
        answer.close()
        return None
    finally:
        sock.settimeout(timeout)
    if start.split()[1:2] == [b"100"]:
        while answer.fp.readline().strip():
            pass
        answer.close()
        return None
    answer.begin()
    answer.will_close = True
    try:
        # A node ends its answer to a refused upload when the body ends. SSLSocket.shutdown would also end TLS.
        socket.socket.shutdown(sock, socket.SHUT_WR)
    except OSError:
        pass  # the node has closed the connection
    return answer
