"""One of the calls that share a process."""

from __future__ import annotations

import _thread
import contextvars
import threading
import time
import types
from _weakref import ref

from pytasks import TaskStopped
from pytasks._base import runtime
from pytasks._program import hooks
from pytasks._values.plain import to_json

from ..calls import protocol
from ..calls.process import exit_process
from ..values.params import is_exact
from ..values.results import Results

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from ..calls.checkpoints import Shared

MESSAGE, LOG, END = b"m", b"l", b"e"  # kinds of frames

# The call to which the running code belongs. Threads and asyncio tasks get it from the code that starts them.
running: contextvars.ContextVar[SharedCall | None] = contextvars.ContextVar("pytasks_shared_call", default=None)


class SharedCall(runtime.Scope):
    """A call, and all that it has started."""

    checkpoints: Shared | None = None  # None until it uses them
    is_node_stopping = False

    def __init__(self, worker: Any, number: int, request: dict[str, Any], has_tags: bool) -> None:
        super().__init__()
        self.worker, self.number, self.request = worker, number, request
        self.has_tags = has_tags and bool(request.get("tags"))
        self.call = protocol.call_of(request)
        self.variables: dict[bytes, bytes] = worker.process.variables_for(request)  # its own part of os.environ
        self.arrived = time.monotonic()
        self.is_on_loop = False  # whether it runs on the event loop, or waits for that
        self.held_up = self.blocked = 0.0  # see Loop.holds_up
        self.asyncio_task: Any = None  # the one to cancel; only the main thread uses it
        self.watched: dict[str, Any] = {}  # see shared_process.CallWatcher
        self.output: Any = None  # a shared_children.ChildOutput; None until it starts a process
        self.written: set[str] = set()  # see shared_written
        self.returned: set[str] = set()  # the paths of the files in its result
        self.helpers: set[ref[Any]] = set()  # the threads, processes, asyncio tasks and futures that it has started

        self.lock = threading.RLock()  # guards the following; __del__ may print while a thread holds it
        self.has_begun = self.has_returned = self.has_ended = False  # the last one when the node has the answer
        self.stopped_at: float | None = None
        self.strands: set[int] = set()  # the threads that run its code, and in which a stop raises TaskStopped
        self.targets: set[int] = set()  # those of them in which a stop has yet to do that
        self.kept_answer = ""  # of a stopped call whose helpers still run
        self.waits = 0  # how many of its threads and asyncio tasks wait for other tasks
        self.resumes: list[Any] = []  # a lock, or None, for each "resumed" that the node has yet to send

    # ---- Running ----

    def begin(self) -> bool:
        """Returns False if the call was stopped before its turn. Otherwise, the node learns that its code runs, and
        that a new process must not simply run it again."""
        with self.lock:
            if self.stopped_at is not None:
                return False
            self.has_begun = True
        self.announce()
        return True

    def announce(self) -> None:
        thread = _thread.get_native_id()
        self.send('{"started":%d,"on_loop":%s}' % (thread, "true" if self.is_on_loop else "false"))

    def prepare(self, task: Any) -> Callable[[], Any]:
        """Returns the function that calls the task."""
        request, values = self.request, self.request.pop("args") or {}
        self.worker.process.prepare(self, values.pop("$settings", None), task)
        # Large results need a folder that can be written to.
        self.results = Results(dict(request, dir=request["tmp"]), is_exact(task), self.returned.add)
        return lambda: protocol.start_task(task, values, self.has_tags, self.results)

    def run(self) -> Callable[[], None]:
        """Runs the call in this thread. Returns the function that sends the answer."""
        if not self.begin():
            return lambda: None
        task = None
        try:
            task = protocol.find_task(self.worker.pack, self.call.type)
            frame = self.run_with_hooks(task)
        except BaseException as err:
            frame = self.describe(err, task)
        if self.worker.forked:  # the task forked, and this is the child, which returned from the task as well
            exit_process(0, True)
        return lambda: self.finish(frame)

    def run_with_hooks(self, task: Any) -> str:
        start, has_hooks = self.prepare(task), False
        around = hooks.around(self.call, protocol.is_adapter(task))
        try:
            with around:
                has_hooks = bool(around.running)
                return self.run_task(task, start)
        finally:
            if has_hooks:  # they may have submitted tasks, too
                runtime.end_call()

    def run_task(self, task: Any, start: Callable[[], Any]) -> str:
        try:
            try:
                self.enter_strand()
                result = start()
                if isinstance(result, types.GeneratorType):
                    protocol.send_items(result, self.send_item)
                    return protocol.YIELDED
                if isinstance(result, types.AsyncGeneratorType):
                    self.worker.event_loop().wait(self, protocol.send_async_items(result, self.send_item))
                    return protocol.YIELDED
                if isinstance(result, types.CoroutineType):
                    result = self.worker.event_loop().wait(self, result)
            finally:
                runtime.end_call()
        finally:
            self.leave_strand()
        return protocol.result_frame(task, result, self.encode)

    def describe(self, err: BaseException, task: Any) -> str:
        """Returns the frame for an exception. The call must get an answer even if that fails."""
        try:
            return protocol.error_frame(self.worker.pack, err, task)
        except BaseException:
            return str(to_json({"error": {"type": type(err).__name__, "message": "the error cannot be described"}}))

    def finish(self, frame: str) -> None:
        """Takes the answer when the code has returned."""
        self.results = None  # type: ignore[assignment]  # helpers may keep the call for long
        if self.output is not None:
            self.output.close()
        if self.worker.process.writes is not None:
            self.worker.process.writes.report(self)
        for shared, own in list(self.queues.items()):
            if own is not shared:
                own.close()
        with self.lock:
            self.has_returned = True
            if self.stopped_at is not None:  # the Stopper sends it when nothing of the call runs any more
                self.kept_answer = frame
                return
        self.answer(frame)

    def answer(self, frame: str) -> None:
        self.has_ended = True
        self.worker.calls.pop(self.number, None)
        self.worker.send(self.number, END, frame.encode(errors="replace"))
        while self.resumes:
            self.resume()
        if self.checkpoints is not None:
            self.checkpoints.close()

    def find_checkpoints(self) -> Shared | None:
        """Returns its checkpoints, or None if its code has returned."""
        if self.checkpoints is None:
            from ..calls.checkpoints import Shared

            with self.lock:
                if self.checkpoints is None and self.results is not None:
                    self.checkpoints = Shared(self)
        return None if self.has_returned else self.checkpoints

    # ---- Frames ----

    def send(self, frame: str) -> None:
        if not self.has_ended:
            self.worker.send(self.number, MESSAGE, frame.encode())

    def report(self, frame: str) -> None:
        """Sends a frame for the pack's code."""
        self.send(frame)
        self.check_stop()

    def log(self, data: bytes) -> None:
        if not self.has_ended:
            short = self.worker.short
            for start in range(0, len(data), short):
                self.worker.send(self.number, LOG, data[start:start + short])

    def send_item(self, item: Any) -> None:
        self.report('{"item":%s}' % self.encode(item, continues=True))

    def encode(self, result: Any, continues: bool = False) -> str:
        text = self.results.write(result, continues)
        if self.results.files.paths:
            self.send(to_json({"files": self.results.files.paths}))
        return text

    def resume(self) -> None:
        """Lets the code continue that has waited for other tasks."""
        with self.lock:
            waiter = self.resumes.pop(0) if self.resumes else None
        if waiter is not None:
            waiter.release()

    # ---- Its threads and other helpers ----

    def enter_strand(self) -> None:
        with self.lock:
            if self.stopped_at is not None:
                raise TaskStopped("the task was stopped")
            self.strands.add(_thread.get_ident())

    def leave_strand(self) -> None:
        """After this, no TaskStopped is raised in this thread. It may raise one itself, but only once."""
        with self.lock:
            self.strands.discard(_thread.get_ident())
            self.targets.discard(_thread.get_ident())

    def check_stop(self) -> None:
        """Raises the TaskStopped of this thread. Code that only prints or yields would never be found elsewhere."""
        if self.stopped_at is None or self.worker.forked:
            return
        with self.lock:
            is_due = _thread.get_ident() in self.targets
            self.targets.discard(_thread.get_ident())
        if is_due:
            raise TaskStopped("the task was stopped")
        if self.worker.loop is not None:
            self.worker.loop.check_stop()

    def add_helper(self, helper: object) -> None:
        self.helpers.add(ref(helper, self.helpers.discard))

    def running_helpers(self) -> list[Any]:
        helpers = [reference() for reference in self.helpers.copy()]
        return [helper for helper in helpers if helper is not None and is_running(helper)]

    def is_quiet(self) -> bool:
        """Reports whether nothing that the call has started is still running."""
        return not self.running_helpers() and (self.output is None or self.output.is_at_end)

    def thread_ids(self) -> list[int]:
        loop = self.worker.loop
        ids = [loop.thread] if loop is not None and loop.running is self else []
        ids += [*self.strands.copy(), *(getattr(helper, "ident", 0) for helper in self.running_helpers())]
        return list(dict.fromkeys(ids))

    def asyncio_tasks(self) -> list[Any]:
        tasks = [helper for helper in self.running_helpers() if hasattr(helper, "get_coro")]
        return sorted(tasks, key=lambda task: (task is not self.asyncio_task, task.get_name()))


def is_running(helper: Any) -> bool:
    try:
        if hasattr(helper, "is_alive"):
            return bool(helper.is_alive())
        return helper.poll() is None if hasattr(helper, "poll") else not helper.done()
    except ValueError:  # a multiprocessing.Process that is closed
        return False


class Waiting:
    """A context manager for code that waits for other tasks. Meanwhile, they may use the CPUs of the call."""

    def __init__(self, call: SharedCall | None) -> None:
        self.call = call

    def __enter__(self) -> None:
        call = self.call
        if call is not None:
            with call.lock:
                call.waits += 1
                if call.waits == 1:
                    call.send('{"waiting":true}')

    def __exit__(self, *error: object) -> None:
        """In a thread, this blocks until there are CPUs for the call again. The event loop must go on."""
        call, waiter = self.call, None
        if call is None:
            return
        with call.lock:
            call.waits -= 1
            if call.waits > 0 or call.has_returned:
                return
            if call.worker.loop is None or call.worker.loop.thread != _thread.get_ident():
                waiter = _thread.allocate_lock()
                waiter.acquire()
            call.resumes.append(waiter)
            call.send('{"waiting":false}')
        if waiter is not None:
            waiter.acquire()
