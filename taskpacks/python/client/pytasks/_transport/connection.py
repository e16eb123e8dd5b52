"""One connection to a node: how it is opened, how a request is sent, and how an answer or an error is read."""

from __future__ import annotations

import contextlib
import functools
import http.client
import json
import os
import re
import socket
import ssl
from typing import Any, Mapping
from urllib.parse import urlsplit

from .._base import interruptible
from .._values.failures import ClusterError, InvalidCall
from .credentials import HOW_TO_LOG_IN, how_to_use_tls
from .forks import guarded

CONNECT_TIMEOUT = 3  # seconds
ANSWER_TIMEOUT = 15  # seconds until a node must send something
LARGE = 1 << 20  # smaller bodies are not worth asking for consent, in bytes
CONSENT_TIMEOUT = 1.0  # some proxies never answer Expect; then the body is sent after so many seconds
TEMPORARY = (429, 502, 503, 504)  # statuses after which the same request may work
LINES = "application/x-ndjson"
WANTS_HTTPS = re.compile(rb"HTTP request (to an|was sent to) HTTPS|plain HTTP to an SSL")  # from Go, nginx and Apache
PROXY_ANSWERS = {
    403: "a proxy or firewall has refused the request, not a node. Let it pass this request, with its header Authorization",
    404: "that answer is not from a pytasks node. Check the port and path in PYTASKS_ADDR, and your proxy's routes",
    407: "the proxy needs a login. Set PYTASKS_PROXY=http://user:password@host:port",
    413: "the request is too large for the proxy. Raise its limit for request bodies, in nginx client_max_body_size",
    429: "a proxy limits the rate of requests. Raise its limit",
    504: "the proxy gets no answer from a node. Check that the nodes run, and that the proxy has their addresses",
}


class Response:
    """An answer whose body has not been read yet."""

    def __init__(self, nodes, address, connection, sock, response):
        self.nodes, self.address, self.connection, self.response = nodes, address, connection, response
        self.sock = sock  # None after the end of the body, when another request may use the connection
        self.status = response.status
        self.is_lines = response.getheader("Content-Type", "").startswith(LINES)
        self.is_page = response.getheader("Content-Type", "").startswith("text/html")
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
        # http.client raises all of these if another thread closes the response.
        with contextlib.suppress(OSError, ValueError, AttributeError, http.client.HTTPException):
            yield from split_lines(self.parts(), whole=True)
            self.finish()

    def close(self):
        """Ends the connection if the answer has not ended. Another thread that reads from it wakes up."""
        sock, self.sock = self.sock, None
        if sock is None:
            return
        with contextlib.suppress(OSError):  # the node has closed it
            sock.shutdown(socket.SHUT_RDWR)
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
    connection.response_class = interruptible.HTTPResponse
    return connection


@functools.lru_cache(maxsize=None)
def tls_context():
    """Returns the settings for HTTPS. They take a while to load."""
    return guarded(ssl.create_default_context(cafile=os.environ.get("_PYTASKS_CA")))  # from `pytasks spread --ca`


def exchange(
    connection: http.client.HTTPConnection, method: str, path: str, body: Any, headers: Mapping[str, str], size: int,
    stall: float | None = None,
) -> http.client.HTTPResponse:
    """Sends a request whose body has size bytes. Returns the answer, also if the node does not take the whole body.

    A node refuses a body that is too large by its headers, and closes the connection. A client that is still sending
    only sees a broken connection. So large requests ask first, with Expect: 100-continue.
    stall limits how long a part of a large body may take, in seconds."""
    sock = connection.sock
    try:
        if size < LARGE:
            connection.request(method, path, body, headers)
            return connection.getresponse()
        connection.request(method, path, None, {**headers, "Content-Length": str(size), "Expect": "100-continue"})
        refusal = early_answer(sock, method)
        if refusal is not None:
            return refusal
        timeout = sock.gettimeout()
        sock.settimeout(stall or timeout)
        connection.send(body)
        sock.settimeout(timeout)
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
    with contextlib.suppress(OSError):  # the node has closed the connection
        # A node ends its answer to a refused upload when the body ends. SSLSocket.shutdown would also end TLS.
        socket.socket.shutdown(sock, socket.SHUT_WR)
    return answer


