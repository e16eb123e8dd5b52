"""Starts and stops the processes of a system, and reads their CPU time."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Callable, Iterator, TypeVar

TIMEOUT = 120  # seconds for one run
START_TIMEOUT = 30
STOP_TIMEOUT = 5
KERNEL_THREAD = 0x200000  # among the flags in /proc/PID/stat

T = TypeVar("T")


class Failure(Exception):
    """A system could not be measured."""


def output(*command: object, **options: Any) -> str:
    """Runs a command, which must succeed."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(words, capture_output=True, text=True, **options)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None
    if done.returncode != 0:
        raise Failure(f"{' '.join(words[:2])} exited with {done.returncode}: {done.stderr[-1000:].strip()}")
    return str(done.stdout).strip()


def free_ports() -> Iterator[int]:
    """Yields ports below those of outgoing connections, which could take a port before its server has started."""
    for port in range(19000, 32000):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port


class Processes:
    """The processes of one start of a system. They do not see the user's settings."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.ports = folder, free_ports()
        self.started: dict[str, subprocess.Popen[str]] = {}
        self.env = {name: str(folder) for name in ("HOME", "XDG_RUNTIME_DIR")}
        # Nodes then run tasks with the same Python as the other systems.
        self.env["PATH"] = os.path.dirname(sys.executable) + os.pathsep + os.environ["PATH"]

    def addresses(self, count: int) -> list[str]:
        return [f"127.0.0.1:{next(self.ports)}" for _ in range(count)]

    def start(self, name: str, *command: object, pipe: bool = False) -> subprocess.Popen[str]:
        with (self.folder / f"{name}.log").open("w") as log:
            self.started[name] = subprocess.Popen(
                [str(word) for word in command], cwd=self.folder, env=self.env, text=True, start_new_session=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE if pipe else log, stderr=log)
        return self.started[name]

    def check_running(self) -> None:
        """A cluster that has lost a server still works, but writes fewer copies."""
        for name, process in self.started.items():
            if process.poll() is not None:
                raise Failure(f"{name} exited with {process.returncode}")

    def output(self, *command: object) -> str:
        text = output(*command, cwd=self.folder, env=self.env, timeout=TIMEOUT)
        self.check_running()
        return text

    def retry(self, step: Callable[[], T]) -> T:
        """Repeats a step until the servers are ready for it."""
        deadline = time.monotonic() + START_TIMEOUT
        while True:
            self.check_running()
            try:
                return step()
            except (Failure, OSError):
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.05)

    def logs(self) -> str:
        """Returns the end of each log."""
        logs = {name: (self.folder / f"{name}.log").read_text(errors="replace") for name in self.started}
        return "".join(f"\n  {name}: {line}" for name, log in logs.items() for line in log.splitlines()[-5:])

    def close(self) -> None:
        for process in self.started.values():
            process.terminate()
        for process in self.started.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(STOP_TIMEOUT)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def cpu_seconds() -> tuple[float, float]:
    """Returns the CPU time of this process with its descendants, and that of all other programs."""
    parents, ticks = {}, {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):  # the process has ended
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            if not int(fields[6]) & KERNEL_THREAD:
                parents[pid], ticks[pid] = int(fields[1]), sum(map(int, fields[11:15]))  # with ended children

    def is_own(pid: int) -> bool:
        return pid == os.getpid() or pid in parents and is_own(parents[pid])

    own, per_second = sum(used for pid, used in ticks.items() if is_own(pid)), os.sysconf("SC_CLK_TCK")
    return own / per_second, (sum(ticks.values()) - own) / per_second
