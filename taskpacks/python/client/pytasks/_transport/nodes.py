"""Sends requests to the nodes of a cluster: chooses the node and the token, and tries again. It gets a new token before
the current one expires: with a password, or with the token itself."""

import base64
import contextlib
import http.client
import ipaddress
import json
import os
import socket
import ssl
import threading
import time
from typing import Any, Iterable
from urllib.parse import urlsplit

from .._base import submitted
from .._base.interruptible import holding
from .._base.notices import tell
from .._base.text import clean_variable, read_passwords, read_text
from .._base.unread_calls import log
from .._values.failures import ClusterError
from .._values.plain import Tagged, decode_answer
from .backoff import STREAM_PATIENCE, Backoff, Stopwatch
from .connection import (
    ANSWER_TIMEOUT, TEMPORARY, Response, connect, error_of, exchange, explain_tls, is_temporary, not_a_node,
)
from .credentials import how_to_use_tls, proxy_hint, read_proxy, read_token, token_folder

FIRST_USER = "admin"
RENEW_AGAIN = 10  # how long to wait after a renewal that has failed, in seconds


class Login:
    """A user with a password, and their current token."""

    def __init__(self, user, *passwords):
        """If there are several passwords, the first that works counts."""
        user = clean_variable(user or "") or FIRST_USER
        self.basics = [
            "Basic " + base64.b64encode(("%s:%s" % (user, password)).encode(errors="surrogateescape")).decode()
            for password in passwords
        ]
        self.token = None
        self.began = self.renew_at = 0.0  # from time.time, which also counts while a laptop sleeps
        self.process, self.lock = os.getpid(), threading.RLock()

    def valid_token(self, nodes):
        """Returns a token that is valid for a while. nodes is a pytasks._transport.nodes.Nodes."""
        if self.process != os.getpid():  # a thread of the parent may have held the lock
            self.process, self.lock = os.getpid(), threading.RLock()
        with holding(self.lock):
            if not self.began <= time.time() < self.renew_at:
                began = time.time()
                self.token = self.log_in(nodes)
                issued, expires = times_of(self.token)
                self.began, self.renew_at = began, began + (expires - issued) / 2  # the clock here does not matter
            return self.token

    def log_in(self, nodes):
        for basic in self.basics:
            try:
                token = nodes.request("POST", "/token", b"", {"Authorization": basic})["token"]
            except ClusterError as err:
                if err.status != 401 or basic is self.basics[-1]:
                    raise
            else:
                self.basics = [basic]
                return token

    def forget(self, token):
        """Notes that the cluster has refused a token."""
        if token == self.token:
            self.renew_at = 0.0


class Renewal:
    """Exchanges a token that the user has set for newer ones. The cluster allows that for a day after the login."""

    def __init__(self):
        self.state = None, None, 0.0  # the user's token, the newest one for it, and when to renew that

    def newest(self, token):
        given, newest, _ = self.state
        return newest if token == given else token

    def is_due(self, token):
        """Reports whether half of the time of a token is over."""
        if token != self.state[0]:
            self.state = token, token, sum(times_of(token)) / 2
        return time.time() >= self.state[2]

    def keep_valid(self, token, nodes):
        """Renews a token if half of its time is over. If that fails, the token stays in use until it expires."""
        if not self.is_due(token):
            return
        newest, now = self.newest(token), time.time()
        self.state = token, newest, now + RENEW_AGAIN
        with contextlib.suppress(OSError, ValueError, KeyError, http.client.HTTPException):
            response = nodes.send(nodes.in_turn()[0], "POST", "/token", b"", None, 0)
            answer = response.finish()
            if response.status == 200:
                newest = json.loads(answer)["token"]
                issued, expires = times_of(newest)
                self.state = token, newest, now + (expires - issued) / 2
            elif response.status in (401, 403):
                self.state = token, newest, float("inf")


def times_of(token):
    """Returns when a token was issued and when it expires, by the clock of the cluster. A token that does not say so
    never expires."""
    try:
        payload = token.split(".")[1]
        claims = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
        return float(claims["iat"]), float(claims["exp"])
    except (LookupError, TypeError, ValueError):
        return 0.0, float("inf")


