"""Forks a worker, and moves it into the sandbox that the node has prepared for it.

The node sends an order on descriptor 7, with the worker's descriptors and a socket for the rest of the talk. It forks
twice, so that the node becomes the worker's parent, and gets its exit status. The process in between enters the
sandbox. So the handlers that libraries run after a fork find everything in place."""

from __future__ import annotations

import _socket
import contextlib
import errno
import json
import os
import struct
import sys
import time
from typing import Any, Dict, List

from pytasks._base import runtime

from ..base.channel import move_away
from ..calls.process import resource  # type: ignore[attr-defined]  # importing it anew would slow down each call
from .hazards import walk

MAX_MESSAGE, MAX_DESCRIPTORS = 1 << 16, 15
PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, CAPABILITY_VERSION = 47, 4, 0x20080522
LANDLOCK_RESTRICT_SELF, SECCOMP_SET_MODE_FILTER, RLIMIT_LOCKS = 446, 1, 10
BUSY_FOR = 2.0  # a process that the node is starting may still have the template's listener, in seconds


class Forker:
    def __init__(self, worker: Any, home: str) -> None:
        self.worker, self.home, self.orders = worker, home, _socket.socket(fileno=move_away(7))
        self.environment = dict(os.environ)  # before the script can change it
        self.cache = os.readlink(home + "/.cache") if os.path.islink(home + "/.cache") else ""
        self.folders: List[str] = []  # in its home, all empty
        try:
            import ctypes

            self.ctypes: Any = ctypes
            self.libc: Any = ctypes.PyDLL(None, use_errno=True)  # its calls keep the lock of the interpreter
        except (ImportError, AttributeError):  # a project may have a ctypes.py
            self.libc = None
            return
        self.libc.prctl(PR_CAP_AMBIENT, *map(ctypes.c_ulong, (PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)))

    def give_up(self) -> None:
        self.orders.close()
        if self.libc:
            self.drop_privileges()

    def prepare(self) -> None:
        """Does what needs the trap, which ends before serve."""
        self.folders = [folder[len(self.home):] for folder in walk(self.home, True)]
        getattr(self.libc, "malloc_trim", int)(0)  # the caller's variables may have replaced large ones of the import

    def serve(self) -> None:
        """Returns only in a new worker. The template ends when the node closes the socket."""
        forks = list(runtime.forks)
        while True:
            text, attached, _, _ = self.orders.recvmsg(MAX_MESSAGE, _socket.CMSG_SPACE(4 * MAX_DESCRIPTORS))
            if not text:
                os._exit(0)  # exit handlers are for the workers
            fds = list(memoryview(attached[0][2]).cast("i"))
            if self.libc.fork() == 0:
                break
            for fd in fds:  # if the fork has failed, the node learns it from this
                os.close(fd)
            with contextlib.suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
        self.orders.close()
        self.become_worker(json.loads(text), fds)
        runtime.forks[:] = forks

    def become_worker(self, order: Dict[str, Any], fds: List[int]) -> None:
        worker = self.worker
        olds = worker.process.files + worker.channel.fds + worker.stack_pipes.fds + worker.echo_pipes.fds
        node = _socket.socket(fileno=fds[len(olds)])
        try:
            self.enter(order, fds[len(olds) + 1:], node)
            self.take_pipes(fds, olds)
            self.worker.is_forking = True
            if os.fork():
                os._exit(0)
            self.worker.is_forking = False
            os.setsid()
            # Linux ignores this limit, so the node uses it to know the descendants: see procgroup.Spec.SharesUser.
            resource.setrlimit(RLIMIT_LOCKS, (os.getpid(), resource.getrlimit(RLIMIT_LOCKS)[1]))
            node.send(b"worker")
            if not node.recv(1):  # until the node has set its limits
                os._exit(1)
        except BaseException as err:
            try:
                node.send(repr(err).encode(errors="replace"))
            finally:
                os._exit(1)
        node.close()
        self.move(order["env"], order["home"], order["dir"])

    def enter(self, order: Dict[str, Any], fds: List[int], node: Any) -> None:
        """Until the new listener is in place, the calls that the template's trap has watched fail."""
        if order["root"]:
            os.fchdir(fds[0])
            os.chroot(".")
        self.drop_privileges()
        if order["ruleset"]:
            self.call(LANDLOCK_RESTRICT_SELF, fds[-1], 0)
        for fd in fds:
            os.close(fd)
        while len(wanted := node.recv(MAX_MESSAGE)) > 8:  # the number of the system call, its flags, and a filter
            seccomp, flags = struct.unpack_from("ii", wanted)
            try:
                listener = self.listen(seccomp, flags, wanted[8:])
            except OSError as err:
                node.send(b"%d" % err.errno)
                continue
            node.sendmsg([b"listener"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("i", listener))])
            os.close(listener)
        if not wanted:
            os._exit(1)

    def listen(self, seccomp: int, flags: int, instructions: bytes) -> int:
        code, end = self.ctypes.create_string_buffer(instructions), time.monotonic() + BUSY_FOR
        head = struct.pack("HP", len(instructions) // 8, self.ctypes.addressof(code))
        program = self.ctypes.create_string_buffer(head)
        while True:
            try:
                return self.call(seccomp, SECCOMP_SET_MODE_FILTER, flags, self.ctypes.addressof(program))
            except OSError as err:
                if err.errno != errno.EBUSY or time.monotonic() > end:
                    raise
            time.sleep(0.001)

    def call(self, *arguments: int) -> int:
        result: int = self.libc.syscall(*map(self.ctypes.c_long, arguments))
        if result < 0:
            raise OSError(self.ctypes.get_errno(), os.strerror(self.ctypes.get_errno()))
        return result

    def drop_privileges(self) -> None:
        """A template may have that for chroot."""
        header = self.ctypes.create_string_buffer(struct.pack("Ii", CAPABILITY_VERSION, 0))
        self.libc.capset(header, bytes(24))  # a filter may refuse it, but then there is nothing to drop

    def take_pipes(self, new: List[int], olds: List[int]) -> None:
        for fd, old in zip(new, range(3)):
            os.dup2(fd, old)
        for fd, old in zip(new, olds):
            os.dup2(fd, old, inheritable=False)
            os.close(fd)

    def move(self, variables: Dict[str, str], home: str, directory: str) -> None:
        """Gives the worker its own folders, unless the script has chosen others."""
        old, self.worker.pack.template_home = self.environment, self.home
        os.environ.update({name: value for name, value in variables.items() if os.environ.get(name) == old.get(name)})
        for folder in self.folders:
            os.makedirs(home + folder, exist_ok=True)
        if self.cache:
            os.symlink(self.cache, home + "/.cache")
        os.chdir(directory)
        if getattr(sys.modules.get("tempfile"), "tempdir", None) == old["TMPDIR"]:
            setattr(sys.modules["tempfile"], "tempdir", None)
        if "multiprocessing.process" in sys.modules:
            setattr(sys.modules["multiprocessing.process"], "ORIGINAL_DIR", directory)
        if self.worker.pack.folder_copy:
            self.worker.pack.folder_copy.locate()
