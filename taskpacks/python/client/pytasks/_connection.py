"""One connection to a node: how it is opened, and how an answer or an error is read from it."""

import functools
import http.client
import json
import socket
import ssl
from urllib.parse import urlsplit

from . import _waits
from ._failures import ClusterError, InvalidCall

CONNECT_TIMEOUT = 3  # seconds
ANSWER_TIMEOUT = 15  # seconds until a node must send something
TEMPORARY = (429, 502, 503, 504)  # statuses after which the same request may work
LINES = "application/x-ndjson"


class Response:
    """An answer whose body has not been read yet."""

    def __init__(self, nodes, address, connection, sock, response):
        self.nodes, self.address, self.connection, self.response = nodes, address, connection, response
        self.sock = sock  # None after the end of the body, when another request may use the connection
        self.status = response.status
        self.is_lines = response.getheader("Content-Type", "").startswith(LINES)
        self.late_error = None  # the JSON of an error that came after the status 200

    def finish(self):
        """Returns the whole body, and keeps the connection for the next request."""
        try:
            body = self.response.read()
        except BaseException:
            self.close()
            raise
        self.sock = None
        if self.response.will_close:
            self.connection.close()
        else:
            self.nodes.give_back(self.address, self.connection)
        return body

    def finish_slow(self):
        """Is like finish for a request that accepts LINES. A slow answer begins with empty lines, which keep proxies
        from cutting it off. Its last line is the result or an error."""
        if not self.is_lines:
            return self.finish()
        self.sock.settimeout(ANSWER_TIMEOUT)
        body = self.finish()
        try:
            answer = json.loads(body)
        except ValueError:
            raise http.client.IncompleteRead(body) from None
        if "code" in answer:
            self.status, self.late_error = answer["status"], body
        return body

    def parts(self):
        """Yields the bytes of the body as they arrive."""
        return iter(lambda: self.response.read1(1 << 16), b"")

    def lines(self):
        """Yields lists of the complete lines of the body, also empty ones, until it ends or breaks off."""
        try:
            yield from split_lines(self.parts(), whole=True)
            self.finish()
        except (OSError, ValueError, AttributeError, http.client.HTTPException):
            pass  # http.client raises all of these if another thread closes the response

    def close(self):
        """Ends the connection if the answer has not ended. Another thread that reads from it wakes up."""
        sock, self.sock = self.sock, None
        if sock is None:
            return
        try:
            sock.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # the node has closed it
        self.connection.close()


def split_lines(parts, whole=False):
    """Yields lists of the lines in some parts as they arrive. whole leaves out a last line that lacks its end."""
    begun = []  # the parts of a line that has not ended: joining them for each part would be slow
    for part in parts:
        end, *others = part.split(b"\n")
        begun.append(end)
        if others:
            lines = [b"".join(begun), *others]
            begun = [lines.pop()]
            yield lines
    if any(begun) and not whole:
        yield [b"".join(begun)]


def connect(address, proxy):
    url = urlsplit(address)
    host, port = (proxy.host, proxy.port) if proxy else (url.hostname, url.port)
    if url.scheme == "https":
        connection = http.client.HTTPSConnection(host, port, timeout=CONNECT_TIMEOUT, context=tls_context())
        if proxy:
            connection.set_tunnel(url.hostname, url.port or 443, dict(proxy.headers))
    else:
        connection = http.client.HTTPConnection(host, port, timeout=CONNECT_TIMEOUT)
    connection.response_class = _waits.HTTPResponse
    return connection


@functools.lru_cache(maxsize=None)
def tls_context():
    """Returns the settings for HTTPS. They take a while to load."""
    return ssl.create_default_context()


def is_temporary(err):
    """Reports whether the request that ended with a ClusterError may work later."""
    return not err.status or err.status in TEMPORARY


def error_of(response, address):
    """Returns the ClusterError for an answer with an error status."""
    try:
        answer = json.loads(response.late_error or response.finish())
        message, code = answer["message"], answer["code"]
    except (OSError, ValueError, KeyError, TypeError, http.client.HTTPException):
        why = ": the request is too large for the node or its proxy" if response.status == 413 else ""
        if response.status == 407:
            why = ": the proxy needs a login. Set PYTASKS_PROXY=http://user:password@host:port"
        return ClusterError("%s answered with status %d%s" % (address, response.status, why), "", response.status)
    if code == "token_missing":
        message += " Set the environment variable PYTASKS_TOKEN, or pass token= to pytasks.connect."
    elif code == "token_expired":
        message += " To let the client get new tokens by itself, pass user= and password= to pytasks.connect."
    if answer.get("detail"):
        message += " " + answer["detail"]
    kind = InvalidCall if response.status == 422 else ClusterError
    return kind(message, code, response.status, answer.get("errors"))
