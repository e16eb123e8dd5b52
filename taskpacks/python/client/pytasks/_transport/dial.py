"""Opens TLS connections to the nodes of a remembered cluster, directly or through SSH. node/internal/remembered does
the same, and gives the reasons."""

from __future__ import annotations

import http.client
import os
import queue
import re
import socket
import ssl
import threading
import time
from urllib.parse import urlsplit

from .._base import interruptible
from .._values.failures import ClusterError
from .credentials import HOW_TO_LOG_IN, Proxy
from .forks import guarded

SERVER_NAME = "pytasks.internal"
DIRECT_HEAD_START = 0.3  # of all direct connections, before SSH is tried as well, in seconds
SSH_HEAD_START = 1.0  # of one SSH connection, before the next node is tried as well
CONNECT_TIMEOUT = 5
SSH_TIMEOUT = 20
URL = re.compile(r"https://(\w[\w.-]{0,252}|\[[0-9A-Fa-f:.]{2,45}\]):\d{1,5}", re.ASCII)
DESTINATION = re.compile(r"(ssh://)?(\w[\w.@+-]{0,127}@)?[\w\[:][\w.:+\]-]{0,260}", re.ASCII)
TUNNEL_SCRIPT = """dir=$1; shift; exec 3<&0
ssh "$@" <&3 & ssh=$!
exec 2>/dev/null
{ read -r _ <&3; kill $ssh; } & watcher=$!
wait $ssh; kill $watcher; wait; read -r _
ssh -O cancel "$@"; rm -rf -- "$dir"; kill -TERM -$$"""
SSH_OPTIONS = (
    "-NT", "-oBatchMode=yes", "-oControlMaster=no", "-oClearAllForwardings=no", "-oExitOnForwardFailure=no",
    "-oConnectTimeout=8", "-oServerAliveInterval=5",
)


class Dialer:
    """A remembered cluster. nodes has the SSH destination for each URL, or "". All threads may share it."""

    def __init__(self, name: str, authority: str, key: str, nodes: dict[str, str], ssh_options: list[str]) -> None:
        if not nodes or not all(URL.fullmatch(url) and DESTINATION.fullmatch(ssh or "a") for url, ssh in nodes.items()):
            raise ValueError("the address of a node is missing or invalid")
        self.name, self.key, self.nodes, self.ssh_options = name, key, nodes, ssh_options
        self.context = guarded(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))  # without the authorities of the system
        self.context.load_verify_locations(cadata=authority)
        self.needs_ssh: dict[str, bool] = {}  # whether SSH was faster last time, by URL
        self.tunnels: dict[str, Tunnel] = {}
        self.locks: dict[int, threading.Lock] = {}  # for tunnels, by process: a thread of the parent may hold its own

    def connection(self, address: str, proxy: Proxy | None) -> http.client.HTTPConnection:
        return Connection(self, address, proxy)

    def first(self, addresses: list[str]) -> tuple[str, ssl.SSLSocket]:
        """Connects to the node that answers first. Each route has a head start before the next one begins."""
        waiting = [(url, "") for url in addresses] + [(url, self.nodes[url]) for url in addresses if self.nodes[url]]
        waiting.sort(key=lambda route: not (route[1] and self.needs_ssh.get(route[0])))
        outcomes: queue.SimpleQueue[tuple[str, str, socket.socket | Exception]] = queue.SimpleQueue()
        failures: dict[bool, str] = {}  # the first of the direct routes, and of those through SSH
        is_over, running, next_at = threading.Event(), 0, 0.0

        def close_late() -> None:
            while is_over.is_set():
                try:
                    late = outcomes.get_nowait()[2]
                except queue.Empty:
                    return
                if not isinstance(late, Exception):
                    late.close()

        def attempt(url: str, ssh: str) -> None:
            try:
                outcomes.put((url, ssh, self.through_ssh(url, ssh, is_over) if ssh else self.directly(url)))
            except Exception as err:
                outcomes.put((url, ssh, err))
            close_late()

        try:
            while waiting or running:
                if waiting and time.monotonic() >= next_at:
                    url, ssh = waiting.pop(0)
                    running += 1
                    next_at = time.monotonic() + (SSH_HEAD_START if ssh else DIRECT_HEAD_START / len(addresses))
                    try:
                        threading.Thread(target=attempt, args=(url, ssh), name="pytasks connect", daemon=True).start()
                    except RuntimeError:  # the program ends, or has too many threads
                        attempt(url, ssh)
                try:
                    url, ssh, outcome = outcomes.get(timeout=0.02)
                except queue.Empty:
                    continue
                if not isinstance(outcome, Exception):
                    try:
                        secured = self.secure(outcome, bool(ssh))
                        self.needs_ssh[url] = bool(ssh)
                        return url, secured
                    except OSError as err:
                        outcome = err
                running, next_at = running - 1, 0.0
                way = "through `ssh %s`, which must work without a question: " % ssh if ssh else ""
                failures.setdefault(bool(ssh), way + str(getattr(outcome, "strerror", None) or outcome))
            raise ConnectionRefusedError("; ".join(failures.values()))  # says that nothing was sent
        finally:
            is_over.set()
            close_late()

    def secure(self, sock: socket.socket, is_tunnel: bool = False) -> ssl.SSLSocket:
        try:
            with sock:  # the result takes it over
                return self.context.wrap_socket(sock, server_hostname=SERVER_NAME)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError):
            if not is_tunnel:
                raise
            raise OSError("the node does not run, or sshd forbids forwarding (AllowTcpForwarding)") from None

    def directly(self, address: str) -> socket.socket:
        url = urlsplit(address)
        sock = socket.create_connection((url.hostname, url.port or 443), CONNECT_TIMEOUT)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    def through_ssh(self, url: str, ssh: str, is_over: threading.Event) -> socket.socket:
        with self.locks.setdefault(os.getpid(), threading.Lock()):
            tunnel = self.tunnels.get(url)
            sock = tunnel.connect() if tunnel else None
            if tunnel is None or sock is None and tunnel.has_ended():
                tunnel = self.tunnels[url] = Tunnel(self.ssh_options, ssh, "127.0.0.1:" + url.rpartition(":")[2])
        end = time.monotonic() + SSH_TIMEOUT
        while sock is None:
            has_ended, sock = tunnel.has_ended(), tunnel.connect()
            if sock is None and has_ended:
                raise OSError(tunnel.last_words[0])
            if sock is None and (is_over.wait(0.01) or time.monotonic() > end):  # ssh does not say when it listens
                raise OSError("no answer in time")
        return sock

    def unreachable(self, err: Exception) -> ClusterError:
        advice = "Check that its machines run; `pytasks up` starts its nodes again."
        if "CERTIFICATE_VERIFY_FAILED" in str(err):
            advice = "Another cluster has this address, or the authority was replaced. " + HOW_TO_LOG_IN
        return ClusterError("Cannot reach the cluster %s (%s): %s. %s" % (self.name, ",".join(self.nodes), err, advice))


