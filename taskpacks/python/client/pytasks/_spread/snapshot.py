"""Tells what a global variable was when a local pool would have forked its workers."""

from __future__ import annotations

import contextlib
import gc
import hashlib
import multiprocessing
import os
import pickle
import random
import signal
import sys
import time
import types
import weakref
from typing import Any

from .._program.pickling import is_shared
from .._program.reach import Variable
from .._program.views import is_array
from .._sharing.objects import is_shareable


class Snapshot:
    """A forked process. Nobody knows yet which variables the calls will read, and a copy of all would take too long."""

    def __init__(self) -> None:
        self.pipe, theirs = multiprocessing.Pipe()
        if (child := os.fork()) == 0:
            try:
                signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
                gc.disable()  # a finalizer could remove the program's files
                self.pipe.close()
                while True:
                    module, path = theirs.recv()
                    scope = getattr(sys.modules.get(module), "__dict__", {"__name__": module})
                    theirs.send(digest(Variable(scope, path, None).read()))
            finally:
                os._exit(0)
        weakref.finalize(self, end, child)

    def differs(self, variable: Variable) -> bool:
        """Reports whether a variable may have another value now."""
        with contextlib.suppress(OSError, EOFError):
            self.pipe.send((variable.module, variable.path))
            start, now = time.monotonic(), digest(variable.read())
            if self.pipe.poll(10 + 10 * (time.monotonic() - start)):  # it may need a lock that was held at the fork
                return bool(self.pipe.recv() != now)
        self.pipe.close()  # a late answer would be taken for the next one
        return True


def end(child: int) -> None:
    with contextlib.suppress(OSError):  # the program may have waited for it, or this is a later fork
        if os.waitpid(child, os.WNOHANG)[0] == 0:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


def digest(value: object) -> bytes:
    """Is comparable only within a process and its forks. That of an unreadable value is equal to none."""
    sha256 = hashlib.sha256()
    with contextlib.suppress(Exception):
        Hasher(types.SimpleNamespace(write=sha256.update), 5).dump(value)
        return sha256.digest()
    return os.urandom(16)


class Hasher(pickle.Pickler):
    """Takes the address of code, of what a fork shares, and of the generator that a fork seeds anew."""

    def reducer_override(self, obj: Any) -> Any:
        is_code = issubclass(type(obj), (type, types.FunctionType)) or obj is vars(random)["_inst"]
        is_mapped = is_shared(obj) or is_array(obj) and getattr(obj, "mode", "") == "r"
        if not (is_code or is_mapped or is_shareable(obj) or hasattr(type(obj), "_b_base_")):  # the last is ctypes
            with contextlib.suppress(Exception):
                return obj.__reduce_ex__(5)
        return NotImplemented if obj is int else (int, (id(obj),))
