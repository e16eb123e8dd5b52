"""Starts a development node for this program. node/cli/dev.go is the other side."""

from __future__ import annotations

import atexit
import json
import os
import subprocess
import sys
import tempfile
import threading
from typing import Any

from .. import _binary
from .._base import runtime
from .._calls.submitter import Queue
from .._transport.nodes import Nodes
from .._values.failures import ClusterError
from .cluster import LOGIN, Cluster, cluster

STOP_TIMEOUT = 30  # seconds until a node that does not stop is killed
MAX_MESSAGES = 8 << 10  # how much of the node's standard error to show, in bytes
VARIABLES = ("PYTASKS_ADDR", "PYTASKS_TOKEN", "PYTASKS_CA", *LOGIN)

lock = threading.RLock()  # guards cluster._locals, outside and the variables
outside: dict[str, str] = {}  # the values of VARIABLES without a local cluster


class Node(Nodes):
    """The process of a development node. Once it has ended, requests fail at once: another program may get its port."""

    has_this_python = True

    def __init__(self, program: str, flags: list[str]) -> None:
        super().__init__([])
        self.owner, self.stopped = os.getpid(), False
        self.messages = tempfile.TemporaryFile()
        try:
            self.child = subprocess.Popen(
                [program, "dev", "--private", "--python=" + sys.executable, *flags],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.messages, start_new_session=True,
            )
        except OSError as err:
            self.messages.close()
            raise ClusterError("pytasks.local() cannot start %s: %s." % (program, err.strerror)) from None
        assert self.child.stdout
        try:
            line = self.child.stdout.readline()
            ready = json.loads(line) if line.startswith(b"{") else None
        except BaseException:
            self.stop()
            raise
        if ready is None:
            why = self.stop() or "%s ended with status %d" % (program, self.child.returncode)
            if "--private" in why:
                why = "%s is too old. %s" % (program, _binary.HOW_TO_GET)
            raise ClusterError("pytasks.local() could not start its node: " + why)
        self.addresses, self.token = [ready["url"]], ready["token"]

    def stop(self) -> str:
        """Waits until the node has ended and deleted its files. Returns what it has printed."""
        self.stopped = True
        with self.messages, self.child:  # closes the pipes
            self.child.terminate()
            try:
                self.child.wait(STOP_TIMEOUT)
            except subprocess.TimeoutExpired:
                self.child.kill()
            self.close()
            self.messages.seek(max(0, self.messages.seek(0, os.SEEK_END) - MAX_MESSAGES))
            return self.messages.read().decode(errors="replace").strip()

    def send(self, *args: Any, **kwargs: Any) -> Any:
        if self.stopped:
            raise ClusterError(
                "The node of pytasks.local() has stopped, and its tasks and files are gone. Wait for results, and save"
                " files, before the end of the `with` block."
            )
        if self.owner == os.getpid() and self.child.poll() is not None:
            raise ClusterError("The node of pytasks.local() has died, with status %d." % self.child.returncode)
        return super().send(*args, **kwargs)

    def learn(self) -> None:
        """There are no other nodes."""


class LocalCluster(Cluster):
    """A development node on this machine, as pytasks.local returns it."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.addresses[0], node.token or "")
        self._node, self._own_queue = node, Queue(node)
        node.environment = "nodes"  # it has the packages of this program
        self._thread = threading.current_thread()
        self._stands_for: Cluster = self  # what pytasks.cluster means; pytasks.connect changes it

    @property
    def _queue(self) -> Queue:
        return self._own_queue

    @property
    def url(self) -> str:
        """The address of the node, such as "http://127.0.0.1:41234"."""
        return str(self._node.addresses[0])

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the node, deletes its data, and returns to the previous cluster. Futures without a result get a
        ClusterError. It is safe to call twice."""
        with lock:
            if self not in cluster._locals or self._node.owner != os.getpid():  # a forked child leaves it running
                return
            set_locals([other for other in cluster._locals if other is not self])
        atexit.unregister(self.close)
        messages = self._node.stop()
        if messages:
            print(messages, file=sys.stderr)


def set_locals(clusters: list[LocalCluster]) -> None:
    """Makes this process and its new children use the last of some clusters. The caller holds the lock."""
    if not cluster._locals:
        outside.clear()
        outside.update({name: os.environ[name] for name in VARIABLES if name in os.environ})
    values = {"PYTASKS_ADDR": clusters[-1].url, "PYTASKS_TOKEN": clusters[-1]._token} if clusters else outside
    if clusters:  # first, so that other threads do not see half of the variables
        cluster._locals = clusters
    os.environ.update(values)
    for name in VARIABLES:
        if name not in values:
            os.environ.pop(name, None)
    cluster._locals = clusters


def flags_for(options: dict[str, object]) -> list[str]:
    return [
        "--%s=%s" % (name.replace("_", "-"), item)
        for name, value in options.items() if value is not None
        for item in (value if isinstance(value, (list, tuple)) else [value])
    ]


def local(**options: object) -> LocalCluster:
    """Starts a development node on this machine, and runs your tasks there until you close it.

        with pytasks.local():
            print(area.remote(3, 2))

    Tasks use the same Python and the same packages as this program. The node ends with this program at the latest.
    options are those of `pytasks dev`, such as cpus=2 or task_env=["API_KEY"].
    """
    if runtime.runtime.importing:
        raise RuntimeError(
            "the node imports this file, so it must not call pytasks.local() outside of functions:"
            ' put the call below `if __name__ == "__main__":`'
        )
    if Nodes.eager is not None:
        raise RuntimeError("pytasks.testing starts no node: call pytasks.local() outside of the eager mode")
    if os.name == "nt":
        raise ClusterError("pytasks.local() starts a node, and nodes run on Linux and macOS. Use WSL, or start nodes "
                           "on other machines with `pytasks up`.")
    program = _binary.find()
    if program is None:
        raise ClusterError("pytasks.local() needs the program pytasks. " + _binary.missing())
    started = LocalCluster(Node(program, flags_for(options)))
    atexit.register(started.close)
    with lock:
        set_locals([*cluster._locals, started])
    return started


local.__module__ = "pytasks"