def from_environment():
    """Returns the Login that the environment variables describe, or None."""
    user, password = os.environ.get("PYTASKS_USER"), os.environ.get("PYTASKS_PASSWORD")
    if password:  # "$(cat FILE)" keeps the byte order mark and the CR of a file, but a password may also have them
        return Login(user, *dict.fromkeys([password.lstrip("\ufeff").rstrip("\r\n"), password]))
    file = clean_variable(os.environ.get("PYTASKS_PASSWORD_FILE", ""))
    return Login(user, *read_passwords(os.path.expanduser(file))) if file else None


SLOWEST_UPLOAD = 50_000  # bytes per second
PATIENCE = 20  # how long to try again while no node can answer, in seconds
LEARN_AFTER = 60  # how often to ask for the addresses of all nodes, in seconds
IDLE = 30  # how long to keep an idle connection, in seconds
CUT_OFF = (502, 504)  # what a proxy answers if its connection to the node breaks, or if it has waited long enough
VALUES = "Pytasks-Values"  # the header with which a client and a node agree on tags
START, THIS_START = "Pytasks-Start", os.urandom(8).hex()  # see Nodes.use_own_workers
PLAIN = {VALUES: "plain"}  # for adapters, which have their own ways to write values that JSON lacks
ASK_AFTER = 1  # how long the answer counts that a cluster takes no tags, in seconds
WORKED_AFTER = 4  # if an attempt is cut off after so many seconds, the node was probably working on it


