"""Uploads the parts of an environment that the cluster lacks, and says what it does."""

from __future__ import annotations

import json
import os
import struct
import sys
import threading
import time
import zlib
from typing import Any, Iterable, Iterator, Protocol, Sequence
from urllib.parse import quote

from .._base.notices import tell
from .._base.secret_names import not_sending
from .._transport.nodes import CallNodes
from .._values.failures import ClusterError
from . import interpreter
from .contents import Environment
from .parts import Changed, Part, Upload, forget
from .progress import Progress, Workers, largest_of, megabytes, start

UPLOADS = 6  # at the same time: while a node copies one part to the others, the line is free for the next
FAST = 100_000_000  # on a faster line, compressing would take longer than it saves; in bytes per second
SLOWEST_COPY = 16 << 10  # between nodes, in bytes per second; as in package blob
WAIT = 180  # for an answer, because a node may have to make room on its disk; in seconds
RENEW_AFTER = 900  # the cluster keeps an upload for an hour after the last question; in seconds
WATCH_FOR = 600  # how long to wait for the other nodes, in seconds
LARGE = 500_000_000  # from this size, the user hears how to send less; in bytes
MAX_STORED = 0xFFFF  # bytes in a block of RFC 1951 that is not compressed
THREAD_TIME = getattr(time, "thread_time", time.process_time)  # macOS has it since Python 3.10


class Shipment(Protocol):
    """An Environment, or the Models of a program."""

    is_old: bool
    state: list[Any]  # of its files; once that is empty, the next call looks at them again

    def uploads(self) -> list[tuple[Upload, bool]]: ...


def missing_from(nodes: Any, environment: Shipment) -> list[Upload]:
    """Returns what the cluster lacks and can use."""
    by_digest = {one.sha256: one for one, _ in environment.uploads()}
    return [by_digest[digest] for digest in check(nodes, environment)["missing"]]


def check(nodes: Any, environment: Shipment) -> Any:
    uploads = {one.sha256: (one, is_native) for one, is_native in environment.uploads()}  # platforms share some
    body = json.dumps({"platform": interpreter.describe()["platform"], "parts": [
        {"name": one.name, "sha256": one.sha256, "size": one.size, "native": is_native,
         **({} if isinstance(one, Part) else {"file": True})} for one, is_native in uploads.values()
    ]})
    try:
        return nodes.request("POST", "/environments/check", body.encode(), wait=WAIT)
    except ClusterError as err:
        if err.status != 404:
            raise
        raise ClusterError('The cluster is too old for environment="local". Upgrade all of its nodes, or use'
                           ' environment="nodes".', "upgrade_needed", 409) from None


def send(environment: Environment, nodes: Any) -> bool:
    """Makes sure that the cluster has the parts that it can use. Reports whether it has lacked any."""
    # Nodes unpack the tar files while the others arrive.
    uploads = sorted(missing_from(nodes, environment), key=lambda one: (not isinstance(one, Part), -one.size))
    if environment.is_old and environment.fields.get("variables"):
        tell("tasks lack the variables of your environment, and files that name its folder do not work there: finish"
             " the upgrade of the cluster; `pytasks cluster status` shows what is missing")
    paths = [path for found in environment.packages for path in dict.fromkeys(found.withheld)]
    if paths:
        tell(not_sending(paths))
    if uploads:
        transfer(nodes, environment, uploads, "sending your packages", announcement(environment, uploads))
    return bool(uploads)


def transfer(nodes: Any, environment: Shipment, uploads: Sequence[Upload], what: str, lines: Iterable[str]) -> None:
    for line in lines:
        print("pytasks: " + line, file=sys.stderr)
    progress = Progress(what, sum(one.size for one in uploads), is_long=True)
    running = Transfer(nodes, environment, progress)
    try:
        with progress:
            running.run(UPLOADS, uploads, running.upload)
    except BaseException:
        print("pytasks: stopped after %s" % megabytes(progress.done), file=sys.stderr)
        environment.state = []  # the next call looks at the files again
        raise
    took = time.monotonic() - progress.began
    print("pytasks: sent %s in %.1f s" % (megabytes(progress.total), took), file=sys.stderr)


def announcement(environment: Environment, uploads: Sequence[Upload]) -> Iterator[str]:
    sizes: dict[str, int] = {}
    for one in uploads:
        sizes[one.name] = sizes.get(one.name, 0) + one.size
    total = sum(sizes.values())
    if not environment.has_packages:
        yield "sending your Python %s for requires-python, %s" % (interpreter.VERSION, megabytes(total))
        return
    yield "sending %d of %d packages to the cluster, %s: %s" % (
        len(sizes), len({one.name for one, _ in environment.uploads()}), megabytes(total), largest_of(sizes),
    )
    if total > LARGE:
        yield 'to leave one out, write exclude-packages = ["NAME"] under [tool.pytasks] in pyproject.toml'