def is_temporary(err):
    """Reports whether the request that ended with a ClusterError may work later."""
    return not err.status or err.status in TEMPORARY


def error_of(response, address):
    """Returns the ClusterError for an answer with an error status, or for a web page. Only a node's has a code."""
    body = b""
    try:
        body = response.late_error or response.finish()
        answer = json.loads(body)
        message, code = answer["message"] + "", answer["code"] + ""
    except (OSError, ValueError, KeyError, TypeError, http.client.HTTPException):
        return ClusterError(explain_answer(response, body, address), "", response.status)
    detail, dialer = answer.get("detail") or "", getattr(response.nodes, "dialer", None)
    if "\n" in detail:  # a traceback, whose last line the message has
        lines = detail.replace("Traceback (most recent call last):\n", "", 1).splitlines()
        message += "".join("\n" + line for line in lines if line[:1] == " " or line not in message)
        detail = ""
    if code == "token_missing":
        detail = "Set the environment variable PYTASKS_TOKEN, or pass token= to pytasks.connect. " + detail
    elif code == "token_expired":
        detail = "To let the client get new tokens by itself, pass user= and password= to pytasks.connect. " + detail
    elif code == "tls_required":
        message, detail = "%s refuses tokens and passwords in clear text." % address, how_to_use_tls(address)
    elif response.status == 401 and dialer and response.nodes.token == dialer.key:
        message = "The cluster %s no longer accepts the key of this machine." % dialer.name
        detail = HOW_TO_LOG_IN
    elif code == "no_such_path" and urlsplit(address).path:
        detail = "Check the path in the address %s." % address
    if detail:
        message += (" " if message.endswith((".", "?", ":")) else ". ") + detail.strip()
    kind = InvalidCall if response.status == 422 else ClusterError
    return kind(message, code, response.status, answer.get("errors"))


def explain_answer(response, body, address):
    """Returns the message for an answer that is not from a node."""
    status, target = response.status, response.response.getheader("Location", "")
    secure = "https://" + address.partition("://")[2]
    is_bare = status == 400 and not response.response.headers  # a node resets the connection, which may lose the body
    is_moved = target.startswith("https://%s/" % urlsplit(address).hostname)
    if address != secure and (is_bare or is_moved or WANTS_HTTPS.search(body)):
        return "%s uses HTTPS: set PYTASKS_ADDR=%s" % (address, secure)
    why = PROXY_ANSWERS.get(504 if status in (502, 503) else 403 if status == 401 else status)
    if status < 400:
        why = "it shows a web page, such as a login, instead of the API. Set PYTASKS_ADDR to a node, or to a proxy that"
        why += " passes requests on without a login of its own"
    return "%s answered with status %d: %s" % (address, status, why or PROXY_ANSWERS[404])


def not_a_node(address):
    return ClusterError("%s answered with something other than JSON: %s" % (address, PROXY_ANSWERS[404]), "", 200)


def explain_tls(address, err):
    """Returns what to do about an error of TLS, or ""."""
    if isinstance(err, ssl.SSLCertVerificationError):
        if err.verify_code in (62, 64):  # OpenSSL's numbers for another host name, and for another IP address
            return "Set PYTASKS_ADDR to a name that its certificate has, or add this name to the certificate"
        if err.verify_code in (9, 10):  # not valid yet, and expired
            return "Renew its certificate, or correct the clock of this machine"
        return "Set SSL_CERT_FILE to the file with the CA certificate of the cluster"
    if isinstance(err, ssl.SSLError) and getattr(err, "reason", "") == "TLSV1_ALERT_INTERNAL_ERROR":
        return "It has no certificate yet, or is an invited node. Try again, or use another node"
    if isinstance(err, ssl.SSLError) and getattr(err, "reason", "") in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "It does not use HTTPS: set PYTASKS_ADDR=http://" + address.partition("://")[2]
    return ""