class Nodes:
    """The nodes of a cluster. Each request goes to the node that answered last, and then to the others in
    turn. All requests here can be repeated without harm."""

    eager: Any = None  # while pytasks.testing runs tasks in this process: what takes the place of every cluster
    outbox: Any = None  # a pytasks._transport.outbox.Outbox, from the first upload_soon on
    has_this_python = False  # whether tasks are known to run in the interpreter of this program

    def __init__(self, addresses, wait=None, dialer=None):
        """addresses are from read_addresses. wait is how long to try again if no node can accept a request, in
        seconds. dialer is a pytasks._transport.dial.Dialer if they belong to a remembered cluster."""
        self.idle = {}  # connections by address, each with the time when it was last used
        self.addresses = addresses
        self.proxy = read_proxy()
        self.dialer = dialer
        self.environment, self.folder, self.data = "", None, None  # the options of pytasks.connect
        self.is_settled = dialer is None or self.proxy is not None  # see settle
        self.checked = set()  # the addresses that check_clear_text has seen
        self.patience = PATIENCE if wait is None else wait
        self.waits_for_room = wait is None  # whether to try again without a limit while the queue is full
        self.token = None  # if it is not set, the client looks for the one of a node on this machine
        self.login = None  # a Login, which sets token
        self.renewal = Renewal()  # of token, if there is no login
        self.learned = []  # addresses of other nodes, as the cluster reports them
        self.learned_at = 0.0
        self.holders = {}  # the addresses of the nodes with ephemeral values, if they answer: see downloads.py
        self.preferred = None  # the address that answered last
        self.reached = False  # whether any connection has worked; if not, the address is probably wrong
        self.start = ""  # the value of the header START, if any
        self.has_tags = False  # whether a node has said that the cluster takes tags
        self.asked_at = None  # when takes_tags last asked for that
        # The error of a call whose takes_tags got no answer, and its time. Until the program has seen it, the next calls
        # fail with it, as those of a batch do. Otherwise each call of a loop would wait for the cluster again.
        self.unanswered = None
        self.knows_tensors = False  # see features.knows_tensors
        self.is_checked_for_plots = False  # see Options.check_cluster
        self.remedy = ""  # after takes_tags has said no: a sentence with what to do about it, without a full stop
        self.reset()

    def reset(self):
        """Forgets all connections: a child process must not use those of its parent."""
        self.close()
        # The lock is reentrant, because the garbage collector may make a dropped map send a request.
        self.process, self.lock = os.getpid(), threading.RLock()
        self.learning = False

    def close(self):
        """Closes the idle connections."""
        idle, self.idle = self.idle, {}
        for connections in idle.values():
            for connection, _ in connections:
                connection.close()

    __del__ = close

    def in_turn(self):
        """Returns the addresses in the order in which to try them."""
        # Only the node that runs a task accepts its token.
        learned = () if (self.token or "").startswith("task-") else self.learned
        known = self.addresses + [address for address in learned if address not in self.addresses]
        first = self.preferred
        return [first] + [address for address in known if address != first] if first in known else known

    def page_of(self, id):
        """Returns the address of a task's page on the dashboard."""
        return "%s/#task/%s" % (self.in_turn()[0], id)

    def avoid(self, address):
        """Sends the next requests to another node if there is one."""
        if self.preferred == address:
            others = [other for other in self.in_turn() if other != address]
            self.preferred = others[0] if others else address

    def request(self, method, path, body=None, headers=None, wait=0, divisible=False):
        """Sends a request and returns the JSON of the answer. wait is how long the node may take to answer,
        in seconds."""
        text = self.open(method, path, body, headers, wait, read=Response.finish_slow, divisible=divisible)
        try:
            return self.decode(text)
        except json.JSONDecodeError:
            raise not_a_node(self.in_turn()[0]) from None

    def read(self, method, path, *args, **options):
        """Is like open, but returns the whole body."""
        return self.open(method, path, *args, read=Response.finish, **options)

    def decode(self, text):
        """Decodes the JSON of an answer. Files in it become objects of the class File."""
        answer = decode_answer(text, self)
        return Tagged(answer) if self.has_tags and b'"$pytasks"' in text and type(answer) is dict else answer

    def use_own_workers(self) -> None:
        """Keeps further tasks of scripts, and their subtasks, away from the workers of other starts of a program."""
        self.start = THIS_START

    def takes_tags(self, max_age=ASK_AFTER):
        """Reports whether the cluster takes exact values. An upgrade changes that, so a no counts for max_age seconds."""
        if not self.has_tags and (self.asked_at is None or time.monotonic() - self.asked_at >= max_age):
            from .features import ask

            if self.unanswered is not None and time.monotonic() - self.unanswered[1] < ASK_AFTER:
                raise self.unanswered[0]
            try:
                ask(self)
            except ClusterError as err:
                err._is_for_future = True  # see RemoteTask.start
                raise
            self.asked_at = time.monotonic()
        return self.has_tags

    def upload(self, file):
        """Makes sure that the cluster has a local File, and returns it as a JSON object."""
        from .transfer import upload

        try:
            upload(self, file)
        except ClusterError as err:
            err._is_for_future = file._parts is not None and is_temporary(err)  # the program has passed no File
            raise
        return file._as_json()

    def upload_soon(self, file: Any) -> Any:
        """Is like upload, but may leave a value to the outbox. Call wait_for_values before a request refers to it."""
        from .outbox import Outbox

        if self.process != os.getpid():
            self.reset()
        with self.lock:
            if self.outbox is None or self.outbox.process != os.getpid():
                self.outbox = Outbox()
        return self.upload(file) if Nodes.eager is not None else self.outbox.upload(self, file)

    def has_values(self, texts: Iterable[str]) -> bool:
        """Reports whether wait_for_values would return at once."""
        return self.outbox is None or self.outbox.process != os.getpid() or self.outbox.is_ready(texts)

    def wait_for_values(self, texts: Iterable[str]) -> Any:
        """Waits for the uploads of the values in some JSON. Returns the error of one that has failed, or None."""
        return None if self.outbox is None or self.outbox.process != os.getpid() else self.outbox.wait(texts)

    def with_names(self, text: str) -> str:
        """Returns some JSON with the names that its values have got on arrival. Call wait_for_values first."""
        return text if self.outbox is None else str(self.outbox.with_names(text))

    def download(self, file, task, to):
        """Writes a File of the cluster to a path. task is the id of the task that refers to it, or None."""
        from .downloads import download

        download(self, file, task, to)

    def open(self, method, path, body=None, headers=None, wait=0, patience=None, read=None, divisible=False, send=None):
        """Sends a request and returns the Response as soon as its headers have arrived. If read is set, it
        returns read(response) instead, and sends the request again if the connection breaks in read.

        It tries all nodes. If none can answer at the moment, it tries again for patience seconds. If the
        queue is full, it tries again until there is room, unless the user has limited that time. For other
        errors, it raises a ClusterError. If a proxy cuts off a request that takes long, patience begins after wait.

        divisible says that the caller can send the request in parts. Then a full queue is an error, because the whole
        may never fit. send replaces the method of that name."""
        if Nodes.eager is not None:
            Nodes.eager.refuse(method, path)
        # Nobody is there to start a submitted program again. Its node stops it if the cluster stays away.
        is_endless = submitted.is_own(self) and (patience is None and self.waits_for_room or patience == STREAM_PATIENCE)
        patience = self.patience if patience is None else patience
        backoff, logged_in_again, announced = Backoff(), False, False
        may_be_done = False  # whether an attempt has ended without a clear refusal
        total, was_cut_off = Stopwatch(), False
        while True:
            if self.login is not None and path != "/token":
                self.token = self.login.valid_token(self)
            token, problem = self.token, None
            if not self.is_settled:
                problem = self.settle()
            for address in () if problem else self.in_turn():
                attempt, response = Stopwatch(), None
                try:
                    response = (send or self.send)(address, method, path, body, headers, wait)
                    if response.status < 300 and response.is_page and "/files/" not in path:
                        raise error_of(response, address)
                    answer = read(response) if read and response.status < 300 else response
                except (OSError, http.client.HTTPException) as err:
                    was_connected = response is not None or isinstance(err, (ConnectionResetError, ssl.SSLEOFError))
                    if was_connected and patience and attempt.elapsed > WORKED_AFTER and total.elapsed < wait:
                        backoff.reset()
                    if self.dialer and not self.proxy:
                        problem, self.is_settled = problem or self.dialer.unreachable(err), False
                    problem = problem or unreachable(address, err, self.proxy_for(address))
                    may_be_done = may_be_done or not isinstance(err, ConnectionRefusedError)
                    continue
                if response.status < 300:
                    self.preferred, self.is_settled = address, True
                    if path != "/token":  # otherwise there is no token yet
                        self.learn()
                    return answer
                refused = error_of(response, address)
                if response.status == 401 and self.login is not None and path != "/token" and not logged_in_again:
                    self.login.forget(token)  # it has ended early, for example because the keys were rotated
                    problem, logged_in_again = None, True
                    break
                if response.status not in TEMPORARY:
                    try:
                        raise refused
                    finally:
                        del refused  # a cycle through its traceback would keep the callers' large values in memory
                if response.status in CUT_OFF and patience and attempt.elapsed > WORKED_AFTER:
                    if total.elapsed < wait or not was_cut_off:  # the proxy's timeout may be longer than patience
                        backoff.reset()
                    was_cut_off = True
                may_be_done = may_be_done or response.status != 429
                if refused.code == "queue_full":  # all nodes have the same queue
                    problem, self.preferred = refused, address
                    break
                if problem is None or not problem.status:
                    problem = refused
            if problem is None:
                continue
            # Parts get new idempotency keys, so an attempt that may still be on its way must arrive first.
            if problem.code == "queue_full" and divisible and (not may_be_done or backoff.elapsed > PATIENCE):
                raise problem
            waits_for_room = self.waits_for_room and ends_by_itself(problem, path)
            if not is_endless and (not self.reached or backoff.elapsed >= patience and not waits_for_room):
                raise problem
            if waits_for_room and not announced and (backoff.elapsed > patience or "held back" in str(problem)):
                log.warning("waiting for the cluster: %s To limit the time, pass wait= to pytasks.connect.", problem)
                announced = True
            backoff.pause()

    def settle(self):
        """Prefers the node of a remembered cluster that answers first, so that a machine that is off costs no timeout.
        Returns a ClusterError if none answers."""
        try:
            address, sock = self.dialer.first(self.in_turn())
        except OSError as err:
            return self.dialer.unreachable(err)
        if self.process != os.getpid():
            self.reset()
        connection = self.dialer.connection(address, None)
        connection.sock, self.preferred, self.is_settled, self.reached = sock, address, True, True
        self.give_back(address, connection)
        return None

    def check_clear_text(self, address, sock):
        """Warns if a token is about to leave this machine without TLS. It is no warning of Python, which a program may
        turn into an error."""
        self.checked.add(address)
        if not address.startswith("http:") or loopback_ip(address) or (self.token or "").startswith("task-"):
            return
        peer = sock.getpeername()[0]
        if self.proxy or peer != sock.getsockname()[0] and not ipaddress.ip_address(peer.partition("%")[0]).is_loopback:
            first = self.addresses[0]  # one warning for all nodes
            tell("your token or password goes to %s in clear text. %s" % (first, how_to_use_tls(first)))

    def keep_token_valid(self):
        """Renews the token if it is about to expire. Code that waits for a task calls this from time to time, because
        the node ends its answer when the token ends."""
        if self.login is None and self.token:
            self.renewal.keep_valid(self.token, self)

    def send(self, address, method, path, body, headers, wait, stall=None):
        """Sends a request to one node. stall is for a caller that continues a broken upload itself: see exchange.
        Without it, this repeats the request if an old connection turns out to be closed."""
        all_headers = {"Content-Type": "application/json", VALUES: "exact"}
        if self.start:
            all_headers[START] = self.start
        token = self.renewal.newest(self.token) or local_token(address)
        if token:
            all_headers["Authorization"] = "Bearer " + token
        all_headers.update(headers or {})
        size = len(body) if isinstance(body, bytes) else int(all_headers.get("Content-Length", 0))
        proxy, url = self.proxy_for(address), urlsplit(address)
        target = url.path + path
        if proxy and url.scheme == "http":
            target = address + path
            all_headers.update(proxy.headers)
        connection = self.take(address)
        while True:
            used = connection is not None
            connection = connection or (self.dialer.connection if self.dialer else connect)(address, proxy)
            try:
                if connection.sock is None:
                    connection.connect()
                    self.reached = True
                sock = connection.sock
                if address not in self.checked and "Authorization" in all_headers:
                    self.check_clear_text(address, sock)
                upload_time = size // SLOWEST_UPLOAD if isinstance(body, bytes) else 0  # it is sent in one piece
                sock.settimeout(ANSWER_TIMEOUT + wait + upload_time)
                answer = exchange(connection, method, target, body, all_headers, size, stall)
                if answer.status == 401 and not self.token and local_token(address) != token:
                    raise ConnectionResetError("the node has just started, with a new token")
                self.has_tags = self.has_tags or answer.getheader(VALUES) == "exact"
                return Response(self, address, connection, sock, answer)
            except BaseException as err:
                connection.close()
                # The node may have closed the connection because it was idle for long.
                if stall or not used or not isinstance(err, (ConnectionError, http.client.BadStatusLine)):
                    raise
                connection = None

    def proxy_for(self, address):
        """Returns None for a node on this machine, whose token must not leave it."""
        return self.proxy if self.proxy and loopback_ip(address) is None else None

    def take(self, address):
        """Returns an idle connection, or None."""
        if self.process != os.getpid():
            self.reset()
        with self.lock:
            connections = self.idle.get(address, ())
            while connections:
                connection, used_at = connections.pop()
                if time.monotonic() - used_at < IDLE:
                    return connection
                connection.close()
        return None

    def give_back(self, address, connection):
        with self.lock:
            self.idle.setdefault(address, []).append((connection, time.monotonic()))

    def learn(self):
        """Asks the cluster for the addresses of its other nodes, in the background."""
        if self.dialer:  # the nodes of a remembered cluster are known
            return
        with self.lock:
            if self.learning or self.learned_at and time.monotonic() - self.learned_at < LEARN_AFTER:
                return
            self.learning, self.learned_at = True, time.monotonic()
        try:
            threading.Thread(target=self.ask_for_nodes, name="pytasks nodes", daemon=True).start()
        except RuntimeError:  # the program ends, or has too many threads; the given addresses still work
            self.learning = False

    def ask_for_nodes(self):
        address = self.preferred
        try:
            response = self.send(address, "GET", "/nodes", None, None, 0)
            nodes = json.loads(response.finish())["nodes"] if response.status == 200 else []
            # Do not send the token to an HTTP address if this one uses HTTPS. And if a node on another machine
            # reports 127.0.0.1, because it is behind a proxy, that address is a different program here.
            scheme, here = urlsplit(address).scheme, loopback_ip(address)
            found = [node["http"].rstrip("/") for node in nodes if node["status"] == "alive" and node["http"]]
            self.learned = [
                other for other in found if urlsplit(other).scheme == scheme and (here or not loopback_ip(other))
            ]
        except (OSError, ValueError, KeyError, http.client.HTTPException):
            pass  # the token may not allow it; the given addresses still work
        finally:
            self.learning = False


