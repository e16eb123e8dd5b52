"""The cluster of growth.py: that of scale.py, with an administrator's client, restarts and gauges."""

from __future__ import annotations

import concurrent.futures
import contextlib
import http.client
import json
import re
import threading
import time
from pathlib import Path
from typing import Any, Iterator, Sequence

import scale

CONNECTIONS = 8


class Cluster(scale.Cluster):
    def __init__(self, program: str, folder: Path) -> None:
        super().__init__(program, folder)
        self.token = ""
        self.peak = 0.0  # MB, since the last call of take_peak
        self.closed = threading.Event()
        self.sampler = threading.Thread(target=self.sample_memory)
        self.sampler.start()

    def close(self) -> None:
        self.closed.set()
        self.sampler.join()
        super().close()

    def configure(self, **options: int) -> None:
        """Sets node options for the next start."""
        self.env.update({f"PYTASKS_{name.upper()}": str(value) for name, value in options.items()})

    def open(self, nodes: int) -> None:
        self.grow(nodes)
        password = (self.folder / self.nodes[0].name / "admin-password").read_text().strip()
        self.token = self.call("POST", "/token", {"user": "admin", "password": password})["token"]
        self.token = self.call("POST", "/apikeys", {"name": "growth"})["key"]

    def restart(self, lose_state: bool = False) -> float:
        """Kills all nodes, and returns the seconds until all are ready again."""
        super().close()
        if lose_state:
            for file in self.folder.rglob("state.db"):
                file.unlink()
        start = time.monotonic()
        for node in self.nodes:
            node.start(self.env)
        for node in self.nodes:
            node.wait_ready()
        return time.monotonic() - start

    def connect(self, number: int = 0) -> http.client.HTTPConnection:
        address = self.nodes[number % len(self.nodes)].url[len("http://"):]
        return http.client.HTTPConnection(address, timeout=scale.TIMEOUT)

    def send(
        self, to: http.client.HTTPConnection, method: str, path: str, body: Any = None, token: str = "",
    ) -> http.client.HTTPResponse:
        headers = {"Content-Type": "application/json"}
        if token or self.token:
            headers["Authorization"] = f"Bearer {token or self.token}"
        to.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = to.getresponse()
        if response.status >= 300:
            raise scale.Failure(f"{method} {path}: {response.status} {response.read(500).decode(errors='replace')}")
        return response

    def call(self, method: str, path: str, body: Any = None) -> Any:
        with contextlib.closing(self.connect()) as connection:
            return json.load(self.send(connection, method, path, body))

    def post_all(self, path: str, bodies: Sequence[Any], tokens: Sequence[str] = ("",)) -> list[bytes]:
        """Sends the bodies over several connections, with the tokens in turn."""
        answers = [b""] * len(bodies)

        def post(first: int) -> None:
            with contextlib.closing(self.connect(first)) as connection:
                for i in range(first, len(bodies), CONNECTIONS):
                    answers[i] = self.send(connection, "POST", path, bodies[i], tokens[i % len(tokens)]).read()

        with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(post, range(CONNECTIONS)))
        return answers

    def submit(self, tasks: int) -> None:
        """Queues tasks that add two numbers, in batches of 100."""
        batches = [{"tasks": [addition()] * min(100, tasks - first)} for first in range(0, tasks, 100)]
        self.post_all("/tasks/batch", batches)

    def count(self, *statuses: str) -> int:
        tasks = self.call("GET", "/tasks/count")["tasks"]
        if "FAILURE" in tasks:
            raise scale.Failure(f"{tasks['FAILURE']} tasks have failed")
        return sum(tasks.get(status, 0) for status in statuses)

    def drain(self) -> None:
        scale.wait_for("the queue is empty", lambda: self.count("PENDING", "STARTED") == 0, pause=0.05)

    def pause(self) -> None:
        self.call("PUT", "/limits/test.*", {"paused": True})
        scale.wait_for("no task runs", lambda: self.count("STARTED") == 0, pause=0.05)

    @contextlib.contextmanager
    def resumed(self) -> Iterator[None]:
        self.call("DELETE", "/limits/test.*")
        yield
        self.pause()

    def sample_memory(self) -> None:
        while not self.closed.wait(0.05):
            for node in self.nodes:
                with contextlib.suppress(OSError):  # the node restarts
                    found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())
                    self.peak = max(self.peak, int(found[1]) * 1024 / 1e6 if found else 0)

    def take_peak(self) -> float:
        """Returns the highest anonymous memory of any node since the last call, in MB."""
        time.sleep(0.1)  # for at least one sample
        peak, self.peak = self.peak, 0
        return peak

    def disk_megabytes(self, pattern: str) -> float:
        """Returns the space that the matching files of the first node take."""
        blocks = 0
        for file in (self.folder / self.nodes[0].name).rglob(pattern):
            with contextlib.suppress(FileNotFoundError):  # the node has shortened its log
                blocks += file.stat().st_blocks
        return blocks * 512 / 1e6


def addition(**options: Any) -> dict[str, Any]:
    return {"type": "test.main.add", "args": {"x": 1, "y": 2}, **options}
