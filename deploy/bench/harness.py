"""What all benchmarks share: processes, clusters, readings from /proc, turns, tables and options. Linux only."""

from __future__ import annotations

import argparse
import compileall
import contextlib
import http.client
import io
import json
import os
import select
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
from pathlib import Path
from typing import Any, Callable, Collection, Iterable, Iterator, Sequence, Tuple, TypeVar

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CPUS = len(os.sched_getaffinity(0))
TIMEOUT = 120  # seconds for one step
STOP_TIMEOUT = 5
LOG_LINES = 40  # shown of each process after an error; enough for a traceback
KERNEL_THREAD = 0x200000  # among the flags in /proc/PID/stat
# Runs a command with a network that has only loopback. It also has its own process ids, so all its servers end with it.
ISOLATED = (
    "unshare", *(["--map-root-user"] if os.geteuid() else []), "--net", "--pid", "--mount-proc", "--kill-child",
    "sh", "-c", 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$0" "$@"')
ROLES = ("leader", "voter", "nonvoter", "light")

T = TypeVar("T")
Figures = Iterator[Tuple[str, float]]  # names and values, which a row of run_rows yields


class Failure(Exception):
    """A system could not be measured. Unlike an OSError, this does not mean that a server may still be starting."""


def output(*command: object, **options: Any) -> str:
    """Runs a command, which must succeed."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise ChildProcessError(f"{' '.join(words[:2])} exited with {done.returncode}: {done.stderr[-1000:].strip()}")
    return str(done.stdout).strip()


def free_ports() -> Iterator[int]:
    """Yields ports below those of outgoing connections, which could take a port before its server has started."""
    for port in range(int(os.environ.get("BENCH_PORT", 19000)), 32000):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port


class Processes(contextlib.ExitStack):
    """The processes of one start of a system, in a new folder. They do not see the user's settings."""

    ip = "127.0.0.1"  # of the next server
    variables: dict[str, str] = {}  # for every process, including the workers of nodes

    def __init__(self, parent: Path | None = None, keep: bool = False) -> None:
        super().__init__()
        self.folder = Path(tempfile.mkdtemp(prefix="bench-", dir=parent)).resolve()
        if not keep:
            self.callback(shutil.rmtree, self.folder)
        self.work = self.folder / "work"  # the working directory, with the code of the tasks
        self.work.mkdir()
        self.ports = free_ports()
        self.started: dict[str, subprocess.Popen[str]] = {}
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "XDG_RUNTIME_DIR": str(self.folder),
                    "PYTHONPATH": f"{self.work}:{self.folder}/client", **self.variables}
        self.push(self.stop)

    def addresses(self, count: int) -> list[str]:
        return [f"{self.ip}:{next(self.ports)}" for _ in range(count)]

    def start(self, name: str, *command: object, pipe: bool = False) -> subprocess.Popen[str]:
        with (self.folder / f"{name}.log").open("a") as log:
            self.started[name] = subprocess.Popen(
                [str(word) for word in command], cwd=self.work, env=self.env, text=True, start_new_session=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE if pipe else log, stderr=log)
        return self.started[name]

    def check_running(self) -> None:
        """A cluster that has lost a server still works, but writes fewer copies."""
        for name, process in self.started.items():
            if process.poll() is not None:
                raise Failure(f"{name} exited with {process.returncode}")

    def output(self, *command: object) -> str:
        text = output(*command, cwd=self.work, env=self.env, timeout=TIMEOUT)
        self.check_running()
        return text

    def wait_for(self, what: str, done: Callable[[], object], pause: float = 0.05) -> None:
        deadline, reason = time.monotonic() + TIMEOUT, ""
        while time.monotonic() < deadline:
            self.check_running()
            try:
                if done():
                    return
            except OSError as error:
                reason = f": {error}"
            time.sleep(pause)
        raise Failure(f"waited {TIMEOUT} s until {what}{reason}")

    def read_line(self, name: str) -> str:
        """Waits for the next line from a process that was started with a pipe."""
        stdout = self.started[name].stdout
        self.wait_for(f"{name} answers", lambda: select.select([stdout], [], [], 1)[0], 0)
        if not stdout or not (line := stdout.readline()):
            raise Failure(f"{name} exited with {self.started[name].wait(TIMEOUT)}")
        self.check_running()
        return str(line)

    def watch(self, read: Callable[[], float], pause: float) -> list[float]:
        """Returns a list that gets a new reading after each pause."""
        readings: list[float] = []
        closed = threading.Event()

        def sample() -> None:
            while not closed.wait(pause):
                readings.append(read())

        self.callback(closed.set)
        threading.Thread(target=sample).start()
        return readings

    def stop(self, error: type[BaseException] | None, *_: object) -> None:
        """Ends the processes. After an error, it shows the end of each log first."""
        for name, process in self.started.items():
            if error and issubclass(error, Exception):
                for line in (self.folder / f"{name}.log").read_text(errors="replace").splitlines()[-LOG_LINES:]:
                    log(f"  {name}: {line}")
            process.terminate()
        deadline = time.monotonic() + STOP_TIMEOUT
        for process in self.started.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(deadline - time.monotonic())
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class Caller:
    """A process of caller.py, which calls Python tasks."""

    def __init__(self, processes: Processes, system: str, url: str = "", prefix: Sequence[str] = ()) -> None:
        self.processes, self.name = processes, f"caller-{len(processes.started)}"
        command = (*prefix, sys.executable, "-B", HERE / "caller.py", system, url)
        self.process = processes.start(self.name, *command, pipe=True)

    def ask(self, method: str, *args: object) -> Any:
        print(json.dumps([method, *args]), file=self.process.stdin, flush=True)
        return json.loads(self.processes.read_line(self.name))


