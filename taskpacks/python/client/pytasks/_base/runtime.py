"""Connects this package to the node when it runs inside a task. In any other program, the functions
here do nothing."""

import math
import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Coroutine


class Call:
    """The running call of a task."""

    __slots__ = ("id", "attempt", "node", "parent", "traceparent", "type")

    def __init__(self, id: str, attempt: int, node: str, parent: str = "", traceparent: str = "", type: str = ""):
        self.id, self.attempt, self.node = id, attempt, node
        self.parent, self.traceparent, self.type = parent, traceparent, type

    def __repr__(self):
        return "Call(id=%r, attempt=%r, node=%r)" % (self.id, self.attempt, self.node)

    @property
    def saved(self) -> "Any":
        """The state that an earlier attempt has saved last, or None. Reading it also restores the items that a
        generator had yielded until then."""
        return runtime.checkpoints(self).saved()

    def save(self, state: object) -> None:
        """Replaces the task's checkpoint, and returns when a majority of the cluster has it on disk. state is any
        exact value, and may contain Files. Others raise a TypeError. In a local call, this does nothing."""
        runtime.checkpoints(self).save(state)

    def save_async(self, state: object) -> "Coroutine[Any, Any, None]":
        """Is like save, but you await it, so that the event loop goes on."""
        return runtime.checkpoints(self).save_async(state)

    @property
    def stopping(self) -> bool:
        """Whether a drain, a shutdown or the node's time limit is going to stop this attempt."""
        return runtime.checkpoints(self).is_stopping()

    def move(self) -> None:
        """Ends this attempt with a TaskStopped, so that another node continues from the checkpoint at once. The attempt
        does not count. It raises a RuntimeError unless stopping is true."""
        runtime.checkpoints(self).move()


class Checkpoints:
    """The checkpoints of a local call, which has no next attempt."""

    def saved(self) -> "Any":
        return None

    def save(self, state: object) -> None:
        pass

    def save_async(self, state: object) -> "Coroutine[Any, Any, None]":
        async def nothing() -> None:
            pass

        return nothing()

    def is_stopping(self) -> bool:
        return False

    def move(self) -> None:
        raise RuntimeError("the task cannot move, because its node is not stopping: check current().stopping first")


class Scope:
    """What this package keeps for one of several calls that share a process."""

    def __init__(self) -> None:
        self.queues: dict = {}  # the call's own Queue for each one of the process


class Runtime:
    """What this package needs from the process that it runs in. The node's runner sets runtime to
    an object with the same methods."""

    importing = False  # whether the process is importing the code of tasks

    def add_task(self, task):
        """Gets a pytasks._api.task.Task for each function with @task. The user may edit the file before the first call,
        so this keeps what Python has imported."""
        file = original(task.fn).__globals__.get("__file__")
        tasks[task.fn.__module__, task.fn.__qualname__] = task
        try:
            with open(file, "rb") as source:
                sources[os.path.abspath(file)] = source.read()
        except (OSError, TypeError, ValueError):
            pass  # there is no file, as in a notebook

    def progress(self, fraction, text, data=None):
        """Reports the progress of the running task. data is any JSON value of up to 64 KiB."""

    def current(self):
        """Returns the running Call, or None."""

    def checkpoints(self, call: Call) -> Checkpoints:
        """Returns the checkpoints of a call."""
        if call.id:
            raise RuntimeError("only a running attempt can use its checkpoint, and only in its own process")
        return Checkpoints()

    def scope(self):
        """Returns the Scope of the running call, or None if it has the process to itself."""

    def settings(self):
        """Returns the argument $settings of the running call, or None."""
        pack = getattr(self, "pack", None)
        return pack and pack.settings

    def waiting(self):
        """Returns a context manager. While it is entered, this thread waits for other tasks."""
        import contextlib

        return contextlib.nullcontext()


def original(fn):
    """Returns the function inside all decorators, because a decorator may be from another file."""
    while hasattr(fn, "__wrapped__"):
        fn = fn.__wrapped__
    return fn


def cells_of(function) -> dict:
    """Returns the variables that a function has from those around it, by the index of their cells."""
    cells = {}
    for index, cell in enumerate(function.__closure__ or ()):
        try:
            cells[index] = cell.cell_contents
        except ValueError:
            pass  # the variable has no value yet
    return cells


started = time.time()
sources: dict = {}  # the contents of files with tasks, by path
indexes: list = []  # the _folder.index.Index of each folder that this process has sent
folders: set = set()  # the paths of those that may go along with calls, or have come along
data: set = set()  # those among them that are in the option data
module_names: dict = {}  # this program's names for the scripts that it has sent, by those that workers have
tasks: dict = {}  # the latest tasks of this program, by module and name
notices: set = set()  # on a worker: warnings that its results take to the caller
checks: list = []  # functions that may add one after each task, until they return True
runtime = Runtime()
forks: list = [0]  # which fork of its parent this process and each ancestor is, and then how often it has forked
call_ended: list = []  # functions that end_call calls


def end_call():
    """The node's runner calls this when the function of a task has ended. It waits until the cluster
    has all tasks that the function has submitted: the token of the next call may belong to another user."""
    for function in call_ended:
        function()


def scope() -> "Scope | None":
    """Returns the Scope of the running call. What the code leaves unfinished belongs to the Scope that it had then,
    and the end of a call affects only that."""
    return runtime.scope()


def folder_copy() -> "Any":
    """Returns this worker's copy of the program's folder, or None."""
    return getattr(getattr(runtime, "pack", None), "folder_copy", None)


def waiting():
    """Returns a context manager for code that blocks until other tasks have finished. Inside a task,
    it tells the node."""
    return runtime.waiting()


def progress(fraction: float, text: str = "") -> None:
    """Reports the progress of the running task: a fraction from 0 to 1 and a short text. Outside a
    task, it does nothing."""
    fraction = float(fraction)
    if not math.isfinite(fraction):
        raise ValueError("progress: use a fraction from 0 to 1, not %r" % fraction)
    runtime.progress(fraction, str(text))


def current() -> Call:
    """Returns the running call: the task's id and type, the attempt (1 is the first), the node, the id of the
    parent that has submitted the task, and its W3C traceparent. Texts that do not apply are "", as all are
    outside a task."""
    return runtime.current() or Call("", 1, "")


def count_fork() -> None:
    forks[-1] += 1


register_at_fork = getattr(os, "register_at_fork", lambda **hooks: None)  # Windows cannot fork
register_at_fork(before=count_fork, after_in_child=lambda: forks.append(0))
for _item in (Call, progress, current):
    _item.__module__ = "pytasks"


def has_running_loop() -> bool:
    """Reports whether an event loop runs in this thread. It does not import asyncio."""
    try:
        sys.modules["asyncio"].get_running_loop()
    except (KeyError, AttributeError, RuntimeError):  # another thread may be importing the module
        return False
    return True