class CallNodes(Nodes):
    """A Nodes with the token of one call in a shared process. Connections, and all that is known about the cluster,
    belong to another one, so a short call does not pay for them."""

    OWN = frozenset(("shared", "token", "renewal", "outbox"))

    def __init__(self, shared: Nodes) -> None:
        self.shared, self.token, self.renewal = shared, None, Renewal()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.shared, name)

    def __setattr__(self, name: str, value: Any) -> None:
        object.__setattr__(self if name in self.OWN else self.shared, name, value)

    def __del__(self) -> None:  # type: ignore[override]
        """Leaves the connections open for other calls."""


# ---- Errors ----


def ends_by_itself(problem, path):
    """Reports whether it is enough to wait: for room in the queue, or for the rate limit. Other limits, such as those
    of logins and uploads, may last for hours."""
    return problem.code == "queue_full" or problem.code == "too_many_requests" and path != "/token"


def unreachable(address, err, proxy):
    why = "it did not answer in time" if isinstance(err, socket.timeout) else getattr(err, "strerror", None) or err
    hint = (
        "Set PYTASKS_ADDR to the address of a node, or start one with `pytasks dev`. For a node that ends with your"
        " program, use `pytasks dev FILE` or `with pytasks.local():`"
    )
    if explain_tls(address, err):
        why = getattr(err, "verify_message", None) or "the TLS handshake has failed"
        return ClusterError("Cannot reach the node at %s: %s. %s" % (address, why.rstrip("."), explain_tls(address, err)))
    if proxy:
        hint = "Set PYTASKS_PROXY=http://user:password@host:port" if ": 407" in str(why) else ""
        return ClusterError("Cannot reach the node at %s through the proxy %r: %s. %s" % (
            address, proxy, why, hint or "Check PYTASKS_PROXY, and that the proxy allows this address.",
        ))
    if isinstance(err, (ConnectionResetError, BrokenPipeError)) and address.startswith("http:"):
        hint = "If it uses HTTPS, write https:// in its address. " + hint
    other = "" if loopback_ip(address) else proxy_hint()
    return ClusterError("Cannot reach the node at %s: %s. %s.%s" % (address, why, hint, other))


# ---- The token of a node on this machine ----


def loopback_ip(address):
    """Returns the IP address of a node if it is on this machine, otherwise None."""
    host = urlsplit(address).hostname
    try:
        ip = ipaddress.ip_address("127.0.0.1" if host == "localhost" else host)
    except ValueError:  # a host name
        return None
    return ip if ip.is_loopback else None


def local_token(address):
    """Returns the token that a node on this machine has written for its user, as the program finds it, or None."""
    ip = loopback_ip(address)
    folder = None if ip is None else token_folder()
    if folder is None:
        return None
    url = urlsplit(address)
    port = url.port or {"http": 80, "https": 443}[url.scheme]
    name = "local" if str(ip) in ("127.0.0.1", "::1") else str(ip).replace(":", "_")
    path = os.path.join(folder, "%s_%d" % (name, port))
    try:
        return read_token(read_text(path), path)
    except OSError:
        return None
