"""Connects to nodes through the user's own ssh. node/internal/tunnel does the same, and gives the reasons."""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Callable, NamedTuple

from .connection import split_lines
from .forks import no_forks

IS_WINDOWS = os.name == "nt"
if IS_WINDOWS:
    from . import windows

MAX_HOPS, MAX_LOGINS = 8, 4
MASTER_TIMEOUT, LOGIN_TIMEOUT, FAILURE_PAUSE, REFUSAL_PAUSE = 3, 20, 2, 300  # seconds
PING, PING_INTERVAL, PING_TIMEOUT = b"OPTIONS * HTTP/1.1\r\nHost: pytasks\r\n\r\n", 5, 20
CREATION_FLAGS = windows.CREATE_NO_WINDOW if IS_WINDOWS else 0
UNATTENDED = ["-oBatchMode=yes", "-oControlMaster=no", "-oControlPersist=no", "-oPermitLocalCommand=no",
              "-oRemoteCommand=none", "-oTunnel=no", "-oLogLevel=INFO"]
DEFAULTS = ["-oConnectTimeout=8", "-oServerAliveInterval=5"]
ASKPASS_GUARD = """#!/bin/sh
[ "$WRAPPED_ASKPASS" ] && "$WRAPPED_ASKPASS" "$@" && exit
case $SSH_ASKPASS_PROMPT$1 in none*|confirm*|"Enter passphrase"*) exit 1; esac
echo "Permission denied without an answer to:" $1 >&2; kill -9 $PPID
"""
LAST_JUMP = re.compile(r"(?:(.*),)?(?:(.*)@)?\[?(.+?)]?(?::(\d+))?")
PLAIN_PROXY = re.compile(r"""ssh(?:\.exe)? ([\w @.:/=,+-]*)-W ['"\[]*%h]?:%p['"]?([\w @.:/=,+-]*)""")
LOGGED_IN = re.compile(r"^debug1: .*(Entering interactive session|master session id)")
REFUSED = re.compile(r"Permission denied [(w]|Too many authentication|Host key verification failed")
CHATTER = re.compile(r"^(debug\d|OpenSSH_|Authenticated|Transferred|Bytes per|stdio forw|kex_exch|$)|UNKNOWN port")

SILENT = "no answer in time"
CHECK_HOST = "check your network, and that the machine runs"
NEEDS_LOGIN = ("to log in without a question, use a key (`ssh-copy-id`, `ssh-add`), or put `ControlMaster auto`, "
               "`ControlPath ~/.ssh/master-%C` and `ControlPersist 8h` into ~/.ssh/config and log in once")
if IS_WINDOWS:
    NEEDS_LOGIN = ("to log in without a question, add your public key to ~/.ssh/authorized_keys on that machine; "
                   "if the key has a passphrase, start the service ssh-agent and run `ssh-add`")
NEEDS_FORWARD = "ask the administrator to set `AllowTcpForwarding yes` in sshd_config, or to open the node's port"


class SSHError(OSError):
    def __init__(self, cause: str, remedy: str = CHECK_HOST) -> None:
        super().__init__(cause)
        self.remedy = remedy


class Route(NamedTuple):
    """The way to a host at this moment."""

    args: list[str]  # of ssh, up to the destination
    logins: tuple[str, ...] = ()  # as user@host:port, from the destination back to this machine or a live ControlMaster
    end_masters: tuple[str, ...] = ()  # a command for each ControlMaster that does not answer
    can_listen: bool = False  # -L would neither change a ControlMaster nor start the user's own forwardings
    needs_guard: bool = False  # some ssh on the way may run without BatchMode

    def environ(self) -> dict[str, str] | None:
        if not self.needs_guard:
            return None
        if IS_WINDOWS:  # an ssh then asks on the hidden console, until the login takes too long
            return dict(os.environ, SSH_ASKPASS_REQUIRE="never", DISPLAY="")
        guard = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "pytasks", "askpass")
        with suppress(OSError):
            if not os.access(guard, os.X_OK) or guard.read_text() != ASKPASS_GUARD:
                guard.parent.mkdir(0o700, parents=True, exist_ok=True)
                guard.write_text(ASKPASS_GUARD)
                guard.chmod(0o700)
            if os.access(guard, os.X_OK):
                return dict(os.environ, SSH_ASKPASS=str(guard), WRAPPED_ASKPASS="", SSH_ASKPASS_REQUIRE="",
                            DISPLAY=os.environ.get("DISPLAY") or "none")
        raise SSHError("cannot write or run %s" % guard, "set XDG_CACHE_HOME to a folder that can hold programs")

    def remedy(self, cause: str, has_logged_in: bool) -> str:
        if "Host key" in cause:
            return "log in once with ssh, and check the host key"
        if REFUSED.search(cause):
            end_it = "your ControlMaster does not answer; end it with `%s`, and log in again"
            return end_it % "; ".join(self.end_masters) if self.end_masters else NEEDS_LOGIN
        if "administratively prohibited" in cause:
            return NEEDS_FORWARD
        if "refused by peer" in cause and not self.logins:
            return "if the node does not run, `pytasks up` starts it; otherwise " + NEEDS_FORWARD
        if "connect failed" in cause and has_logged_in:
            return "the node does not run; `pytasks up` starts it again"
        return CHECK_HOST