class Connection(http.client.HTTPConnection):
    def ask(self, method: str, path: str, body: Any = None, token: str = "") -> http.client.HTTPResponse:
        headers = {"Content-Type": "application/json", **({"Authorization": f"Bearer {token}"} if token else {})}
        self.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = self.getresponse()
        if response.status >= 300:
            raise ConnectionError(f"{method} {path}: {response.status} {response.read(500).decode(errors='replace')}")
        return response


class Node:
    def __init__(self, cluster: Cluster, flags: Sequence[str]) -> None:
        self.http, self.gossip, calls = cluster.addresses(3)
        self.cluster, self.name, self.url = cluster, "n" + self.http.split(":")[1], f"http://{self.http}"
        self.folder = cluster.folder / self.name
        self.flags = [
            "--name", self.name, "--data-dir", self.folder, "--python", sys.executable, "--anonymous=read",
            "--http", self.http, "--gossip", self.gossip, "--cluster", calls, *flags,
            *(f"--task-env={name}" for name in cluster.variables)]
        self.start()

    def start(self, *flags: str) -> None:
        self.process = self.cluster.start(self.name, self.cluster.program, "start", *self.flags, *flags)

    def kill(self, number: int = signal.SIGKILL) -> None:
        self.process.send_signal(number)
        self.process.wait(TIMEOUT)
        del self.cluster.started[self.name]

    def connect(self) -> contextlib.closing[Connection]:
        return contextlib.closing(Connection(self.http, timeout=TIMEOUT))

    def call(self, method: str, path: str, body: Any = None) -> bytes:
        with self.connect() as connection:
            return connection.ask(method, path, body, self.cluster.token).read()


