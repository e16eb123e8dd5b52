"""Finds what the workers of a template would share, or lack, although fresh ones would not."""

from __future__ import annotations

import _signal  # type: ignore[import]  # as in calls/process.py
import contextlib
import os
import posix  # the originals, which nobody watches
import re
import sys
import time
import warnings
from typing import Any, Iterator, List, Set

from pytasks._base import runtime

from . import randomness
from .questions import KNOWN, Questions

PACKAGE = re.compile(r".*/(?:site|dist)-packages/(\w+)")
# numba loads one of these for its first parallel function, and then ends any fork that runs one.
NUMBA_POOL = re.compile(r"/numba/.*/(?:omppool|tbbpool|workqueue)\b")
SYSTEM = re.compile(r"^/usr/|/lib-dynload/|/(?:lib|ld-|python)[^/]*$")
# The memory allocator of pyarrow works without this thread.
HARMLESS_THREADS = ("jemalloc_bg_thd",)
THREAD_EXIT = 0.25  # how long a thread that has been joined may still be listed, in seconds


class Hazards:
    """Compares the process with what it was before it loaded anything. Its methods return a reason, or ""."""

    def __init__(self, pack: Any, home: str, tmp: str) -> None:
        self.pack, self.home, self.tmp, self.random = pack, home, tmp, randomness.Randomness(pack)
        self.descriptors, self.temporary = set(descriptors()), posix.listdir(self.tmp)
        self.files = set(walk(self.home, False))
        self.questions = Questions(pack)
        self.imports = 0  # how many libraries have passed
        self.mapped_inputs: Set[str] = set()  # Python keeps a descriptor for each, but never reads from it

    def find(self, with_generators: bool = True) -> str:
        if self.questions.found:
            return self.questions.found
        for fd in set(descriptors()) - self.descriptors:
            if (target := posix.readlink("/proc/self/fd/" + fd)) not in self.mapped_inputs:
                return "it keeps %s open" % target
        if posix.listdir(self.tmp) != self.temporary or set(walk(self.home, False)) != self.files:
            return "it has written files that each worker needs for itself"
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return "it has started a process"
        if any(_signal.getitimer(timer)[0] for timer in range(3)) or "\nTracerPid:\t0\n" not in read("status"):
            return "it has set a timer or a signal handler"
        return self.in_memory() or (self.random.find() if with_generators else "")

    def in_memory(self) -> str:
        copy = self.pack.folder_copy
        for mode, file in set(re.findall(r"(?m)^\S+ (r-xp|rwxp|rw.s) \S+ \S+ \S+ +(/.*)", read("maps"))):
            package = PACKAGE.match(file)
            if mode.endswith("s"):
                return "it has shared memory"
            if package:
                is_known = package[1].lower() in KNOWN and not NUMBA_POOL.search(file) or package[1].endswith("__mypyc")
            else:
                is_own = file.startswith((self.pack.folder, self.home)) or copy and copy.contains(file)
                is_known = not is_own and SYSTEM.search(file)
            if not is_known:
                return "the native code of %s is not known to survive a fork" % (package[1] if package else file)
        return ""

    def try_fork(self) -> str:
        """Libraries such as OpenBLAS end their threads before a fork. Any other thread would be missing after it."""
        if len(sys._current_frames()) > 1:
            return "it has started a thread"
        first = in_fork()
        end = time.monotonic() + THREAD_EXIT
        while has_threads():
            if time.monotonic() > end:
                return "a library has started threads"
            time.sleep(0.001)
        repeated = first and set(first) & set(in_fork())
        return "it has used the generator of " + min(repeated).split()[0] if repeated else ""


def in_fork() -> List[str]:
    """Returns the lines of draw_hidden, as a fork gets them."""
    reading, writing = os.pipe()
    count = runtime.forks[-1]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Python warns of the threads that the caller is about to look for
        pid = os.fork()
    if pid == 0:
        try:
            _signal.alarm(2)  # it may wait for a thread that it lacks
            os.write(writing, randomness.draw_hidden().encode())
        finally:
            os._exit(0)
    runtime.forks[-1] = count
    os.close(writing)
    with open(reading) as pipe:
        lines = pipe.readlines()
    with contextlib.suppress(ChildProcessError):  # the script may ignore SIGCHLD
        os.waitpid(pid, 0)
    return lines


def has_threads() -> bool:
    others = [thread for thread in posix.listdir("/proc/self/task") if int(thread) != os.getpid()]
    return any(read("task/%s/comm" % thread).strip() not in ("", *HARMLESS_THREADS) for thread in others)


def read(name: str) -> str:
    """Returns a file about this process, or "" if it is gone."""
    try:
        with open("/proc/self/" + name, errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def descriptors() -> List[str]:
    return [fd for fd in posix.listdir("/proc/self/fd") if os.path.lexists("/proc/self/fd/" + fd)]  # not the listing's


def walk(folder: str, wants_folders: bool) -> Iterator[str]:
    """Yields the folders below one, or all the rest. Unlike os.walk, it does not look where a link leads: a named run
    would depend on that."""
    for entry in list(posix.scandir(folder)):
        is_folder = entry.is_dir(follow_symlinks=False)
        yield from [entry.path] * (is_folder == wants_folders)
        yield from walk(entry.path, wants_folders) if is_folder else ()
