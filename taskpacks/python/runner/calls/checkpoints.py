"""The checkpoints of one call. A worker imports this only when a task uses them. See package process for the frames."""

from __future__ import annotations

import _thread
import collections
import contextlib
import importlib
import json
import os
import sys
import threading
import time
from concurrent.futures import Future
from typing import Any, Callable, Iterable

from pytasks import TaskStopped
from pytasks._base import runtime
from pytasks._base.json_text import JSONError
from pytasks._values import exact
from pytasks._values.exact import classes, kinds, writer
from pytasks._values.exact.tags import Refused, refuse
from pytasks._values.failures import ClusterError
from pytasks._values.plain import decode_request

from ..values.results import MAX_RESULT, ResultFiles
from . import protocol

ASK_EVERY = 0.1  # how often a task that reads stopping asks the node at most, in seconds
STOP_WAIT = 0.25  # how long the TaskStopped of a stopped attempt may take to arrive, in seconds
ENDED = b'{"error":"the attempt has ended"}'  # stands for a reply that will not come
NESTED = "pytasks: this task calls %s locally. Only the task itself has a checkpoint, so that call saves none."
ADVICE = {  # by the package and the name of a class
    "numpy.Generator": "save its bit_generator.state",
    "numpy.RandomState": "save its get_state()",
    "random.Random": "save its getstate()",
    "torch.Generator": "save its get_state()",
    "_io._IOBase": "flush it, and save a pytasks.File with its path",
}


class Checkpoints(runtime.Checkpoints):
    """What is the same in all kinds of workers, and in pytasks.testing."""

    refusal = ""  # why the call can have no checkpoint
    folders = ""  # contains all folders of the attempt
    inline = 1 << 20  # larger values go into files, in bytes

    def __init__(self, task: Any, tasks: Iterable[Any], has_saved: bool) -> None:
        self.code, self.codes = code_of(task), {id(code_of(other)) for other in [task, *tasks]}
        self.lock = threading.RLock()  # held while the state is read
        self.state: Any = None
        self.is_unread, self.has_warned = has_saved, False

    def fetch(self) -> Any:
        """Returns the tree of the state that the attempt has started with."""
        raise NotImplementedError

    def store(self, state: object, continues: bool) -> Future[bytes]:
        """Begins to save. With continues, the task may change its files before that has finished."""
        raise NotImplementedError

    def saved(self) -> Any:
        if self.inner_task():
            return None
        with self.lock:
            if self.is_unread:
                self.check()
                self.state, self.is_unread = read_state(self.fetch()), False
            return self.state

    def save(self, state: object) -> None:
        if self.may_save():
            wait(self.store(state, False), "saved")

    def save_async(self, state: object) -> Any:
        return wait_async(self.store(state, True)) if self.may_save() else super().save_async(state)

    def may_save(self) -> bool:
        inner = "" if self.refusal else self.inner_task()
        if not inner:
            self.check()
        elif not self.has_warned:
            self.has_warned = True
            print(NESTED % inner, file=sys.stderr)
        return not inner

    def check(self) -> None:
        if getattr(runtime.runtime, "forked", False):
            raise RuntimeError("a child process cannot use the checkpoint: do that in the process of the task")
        if self.refusal:
            raise RuntimeError(self.refusal)

    def inner_task(self) -> str:
        """Returns the name of the task function in whose local call this code runs, or "". In a loop of such calls,
        the first would otherwise continue from the checkpoint of the last."""
        frame: Any = sys._getframe()
        own = self.code
        while frame is not None and frame.f_globals.get("__name__") != "pytasks.testing._worker":
            if frame.f_code is own:
                own = None  # a second frame is a recursion
            elif id(frame.f_code) in self.codes:
                return str(frame.f_code.co_name)
            frame = frame.f_back
        return ""


