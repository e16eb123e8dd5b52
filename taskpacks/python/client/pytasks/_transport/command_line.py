"""Works for the command line: see node/cli/internal/userpython.

Each line of standard input is a request in JSON, which gets one line of JSON as its answer. Other output is for the
user. All requests to the cluster go through a proxy in the command line, which knows how to reach it."""

from __future__ import annotations

import base64
import json
import signal
import sys
from typing import Any, Callable, Dict

from .._values.failures import ClusterError
from .nodes import Nodes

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


def serve(operations: Dict[str, Any], make_subject: Callable[[], object]) -> None:
    """Calls operations with the subject, the Proxy and the fields of a request. The first line describes the proxy."""
    if sys.platform == "win32":  # the command line reads UTF-8, and can send only Ctrl-Break
        for stream in sys.stdout, sys.stderr:
            getattr(stream, "reconfigure")(encoding="utf-8", errors="backslashreplace")
        signal.signal(signal.SIGBREAK, lambda *_: signal.raise_signal(signal.SIGINT))
    settings = json.loads(sys.stdin.buffer.readline())
    nodes = Proxy([settings["address"]], OUTAGE)
    nodes.token = settings["token"]
    try:
        subject = make_subject()
        for line in sys.stdin.buffer:
            request = nodes.decode(line)
            answer(operations[request.pop("operation")](subject, nodes, **request))
    except (OSError, ValueError, ClusterError) as err:
        answer({"error": err.strerror if isinstance(err, OSError) and err.strerror and not err.filename else str(err)})
    except KeyboardInterrupt:
        pass


def answer(fields: Dict[str, Any]) -> None:
    print(json.dumps(fields), flush=True)