def find_ssh() -> str:
    return windows.find_ssh() if IS_WINDOWS else "ssh"


def find_route(args: list[str], hops: int = 0) -> Route:
    """Gives our options to the ssh with these args, and to that of each jump host."""
    args = [arg for arg in args if arg != "-q"]
    if "-J" in args[:-1]:  # ssh refuses -J beside a ProxyCommand
        i = args.index("-J")
        args[i:i + 2] = ["-oProxyJump=" + args[i + 1]]
    try:
        ssh = find_ssh()
        with no_forks():
            shown = subprocess.run([ssh, "-GT", *args], input="", capture_output=True, errors="replace",
                                   encoding="utf-8" if IS_WINDOWS else None, creationflags=CREATION_FLAGS)
    except FileNotFoundError:
        raise SSHError("there is no program ssh", "install the OpenSSH client") from None
    if not shown.stdout or hops > MAX_HOPS:
        cause = shown.stderr.strip() or "the jump hosts form a loop"
        raise SSHError(cause, "correct your SSH options or ~/.ssh/config")
    config = dict(line.partition(" ")[::2] for line in shown.stdout.splitlines())
    own, end_master = list(UNATTENDED), []
    jump: list[str] = []
    if IS_WINDOWS:
        own.append("-oControlPath=none")
    elif "controlpath" in config:
        shared = [*own, "-oProxyCommand=false", *args]  # cannot log in
        probe = Stream(Route([*shared, "exit"]), "-Tax", "-oClearAllForwardings=yes")
        if not probe.settled.wait(MASTER_TIMEOUT):
            own.append("-oControlPath=none")
            end_master = ["ssh -O exit %s@%s" % (config["user"], config.get("host", config["hostname"]))]
        probe.close()
        if probe.is_shared:
            return Route(shared)
    if match := PLAIN_PROXY.fullmatch(config.get("proxycommand", "")):
        jump = (match[1] + match[2]).split()
    elif match := LAST_JUMP.fullmatch(config.get("proxyjump", "")):
        files = [("-F", arg[2:] or after) for arg, after in zip(args, args[1:]) if arg.startswith("-F")]
        options = *files, ("-J", match[1]), ("-l", match[2]), ("-p", match[4]), ("--", match[3])
        jump = [word for option in options if option[1] for word in option]
    inner = find_route(jump, hops + 1) if jump else Route([], needs_guard="proxycommand" in config)
    if jump:
        proxy = [ssh, "-oClearAllForwardings=yes", "-W", "[%h]:%p", *(arg.replace("%", "%%") for arg in inner.args)]
        command = windows.join(proxy) if IS_WINDOWS else shlex.join(proxy)
        own += "-oProxyCommand=" + command, "-oProxyUseFdpass=no"
    logins = "%(user)s@%(hostname)s:%(port)s" % config, *inner.logins
    can_listen = config.keys().isdisjoint(["localforward", "remoteforward", "dynamicforward"])
    return Route(own + args, logins, (*end_master, *inner.end_masters), can_listen, inner.needs_guard)


class Stream:
    """An ssh process, with sock as its input and output. It ends when that is closed."""

    @no_forks()  # a fork would keep ssh's ends of the pipes open
    def __init__(self, route: Route, *options: str) -> None:
        self.settled, self.ended = threading.Event(), threading.Event()  # settled: it has logged in or ended
        self.has_logged_in, self.is_shared, self.error = False, False, SSHError(SILENT)
        env = route.environ()
        self.sock, far = socket.socketpair()
        with far:
            ends = subprocess.PIPE if IS_WINDOWS else far.fileno()
            self.ssh: Any = subprocess.Popen(
                [find_ssh(), *options, "-oLogLevel=DEBUG1", *route.args], bufsize=0, stdin=ends, stdout=ends, env=env,
                stderr=subprocess.PIPE, start_new_session=True, creationflags=CREATION_FLAGS,
            )
            if IS_WINDOWS:  # where a socket cannot be the input of a process
                background(windows.Job(self.ssh).watch)
                background(copy, far.makefile("rb", 0), self.ssh.stdin, far)
                background(copy, self.ssh.stdout, far.makefile("wb", 0), far)
        try:
            background(self.watch, route)
        except RuntimeError:  # Python 3.12 starts no thread in the handlers of atexit
            self.has_logged_in = True
            self.settled.set()

    def watch(self, route: Route) -> None:
        cause = "ssh has ended"
        for lines in split_lines(iter(lambda: self.ssh.stderr.read(4096), b"")):
            for line in (line.decode(errors="replace").rstrip(". \r") for line in lines):
                if not self.has_logged_in and LOGGED_IN.search(line):
                    cause, self.has_logged_in, self.is_shared = "ssh has ended", True, "master" in line
                    self.settled.set()
                elif not CHATTER.search(line) and not REFUSED.search(cause):
                    cause = line
        self.error = SSHError(cause, route.remedy(cause, self.has_logged_in))
        self.ended.set()
        self.settled.set()
        self.ssh.stderr.close()
        self.ssh.wait()

    def close(self) -> None:
        self.sock.close()
        if not self.ended.is_set():
            with suppress(OSError):
                self.ssh.kill() if IS_WINDOWS else os.killpg(self.ssh.pid, signal.SIGKILL)