def code_of(task: Any) -> object:
    """Returns the code of the function of a task, also of one from Celery or Django."""
    foreign = getattr(task, "task", None)
    function = getattr(task, "fn", None) or getattr(foreign, "func", None) or getattr(foreign, "run", None)
    return getattr(runtime.original(function), "__code__", None)


def wait(future: Future[bytes], action: str) -> Any:
    reply = decode_request(future.result())
    if "stopped" in reply:
        time.sleep(STOP_WAIT)  # a second TaskStopped would interrupt the cleanup after the first
    return checked(reply, action)


async def wait_async(future: Future[bytes]) -> None:
    import asyncio

    frame = await asyncio.wrap_future(future)
    reply = json.loads(frame)
    if "stopped" in reply:
        await asyncio.sleep(STOP_WAIT)
    checked(reply, "saved")


def checked(reply: dict[str, Any], action: str) -> dict[str, Any]:
    if "stopped" in reply:
        raise TaskStopped("the task was stopped")
    if "error" in reply:
        raise ClusterError("The checkpoint was not %s: %s" % (action, reply["error"]), reply.get("code", "checkpoint"))
    return reply


def new_future() -> Future[bytes]:
    """Returns a future that asyncio cannot cancel, because the node replies in any case."""
    future: Future[bytes] = Future()
    future.set_running_or_notify_cancel()
    return future