class Cluster(Processes):
    """Nodes of one binary."""

    def __init__(self, program: Path, parent: Path | None = None, keep: bool = False) -> None:
        super().__init__(parent, keep)
        self.program, self.token = program, ""
        self.nodes: list[Node] = []

    def add(self, count: int, *flags: str) -> None:
        for _ in range(count):
            self.nodes.append(Node(self, [*flags, *(f"--join={other.gossip}" for other in self.nodes[:3])]))
        self.wait_ready(self.nodes[-count:])

    def wait_ready(self, nodes: list[Node]) -> None:
        for node in nodes:
            self.wait_for(f"{node.name} is ready", lambda: node.call("GET", "/readyz"), pause=0.01)

    def grow(self, size: int, *flags: str, cpus: int = 0) -> None:
        """Starts the nodes. Without cpus, they divide the CPUs, and so have about as many workers as other systems."""
        flags += (f"--cpus={cpus or max(1, CPUS // size)}",)
        while len(self.nodes) < size:
            self.add(min(size - len(self.nodes), len(self.nodes) or 1, 10), *flags)
        followers = 4 if size >= 5 else 2 if size >= 3 else 0
        self.wait_for("all voters have their votes", lambda: len(self.by_role()["voter"]) >= followers)

    def sign_in(self) -> None:
        """Gives the requests of this program a key of the administrator."""
        node = self.nodes[0]
        login = {"user": "admin", "password": (node.folder / "admin-password").read_text().strip()}
        self.token = json.loads(node.call("POST", "/token", login))["token"]
        self.token = json.loads(node.call("POST", "/apikeys", {"name": "bench"}))["key"]

    def secret_flag(self) -> str:
        """Returns the flag for nodes that listen beyond loopback."""
        if not (self.folder / "secret").exists():
            self.output(self.program, "secret", "new", self.folder / "secret")
        return f"--secret-file={self.folder}/secret"

    def by_role(self) -> dict[str, list[Node]]:
        view = json.loads(self.nodes[0].call("GET", "/cluster"))
        roles = {n["name"]: "leader" if n["name"] == view["leader"] else n["role"] for n in view["nodes"]}
        return {role: [node for node in self.nodes if roles.get(node.name) == role] for role in ROLES}

    def follower(self) -> Node:
        """Returns the node for a single client. If that could be the leader, the election would decide the result."""
        return (self.by_role()["voter"] or self.nodes)[0]

    def install_client(self) -> None:
        """Gives programs the client that this binary serves."""
        if not (self.folder / "client").exists():
            wheel = self.nodes[0].call("GET", "/simple/pytasks/pytasks.whl")
            zipfile.ZipFile(io.BytesIO(wheel)).extractall(self.folder / "client")
            compileall.compile_dir(self.folder / "client", quiet=2)  # as an installer does

    def prepare_client(self) -> None:
        """Gives programs the client, a key and the address of the first node."""
        self.sign_in()
        self.install_client()
        self.env.update(PYTASKS_ADDR=self.nodes[0].url, PYTASKS_TOKEN=self.token)

    def caller(self, system: str) -> Caller:
        self.install_client()
        return Caller(self, system, self.follower().url)

    def command(self, *args: object, at: Sequence[Node] = ()) -> str:
        return self.output(self.program, *args, "--addr", ",".join(node.url for node in at or self.nodes))

    def bench(self, tasks: int, *flags: str, at: Sequence[Node] = ()) -> Any:
        """Returns the report of `pytasks bench`."""
        return json.loads(self.command("bench", "--json", f"--tasks={tasks}", *flags, at=at))

    def count(self, *statuses: str) -> int:
        tasks = json.loads(self.nodes[0].call("GET", "/tasks/count"))["tasks"]
        if "FAILURE" in tasks:
            raise Failure(f"{tasks['FAILURE']} tasks have failed")
        return sum(tasks.get(status, 0) for status in statuses)

    def cpu_seconds(self) -> float:
        self.check_running()
        return sum(cpu_clock(node.process.pid) for node in self.nodes)

    def wait_idle(self, seconds: float = 1) -> None:
        """Waits for a quiet period. Child processes count, because they compile bytecode after a node is ready."""
        pids = [node.process.pid for node in self.nodes]
        self.wait_for("the nodes are idle", lambda: cpu_during(seconds, *pids) < 0.1, 0)

    def idle_cores(self, seconds: float) -> dict[Node, float]:
        """Waits, and returns the share of a core that each node has used meanwhile."""
        before, start = {node: cpu_clock(node.process.pid) for node in self.nodes}, time.monotonic()
        time.sleep(seconds)
        self.check_running()
        return {node: (cpu_clock(node.process.pid) - cpu) / (time.monotonic() - start) for node, cpu in before.items()}


def metric(name: str, nodes: Iterable[Node]) -> float:
    """Returns the sum of a metric over its labels and these nodes."""
    lines = (line for node in nodes for line in node.call("GET", "/metrics").decode().splitlines())
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def cpu_clock(pid: int) -> float:
    """Returns the CPU seconds of a process. The ticks in /proc are too coarse for an idle node."""
    return time.clock_gettime(~pid << 3 | 2)  # clock_getcpuclockid, which Python lacks


def family(*pids: int) -> dict[int, float]:
    """Returns processes and their descendants, each with its CPU seconds and those of its children that have ended."""
    parents, seconds = {}, {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):  # the process has ended
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            if not int(fields[6]) & KERNEL_THREAD:
                seconds[pid] = cpu_clock(pid) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
                parents[pid] = int(fields[1])
    found = list(pids)
    for pid in found:
        found += [child for child, parent in parents.items() if parent == pid]
    return {pid: seconds[pid] for pid in found if pid in seconds}


def cpu_during(seconds: float, *pids: int) -> float:
    """Waits, and returns the CPU seconds that processes and their descendants have used meanwhile."""
    before = sum(family(*pids).values())
    time.sleep(seconds)
    return abs(sum(family(*pids).values()) - before)


def megabytes(pid: int, field: str) -> float:
    """Returns a size from the status of a process, or its Pss. That of a process that has ended is 0."""
    with contextlib.suppress(OSError, IndexError):
        text = Path(f"/proc/{pid}", "smaps_rollup" if field == "Pss" else "status").read_text()
        return int(text.split(f"\n{field}:")[1].split()[0]) * 1024 / 1e6
    return 0


def take_turns(cases: Sequence[T], rounds: Iterable[int]) -> Iterator[tuple[int, T]]:
    """Yields each case in each round. Each round begins with another case, so that none is always measured first."""
    for number in rounds:
        for i in range(len(cases)):
            yield number, cases[(i + number) % len(cases)]


