"""Notes what the calls of an Executor print and which random numbers they draw, so that their caller learns of it."""

from __future__ import annotations

import functools
import hashlib
import pickle
import sys
import types
from typing import Any, Callable, List, Tuple

from pytasks._executor.envelope import RECORD

MAX_OUTPUT = 8 << 20  # of one task, in bytes


class Observer:
    def __init__(self) -> None:
        self.is_on = False
        self.output: List[Tuple[int, bytearray]] = []
        self.size = 0
        for fd, stream in (1, sys.__stdout__), (2, sys.__stderr__):
            raw: Any = stream.buffer  # handlers of logging keep the stream, so replacing sys.stderr would miss them
            raw.write = functools.partial(self.write, fd, raw.write)

    def start(self) -> None:
        self.is_on, self.output, self.size = True, [], 0

    def stop(self) -> List[Tuple[int, bytes]]:
        """Returns the output with its file descriptors."""
        for stream in sys.stdout, sys.stderr:
            try:
                stream.flush()
            except Exception:
                pass  # the call has closed or replaced it
        self.is_on = False
        output = [(fd, bytes(data)) for fd, data in self.output]
        if self.size >= MAX_OUTPUT:
            output.append((2, b"\npytasks: the output of a task is cut off after %d MiB\n" % (MAX_OUTPUT >> 20)))
        return output

    def write(self, fd: int, write: Callable[[Any], int], data: Any) -> int:
        count = write(data)
        if self.is_on and count:
            if self.size < MAX_OUTPUT:
                if not self.output or self.output[-1][0] != fd:
                    self.output.append((fd, bytearray()))
                self.output[-1][1].extend(bytes(data)[:min(count, MAX_OUTPUT - self.size)])
            self.size += count
        return count

    def add_record(self, data: bytes) -> None:
        if self.is_on:
            if self.size < MAX_OUTPUT:
                self.output.append((RECORD, bytearray(data)))
            self.size += len(data)


class Generators:
    """The global generators of random numbers, before the first calls of a worker. If the program has seeded one, every
    worker has the same stream."""

    def __init__(self) -> None:
        found = {
            "random": getattr(sys.modules.get("random"), "_inst", None),
            "numpy.random": getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None),
        }
        self.generators = {name: value for name, value in found.items() if value is not None}
        self.before = {name: state_of(value) for name, value in self.generators.items()}

    def used(self, pack: Any) -> List[str]:
        """Returns the name and the first state of each generator that the calls have drawn from. It returns none if a
        function of the program sets a seed, because then each call may have its own stream."""
        used = [name for name, value in self.generators.items() if state_of(value) != self.before[name]]
        modules = [module for module in list(sys.modules.values()) if used and hasattr(module, "__dict__")]
        for module in [module for module in modules if pack.modules.contains(vars(module).get("__file__"))]:
            for value in list(vars(module).values()):
                for function in list(vars(value).values()) if isinstance(value, type) else [value]:
                    if isinstance(function, types.FunctionType) and "seed" in function.__code__.co_names:
                        return []
        return ["%s %s" % (name, self.before[name]) for name in used]


def state_of(generator: object) -> str:
    return hashlib.sha256(pickle.dumps(generator)).hexdigest()
