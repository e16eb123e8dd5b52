"""Sends the folder of `pytasks exec`, and brings back what its commands write: see node/cli/internal/localfolder.

Each line of standard input is a request in JSON, which gets one line of JSON as its answer. Other output is for the
user. All requests to the cluster go through a proxy in the command line, which knows how to reach it."""

from __future__ import annotations

import base64
import json
import os
import signal
import sys
from typing import Any, Dict

from .._transport.nodes import Nodes
from .._values.failures import ClusterError
from .folder import Folder, folder_at
from .option import check

OUTAGE = 120  # how long the cluster may be unavailable, in seconds


class Proxy(Nodes):
    fetched: Dict[str, str] = {}  # the files that the command line has downloaded, in Base64, by their SHA-256

    def learn(self) -> None:
        """Only the proxy takes the token."""

    def send(self, *args: Any, **options: Any) -> Any:
        try:
            return super().send(*args, **options)
        except ConnectionRefusedError:
            raise ClusterError("The command line has ended.") from None

    def download(self, file: Any, task: str, to: Any) -> None:
        if isinstance(to, memoryview) and file.sha256 in self.fetched:
            to[:] = base64.b64decode(self.fetched[file.sha256])
        else:
            super().download(file, task, to)


def main(path: str, base: str, where: str) -> None:
    """Takes the arguments of option.check. The first request says how to reach the proxy."""
    settings = json.loads(sys.stdin.buffer.readline())
    nodes = Proxy([settings["address"]], OUTAGE)
    nodes.token = settings["token"]
    try:
        folder = folder_at(check(path, base, where) or "")
        answer({"root": base64.b64encode(os.fsencode(folder.root)).decode()})
        for line in sys.stdin.buffer:
            request = nodes.decode(line)
            answer(OPERATIONS[request.pop("operation")](folder, nodes, **request))
    except (OSError, ValueError, ClusterError) as err:
        answer({"error": err.strerror if isinstance(err, OSError) and err.strerror and not err.filename else str(err)})
    except KeyboardInterrupt:
        pass


def answer(fields: Dict[str, str]) -> None:
    print(json.dumps(fields), flush=True)


def snapshot(folder: Folder, nodes: Proxy, outputs: Any, run: str, command: str, start: int) -> Dict[str, str]:
    """outputs has the device and the inode of each file to which the command line prints."""
    folder.scanner.streams.update((device, inode) for device, inode in outputs or ())
    # The commands of one start do not depend on each other's files. Those of another command line are input, even if
    # it has used the same name.
    name = "%s (%s)" % (run, command)
    if run:
        folder.begin_run(name, start)
        folder.receiver.journals[run] = folder.receiver.journals[name]
    version = folder.snapshot(nodes, durable=True).resolve(nodes)
    return {"version": version, "key": folder.key_for(nodes, name)[0] if run else ""}


def receive(folder: Folder, nodes: Proxy, task: Dict[str, Any], fetched: Dict[str, str]) -> Dict[str, str]:
    nodes.fetched = fetched or {}
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C must not leave half of the files
    folder.receiver.receive(nodes, task)
    signal.signal(signal.SIGINT, handler)
    return {}


def explain(folder: Folder, nodes: Proxy, path: str) -> Dict[str, str]:
    return {"why": folder.why_missing(os.path.realpath(path))}


OPERATIONS: Dict[str, Any] = {"snapshot": snapshot, "receive": receive, "explain": explain}