def rounded(value: float) -> str:
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 3 if 0 < value < 0.1 else 2}f}"


class Table:
    """Collects values, and shows their medians."""

    def __init__(self, title: str, rows: Iterable[str] = ()) -> None:
        self.title = title
        self.values: dict[str, dict[str, list[float]]] = {row: {} for row in rows}  # by row and column

    def add(self, row: str, cells: dict[str, float]) -> None:
        for column, value in cells.items():
            self.values.setdefault(row, {}).setdefault(column, []).append(value)

    def medians(self, row: str) -> dict[str, float]:
        return {column: statistics.median(values) for column, values in self.values.get(row, {}).items()}

    def __str__(self) -> str:
        columns = list(dict.fromkeys(column for cells in self.values.values() for column in cells))
        lines = [[self.title, *columns], ["---", *["---:"] * len(columns)]]
        for row in filter(self.medians, self.values):
            medians = self.medians(row)
            lines.append([row, *(rounded(medians[column]) if column in medians else "" for column in columns)])
        first, *widths = (max(map(len, column)) for column in zip(*lines))
        return "".join(f"| {line[0]:{first}} | {' | '.join(map(str.rjust, line[1:], widths))} |\n" for line in lines)


def log(text: str) -> None:
    print(time.strftime("%X"), text, file=sys.stderr)


@contextlib.contextmanager
def attempt(what: str, failures: list[str]) -> Iterator[None]:
    """Notes a failure, so that the other measurements go on."""
    try:
        yield
    except (Failure, OSError, http.client.HTTPException, subprocess.TimeoutExpired) as error:
        failures.append(f"Incomplete: {what}: {error}")
        log(failures[-1])


def save(stem: Path, tables: Collection[Table], notes: list[str]) -> str:
    """Writes the medians to a text file, and every value to a JSON file. Returns the text."""
    text = "\n".join([*map(str, tables), *notes]) + "\n"
    values = {"tables": {table.title: table.values for table in tables}, "notes": notes}
    stem.with_suffix(".txt").write_text(text, encoding="utf-8")
    stem.with_suffix(".json").write_text(json.dumps(values, indent=1))
    return text


def run_rows(name: str, rows: dict[str, Any], parser: argparse.ArgumentParser, sort: bool = False) -> int:
    """Saves a table of the figures that each row of --rows yields, and returns the exit status."""
    parser.add_argument("--rows", nargs="+", choices=list(rows), default=list(rows), help="what to measure")
    options = parser.parse_args()
    tables = {row: Table(row) for row in options.rows}
    failures: list[str] = []
    for row, table in tables.items():
        with attempt(row, failures), Processes() as scratch:
            for figure, value in rows[row](options, scratch.folder):
                log(f"{row}, {figure}: {value:.2f}")
                table.add(figure, {"median": value})
        for figure, cells in table.values.items():
            table.add(figure, {"lowest": min(cells["median"]), "highest": max(cells["median"])})
        if sort:
            table.values = dict(sorted(table.values.items()))
    print("\n" + save(options.out / name, [table for table in tables.values() if table.values], failures))
    return 1 if failures else 0


def within(low: float, high: float) -> Callable[[str], float]:
    """Returns the type of an option that takes a number like low."""
    def number(text: str) -> float:
        if not low <= type(low)(text) <= high:
            raise argparse.ArgumentTypeError(f"must be from {low} to {high}")
        return type(low)(text)

    return number


def program(text: str) -> Path:
    if not os.path.isfile(text) or not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not a program")
    return Path(text).resolve()


def folder(text: str) -> Path:
    try:
        os.makedirs(text, exist_ok=True)
    except OSError as error:
        raise argparse.ArgumentTypeError(f"cannot create the folder {text}: {error.strerror}") from None
    return Path(text)


class Help(argparse.ArgumentDefaultsHelpFormatter, argparse.RawDescriptionHelpFormatter):
    """Shows the defaults, and keeps paragraphs."""


def new_parser(description: str) -> argparse.ArgumentParser:
    """Returns a parser with the options of all benchmarks. From now on, a signal stops the servers as Ctrl-C does."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    parser = argparse.ArgumentParser(description=description, formatter_class=Help)
    add = parser.add_argument
    add("--program", type=program, default=os.environ.get("PYTASKS") or f"{ROOT}/pytasks", help="the binary to measure")
    add("--out", type=folder, default=f"{ROOT}/build", help="folder for the results")
    return parser


def import_pyplot() -> Any:
    os.environ["MPLBACKEND"] = "agg"
    try:
        return __import__("matplotlib.pyplot").pyplot
    except ImportError:
        sys.exit("The plot needs matplotlib. On Debian: apt-get install python3-matplotlib")