class Connection(http.client.HTTPConnection):
    """A connection that trusts only the authority of a remembered cluster."""

    response_class = interruptible.HTTPResponse

    def __init__(self, dialer: Dialer, address: str, proxy: Proxy | None) -> None:
        url = urlsplit(address)
        host, port = url.hostname or "", url.port or 443
        super().__init__(proxy.host if proxy else host, proxy.port if proxy else port, timeout=CONNECT_TIMEOUT)
        self.dialer, self.address, self.proxy = dialer, address, proxy
        if proxy:
            self.set_tunnel(host, port, dict(proxy.headers))

    def connect(self) -> None:
        if self.proxy:
            super().connect()
        self.sock = self.dialer.secure(self.sock) if self.proxy else self.dialer.first([self.address])[1]


class Tunnel:
    """An ssh process that forwards a Unix socket to a node. It ends when this process and its forks have dropped this
    object or have ended. So it still works in the handlers of atexit."""

    lifeline = -1

    def __init__(self, options: list[str], destination: str, target: str) -> None:
        import subprocess
        import tempfile

        folder = tempfile.mkdtemp(prefix="pytasks-ssh-", dir="/tmp")
        self.path, self.process = folder + "/api", os.getpid()
        self.ended, self.last_words = threading.Event(), ["ssh has ended"]
        (stdin, self.lifeline), (messages, stderr) = os.pipe(), os.pipe()
        try:
            shell = subprocess.Popen(
                ["/bin/sh", "-c", TUNNEL_SCRIPT, "sh", folder, *options, *SSH_OPTIONS,
                 "-L", "%s:%s" % (self.path, target), "--", destination],
                stdin=stdin, stdout=subprocess.DEVNULL, stderr=stderr, start_new_session=True,
            )
            shell.returncode = 0  # watch waits for it; Popen would warn in each fork
            arguments = shell.pid, messages, self.last_words, self.ended
            threading.Thread(target=watch, args=arguments, name="pytasks ssh", daemon=True).start()
        except BaseException:
            os.close(messages)
            os.rmdir(folder)
            raise
        finally:
            os.close(stdin)
            os.close(stderr)

    def has_ended(self) -> bool:
        """A fork cannot know that, so it uses the tunnel of its parent only if that answers."""
        return self.ended.is_set() or self.process != os.getpid()

    def connect(self) -> socket.socket | None:
        sock = socket.socket(socket.AF_UNIX)
        sock.settimeout(CONNECT_TIMEOUT)
        if sock.connect_ex(self.path) == 0:
            return sock
        sock.close()
        return None

    def __del__(self) -> None:
        if self.lifeline >= 0:
            os.close(self.lifeline)


def watch(shell: int, messages: int, last_words: list[str], ended: threading.Event) -> None:
    """Keeps the last message of ssh, and then waits for its shell."""
    text = b""
    for part in iter(lambda: os.read(messages, 4096), b""):
        text = (text + part)[-4096:]
    os.close(messages)
    last_words[:0] = [line.rstrip(".") for line in text.decode(errors="replace").strip().splitlines()[-1:]]
    ended.set()
    try:
        os.waitpid(shell, 0)
    except ChildProcessError:
        pass  # the program reaps its children itself