class OnNode(Checkpoints):
    """The checkpoints of a call that a node has sent."""

    def __init__(self, pack: Any, owner: Any) -> None:
        """owner is the Worker or the SharedCall."""
        self.owner, self.results, request = owner, owner.results, owner.results.request
        task = pack.tasks.get(request["task"])
        super().__init__(task, list(pack.tasks.values()), "saved" in request)
        self.tmp, self.limit = request["tmp"], request.get("max_result") or MAX_RESULT
        self.folders = os.path.dirname(os.path.realpath(self.tmp))
        self.inline = min(self.inline, self.limit // 8)  # escapes can make a text several times as long
        if request.get("runs_code") and not protocol.is_adapter(task):
            self.refusal = "calls of an Executor, a Pool or joblib share tasks, so they have no checkpoints: use @task"

    def ask(self, question: str) -> Future[bytes]:
        """Sends a question to the node. The future gets the reply."""
        raise NotImplementedError

    def fetch(self) -> Any:
        reply = wait(self.ask('{"load":true}'), "read")
        self.results.room = min(self.results.room, self.limit - reply["yielded"])
        return reply.get("state")

    def store(self, state: object, continues: bool) -> Future[bytes]:
        files = ResultFiles(self.tmp, continues)

        def send_file(file: Any) -> object:
            if file._source is not None and file._source[0] is not None:  # from the result of another task
                return file._as_json()
            if file._path is not None:
                self.results.returned(file._path)
            return files.send(file)

        text = write_state(state, self.inline, self.folders, send_file)
        return self.ask('{"save":%s,"files":%s}' % (text, json.dumps(files.paths)))

    def move(self) -> None:
        self.check()
        if not self.is_stopping():
            super().move()
        self.owner.send('{"move":true}')
        self.stop()

    def stop(self) -> None:
        raise TaskStopped("the task moves to another node")


class Alone(OnNode):
    """For a call that has its process to itself. Nothing reads from the node while it runs, so it has to ask."""

    def __init__(self, worker: Any) -> None:
        super().__init__(worker.pack, worker)
        self.call, self.stopping, self.asked_at = worker.call, False, -ASK_EVERY

    def is_stopping(self) -> bool:
        is_due = not self.stopping and time.monotonic() - self.asked_at >= ASK_EVERY
        if is_due and not self.owner.forked and not self.owner.wait_lock.locked():
            self.ask("{}").result()
        return self.stopping

    def ask(self, question: str) -> Future[bytes]:
        # In this thread, a signal handler could raise an exception, and leave the reply in the pipe.
        future, sent = new_future(), threading.Event()
        _thread.start_new_thread(self.exchange, (question, sent, future))
        sent.wait()  # later items must not get into this checkpoint
        return future

    def exchange(self, question: str, sent: threading.Event, future: Future[bytes]) -> None:
        worker, reply = self.owner, ENDED
        try:
            with worker.wait_lock:
                if worker.call is self.call:
                    with worker.lock:
                        worker.channel.write('{"checkpoint":%s}' % question)
                    sent.set()
                    reply = worker.channel.read() or ENDED
                    self.stopping, self.asked_at = bool(json.loads(reply).get("stopping")), time.monotonic()
        except Exception as err:
            future.set_exception(err)
        else:
            future.set_result(reply)
        finally:
            sent.set()


class Shared(OnNode):
    """For one of the calls that share a process."""

    def __init__(self, call: Any) -> None:
        super().__init__(call.worker.pack, call)
        self.waiting: collections.deque[Future[bytes]] = collections.deque()  # guarded by the lock of the call

    def is_stopping(self) -> bool:
        return bool(self.owner.is_node_stopping)

    def ask(self, question: str) -> Future[bytes]:
        future = new_future()
        with self.owner.lock:
            if not self.owner.has_ended:
                self.waiting.append(future)
                self.owner.send('{"checkpoint":%s}' % question)
                return future
        future.set_result(ENDED)
        return future

    def stop(self) -> None:
        """Keeps the answer back until the call's other threads and processes have ended."""
        self.owner.worker.stopper.stop(self.owner)
        self.owner.check_stop()
        super().stop()

    def receive(self, reply: bytes) -> None:
        with self.owner.lock:
            future = self.waiting.popleft() if self.waiting else None
        if future is not None:
            future.set_result(reply)

    def close(self) -> None:
        """Wakes the threads that still wait when the call has ended."""
        with self.owner.lock:
            while self.waiting:
                self.receive(ENDED)
        self.state = self.results = None  # they may be large, and only the garbage collector frees this object


def write_state(state: object, inline: int, folders: str, send_file: Callable[[Any], object]) -> str:
    """Returns the JSON of a state, an exact value. folders contains all that ends with the attempt, or is "".
    send_file returns the JSON object for a File."""

    def write_path(walk: Any, path: Any) -> Any:
        is_local = bool(folders) and os.path.realpath(path).startswith(folders + os.sep)
        if is_local and (os.path.isabs(path) or os.path.isfile(path)):
            raise Refused("is a path that only this attempt can see: use pytasks.File(%r)" % str(path))
        return kinds.writer_for(type(path))(walk, path)

    def writer_for(cls: type) -> Callable[[Any, Any], Any]:
        found = kinds.writer_for(cls)
        if found in (classes.refuse_other, classes.write_placeholder):
            return refuse_other
        return write_path if issubclass(cls, getattr(sys.modules.get("pathlib"), "Path", ())) else found

    try:
        tree = writer.write(state, "state", inline, writer_for)
    except JSONError as err:
        raise TypeError("the checkpoint cannot be saved: " + str(err).partition(": ")[2]) from None
    return json.dumps(tree, separators=(",", ":"), default=send_file)


def refuse_other(walk: Any, value: Any) -> None:
    advice = [ADVICE[name] for name in classes.lineage(type(value)) if name in ADVICE]
    if hasattr(type(value), "load_state_dict"):
        advice.append("save its state_dict()")
    raise refuse(value, ": " + (advice[0] if advice else "use a dataclass or a dict, or save pickle.dumps() of it"))


def read_state(tree: Any) -> Any:
    """Reverses write_state. The last attempt may have imported the modules of some classes later in its function."""
    missing: set[str] = set()
    try:
        state = exact.decode(tree, missing=missing.add)
        if not missing:
            return state
    except exact.DecodeError:
        if not missing:
            raise
    for name in missing:
        with contextlib.suppress(ImportError):  # this imports as much of the name as is a module
            importlib.import_module(name.rpartition(".")[0])
    return exact.decode(tree)
