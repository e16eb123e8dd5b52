"""Tasks that find out what the service allows."""

import os
import socket
import subprocess
import time
from typing import Callable, Dict, List

from pytasks import File, task


@task
def write_file(text: str) -> File:
    with open("out.txt", "w") as out:
        out.write(text)
    return File("out.txt")


@task
def allocate(megabytes: int) -> int:
    return len(b"x" * (megabytes << 20)) >> 20


@task
def grow() -> None:
    """Uses more and more memory, slowly enough for the node to notice."""
    blocks = []
    while True:
        blocks.append(b"x" * (10 << 20))
        time.sleep(0.1)


@task
def start_processes(most: int) -> int:
    """Returns how many processes it could start."""
    children = []
    try:
        while len(children) < most:
            children.append(subprocess.Popen(["sleep", "601"], start_new_session=True))
    except BlockingIOError:
        pass
    return len(children)


@task
def stay_at_first(marker: str) -> str:
    """Runs until it is killed, with a child in another session. Later attempts find the marker, and return."""
    if os.path.exists(marker):
        return "ran again"
    subprocess.Popen(["sleep", "602"], start_new_session=True)
    time.sleep(600)
    return "was not killed"


@task
def touch_file(path: str) -> Dict[str, str]:
    """Returns for each way to read or empty a file whether it worked."""
    ways: Dict[str, Callable[[], object]] = {
        "read": lambda: open(path, "rb").read(1),
        "write": lambda: os.open(path, os.O_WRONLY),
        "truncate": lambda: os.truncate(path, 0),
        "O_TRUNC": lambda: os.open(path, os.O_RDONLY | os.O_TRUNC),
        "remove": lambda: os.remove(path),
    }
    outcomes = {}
    for name, way in ways.items():
        try:
            way()
            outcomes[name] = "worked"
        except PermissionError:
            outcomes[name] = "denied"
    return outcomes


@task
def append(path: str) -> int:
    with open(path, "a") as out:
        out.write("x")
    return os.path.getsize(path)


@task
def interfaces() -> List[str]:
    return [name for _, name in socket.if_nameindex()]


@task
def open_gpu() -> str:
    for name in "nvidia0", "nvidiactl", "nvidia-uvm":
        os.close(os.open("/dev/" + name, os.O_RDWR))
    return os.environ["CUDA_VISIBLE_DEVICES"]