class Route(CallNodes):
    """A Nodes that begins with another node. One that gets a part sends it to all other voters, so its line would be
    the slowest if it got all parts."""

    OWN = frozenset(("shared", "preferred"))

    def __init__(self, shared: Any, number: int) -> None:
        given = [address for address in shared.in_turn() if address in (*shared.addresses, shared.preferred)]
        self.shared, self.preferred = shared, given[number % len(given)]

    def learn(self) -> None:
        self.shared.learn()  # a Proxy must not learn other addresses

    def send(self, *args: Any, **options: Any) -> Any:
        return self.shared.send(*args, **options)


class Transfer(Workers):
    """The uploads of an environment."""

    def __init__(self, nodes: Any, environment: Shipment, progress: Progress) -> None:
        super().__init__()
        self.nodes, self.environment, self.progress = nodes, environment, progress
        self.routes: list[Any] = [Route(nodes, number) for number in range(UPLOADS)]
        self.running: set[int] = set()
        self.lock, self.cpus = threading.Lock(), os.cpu_count() or 1
        self.counted_at = self.asked_at = time.monotonic()
        self.spare = 0.0  # seconds that the line has cost lately beyond a fast one, and that the CPUs have not used

    def upload(self, number: int, upload: Upload) -> None:
        self.nodes.keep_token_valid()
        headers = {"Content-Type": "application/gzip" if self.environment.is_old else "application/deflate"}
        self.running.add(number)
        try:
            wait = WAIT + upload.size // SLOWEST_COPY
            stored = self.routes[number].request("POST", "/environments/parts", Body(upload, self), headers, wait)
            if stored["sha256"] != upload.sha256:
                raise Changed(upload.name)
        except Changed:
            forget(upload.source)
            raise
        finally:
            self.running.remove(number)

    def count(self, sent: int, on_line: int, cpu_time: float) -> None:
        """Takes the size of a chunk before and after compression, and the seconds of work for it. Compressing may use
        two thirds of the time that a slow line leaves, so it never becomes the limit itself."""
        self.progress.add(sent)
        with self.lock:
            now = time.monotonic()
            used = on_line / FAST + 1.5 * cpu_time / min(self.cpus, len(self.running))
            self.spare, self.counted_at = max(-0.5, min(self.spare + now - self.counted_at - used, 0.5)), now
            if now - self.asked_at < RENEW_AFTER:
                return
            self.asked_at = now
        self.nodes.keep_token_valid()
        missing_from(self.nodes, self.environment)


class Body:
    """The body of a request, which may be sent several times. Each chunk has its own blocks of RFC 1951, so that the
    compression can follow the speed of the line."""

    def __init__(self, upload: Upload, transfer: Transfer) -> None:
        self.upload, self.transfer, self.sent = upload, transfer, 0

    def __iter__(self) -> Iterator[bytes]:
        transfer, is_gzip, cpu_time = self.transfer, self.transfer.environment.is_old, THREAD_TIME()
        transfer.progress.add(-self.sent)
        self.sent = 0
        for chunk in self.upload.chunks():
            transfer.check()
            if transfer.spare > 0 or is_gzip:
                compressor = zlib.compressobj(int(transfer.spare > 0), wbits=31 if is_gzip else -15)
                data = compressor.compress(chunk) + compressor.flush(zlib.Z_FINISH if is_gzip else zlib.Z_SYNC_FLUSH)
            else:  # zlib would copy it several times
                blocks = [memoryview(chunk)[at:at + MAX_STORED] for at in range(0, len(chunk), MAX_STORED)]
                data = b"".join(piece for block in blocks for piece in (stored_block(len(block)), block))
            yield data
            self.sent, before, cpu_time = self.sent + len(chunk), cpu_time, THREAD_TIME()
            transfer.count(len(chunk), len(data), cpu_time - before)
        if not is_gzip:
            yield stored_block(0, is_last=True)


def stored_block(size: int, is_last: bool = False) -> bytes:
    return struct.pack("<?HH", is_last, size, size ^ MAX_STORED)


def watch_nodes(nodes: Any, pack: str, release: str, known: str) -> None:
    """Says so, in the background, if the environment fails or differs on another node. known is the warning of the
    first node."""

    def watch() -> None:
        pause, end = 0.25, time.monotonic() + WATCH_FOR
        while time.monotonic() < end:
            time.sleep(pause)
            try:
                found = nodes.request("GET", "/packs/%s?release=%s" % (pack, quote(release)))
            except ClusterError:
                return
            names: dict[str, list[str]] = {}
            for node in found["nodes"]:
                problem = "no tasks run there: " + node["error"] if "error" in node else node.get("warning", "")
                names.setdefault(problem, []).append(node["name"])
            for problem in names.keys() - {"", known}:
                tell("on %s: %s" % (", ".join(names[problem]), problem))
            # Other nodes prepare it only for its tasks, and the first of those may not have arrived.
            has_tasks = pause < 2 or any(one["release"] == release and one["unfinished"] for one in found["releases"])
            if not has_tasks and all(node["status"] != "preparing" for node in found["nodes"]):
                return
            pause = min(2 * pause, 5)

    start(threading.Thread(target=watch, name="pytasks environment", daemon=True))