class Tunnel:
    """A stream to a node that only carries pings. All connections to that node end with it."""

    def __init__(self, pool: Pool, destination: str, target: str) -> None:
        self.pool, self.target, self.started = pool, target, time.monotonic()
        self.port = 0  # where its ssh accepts more connections, if it does
        self.streams: set[Stream] = set()
        self.error: Exception | None = None
        self.settled, self.ended = threading.Event(), threading.Event()
        background(self.run, destination)

    def run(self, destination: str) -> None:
        try:
            self.route = find_route([*self.pool.options, *DEFAULTS, "--", destination])
            with socket.create_server(("127.0.0.1", 0)) as free:
                port = free.getsockname()[1]
            listen = ["-oClearAllForwardings=no", "-oExitOnForwardFailure=yes", f"-L127.0.0.1:{port}:{self.target}"]
            stream = self.login(*listen if self.route.can_listen else ())
            self.port = port if self.route.can_listen and not stream.is_shared else 0
            self.settled.set()
            stream.sock.settimeout(PING_TIMEOUT)
            with suppress(OSError):
                while stream.sock.send(PING) and stream.sock.recv(4096):
                    stream.ended.wait(PING_INTERVAL)
            stream.ended.wait(0.5)
            self.error = stream.error
        except Exception as err:
            self.error = err
        self.ended.set()
        self.settled.set()
        for stream in self.streams.copy():
            stream.close()

    def login(self, *options: str) -> Stream:
        """Starts ssh, unless a host on the way has lately refused a login."""
        logins, refusals = self.route.logins, self.pool.refusals
        with self.pool.logins:
            for login in logins:
                if login in refusals and time.monotonic() < refusals[login][0]:
                    raise refusals[login][1].with_traceback(None)
            if self.error:
                raise self.error
            stream = Stream(self.route, *options, "-oClearAllForwardings=yes", "-W", self.target)
            if logins and not (stream.settled.wait(LOGIN_TIMEOUT) and stream.has_logged_in):
                error = stream.error
                stream.close()
                if REFUSED.search(str(error)):
                    login = next((login for login in logins if login.startswith(str(error).split()[0])), logins[0])
                    refusals[login] = time.monotonic() + REFUSAL_PAUSE, error
                raise error
        self.streams -= {old for old in self.streams.copy() if old.ended.is_set()}
        self.streams.add(stream)
        return stream


class Pool:
    """The tunnels of one process. A fork uses the ports of its parent while they answer."""

    def __init__(self, options: list[str], parent: Pool | None) -> None:
        self.options, self.lock, self.logins = options, threading.Lock(), threading.Semaphore(MAX_LOGINS)
        self.tunnels: dict[tuple[str, str], Tunnel] = {}
        self.inherited: dict[tuple[str, str], Tunnel] = {**parent.inherited, **parent.tunnels} if parent else {}
        self.refusals: dict[str, tuple[float, SSHError]] = parent.refusals if parent else {}  # and until when

    def connect(self, destination: str, port: str) -> socket.socket:
        key = destination, port
        if key in self.inherited and self.inherited[key].port:
            with suppress(OSError):
                return socket.create_connection(("127.0.0.1", self.inherited[key].port))
            self.inherited[key].port = 0
        with self.lock:
            tunnel = self.tunnels.get(key)
            if tunnel is None or tunnel.error and time.monotonic() > tunnel.started + FAILURE_PAUSE:
                tunnel = self.tunnels[key] = Tunnel(self, destination, "127.0.0.1:" + port)
        tunnel.settled.wait()
        if tunnel.error:
            raise tunnel.error
        if tunnel.port:
            return socket.create_connection(("127.0.0.1", tunnel.port))
        return socket.socket(fileno=tunnel.login().sock.detach())

    def explain(self, destination: str, port: str, err: Exception) -> Exception:
        """Returns why a connection has failed. If ssh is about to end, it knows the cause."""
        tunnel = self.tunnels.get((destination, port))
        return tunnel.error if tunnel and tunnel.ended.wait(1) and tunnel.error else err


def background(function: Callable[..., None], *args: Any) -> None:
    threading.Thread(target=function, args=args, name="pytasks ssh", daemon=True).start()


def copy(source: Any, to: Any, sock: socket.socket) -> None:
    """Copies between unbuffered files, and then ends both directions."""
    with source, to, suppress(OSError):
        while part := source.read(1 << 16):
            while part:
                part = part[to.write(part):]
        sock.shutdown(socket.SHUT_RDWR)
