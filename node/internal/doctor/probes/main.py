"""The tasks with which `pytasks doctor` looks at the sandbox from the inside."""
import ctypes
import itertools
import os
import platform
import socket
import sys
import tempfile
import time

from pytasks import task


@task
def interpreter() -> str:
    return "Python %s (%s)" % (platform.python_version(), sys.executable)


@task
def resolve(name: str) -> None:
    socket.getaddrinfo(name, None)


@task
def read(path: str) -> None:
    if os.path.isdir(path):
        os.listdir(path)
    else:
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))


@task
def write(path: str) -> None:
    if os.path.isdir(path):
        tempfile.NamedTemporaryFile(dir=path, prefix=".pytasks-doctor-").close()
    else:
        os.close(os.open(path, os.O_WRONLY | os.O_NONBLOCK))


@task
def find_read_only(path: str) -> str:
    """Returns one of the first files in a folder that belongs to another user, and that the task cannot write to."""
    if os.path.isdir(path):
        for entry in itertools.islice(os.scandir(path), 1000):
            if entry.is_file() and entry.stat().st_uid != os.getuid() and not os.access(entry.path, os.W_OK):
                return entry.path
    return ""


@task
def allocate(size: int) -> None:
    """Holds memory for long enough that a node without cgroups notices it."""
    held = b"x" * size
    time.sleep(3)
    del held


@task
def cuda() -> str:
    """Opens the task's GPU through the driver, as every CUDA program does, and returns its name."""
    driver = ctypes.CDLL("libcuda.so.1")
    device, name = ctypes.c_int(), ctypes.create_string_buffer(256)
    for function, args in (
        ("cuInit", [0]),
        ("cuDeviceGet", [ctypes.byref(device), 0]),
        ("cuDeviceGetName", [name, len(name), device]),
    ):
        code = getattr(driver, function)(*args)
        if code:
            raise RuntimeError("%s returned CUDA error %d" % (function, code))
    return name.value.decode(errors="replace")
