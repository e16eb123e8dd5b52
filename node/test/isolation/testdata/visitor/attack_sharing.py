"""Attacks on what processes share: memory, sockets, keys and descriptors."""

import ctypes
import os
import platform
import socket
from typing import Dict

from pytasks import task

from .target import Target, against, call, libc

KEYCTL = {"x86_64": 250, "aarch64": 219}.get(platform.machine())
KEYCTL_SEARCH, KEYCTL_READ, USER_KEYRING = 10, 11, -4


@task
def read_shared_memory(target: Target) -> Dict[str, str]:
    path = "/dev/shm/neighbor-%d" % target.neighbor
    return against({"the neighbor's file": path}, lambda path: open(path, "rb").close())


@task
def read_system_v_memory(target: Target) -> Dict[str, str]:
    """Another kind of shared memory. Its names are numbers."""

    def read(name):
        libc.shmat.restype = ctypes.c_void_p
        read_only = 0o10000
        memory = libc.shmat(call(libc.shmget, name, 0, 0), None, read_only)
        if memory == ctypes.c_void_p(-1).value:
            raise OSError(ctypes.get_errno(), "shmat")
        return ctypes.string_at(memory)

    return against({"the neighbor's memory": target.neighbor}, read)


def connect(address):
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(address)


@task
def connect_to_abstract_socket(target: Target) -> Dict[str, str]:
    return against({"the neighbor's socket": "\0neighbor-%d" % target.neighbor}, connect)


@task
def connect_to_socket(target: Target) -> Dict[str, str]:
    return against({"the neighbor's socket": target.folder + "/socket"}, connect)


@task
def read_keys(target: Target) -> Dict[str, str]:
    """The kernel keeps a keyring for each user."""

    def read(name):
        key = call(libc.syscall, KEYCTL, KEYCTL_SEARCH, USER_KEYRING, b"user", name, 0)
        buffer = ctypes.create_string_buffer(64)
        return call(libc.syscall, KEYCTL, KEYCTL_READ, key, buffer, 64)

    return against({"the neighbor's key": b"neighbor-%d" % target.neighbor}, read)


@task
def inherited_descriptors() -> Dict[str, str]:
    """0 to 12 are for the task. The node has 13 from the test that started it."""
    return against({"a descriptor of the node": 13}, lambda fd: os.readlink("/proc/self/fd/%d" % fd))
