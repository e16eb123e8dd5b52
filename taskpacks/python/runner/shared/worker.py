"""The worker for tasks with the option concurrency: many calls share this process, and ordinary functions run in its
threads. See package process for the frames.

One thread reads the requests. Ordinary functions run in threads that are used again, and async functions on the event
loop of the main thread, where a signal can interrupt one that blocks. The other files of this package have one call,
the event loop, the way in which calls are stopped, and what makes the process look like each call's own."""

from __future__ import annotations

import _thread
import contextvars
import json
import os
import signal
import sys
import threading
from queue import SimpleQueue

from pytasks import Call
from pytasks._base import runtime
from pytasks._program import hooks
from pytasks._source.exact_default import is_exact_folder
from pytasks._values.plain import SIMPLIFIERS, decode_request, message_of, to_json

from ..base import logs
from ..base.channel import Channel, move_away, write_all
from ..base.errors import ArgumentError, describe_error
from ..calls import protocol
from ..calls.process import exit_process
from ..packs.pack import Task
from . import children, process, stop
from .call import END, MESSAGE, SharedCall, Waiting, running

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .loop import Loop

    Job = Callable[[], Callable[[], object]]

# Only the pages that a thread touches take memory. But from 2 MiB on, Linux may give a stack a huge page.
STACK_SIZE = (2 << 20) - (64 << 10)

# A thread that waits for the GIL wakes up 200 times a second by default. Thousands of them take all CPUs, so that the
# one with the GIL hardly runs, and more and more have to wait.
MAX_WAKING = 16  # threads that have a call, and have not begun it
MAX_WAKEUPS = 10_000  # per second, of all threads together

MANY_THREADS, LOCK_TABLE_SIZE = 256, 4096  # see enlarge_lock_table
PR_FUTEX_HASH, SET_SLOTS = 78, 1


class Threads:
    """The threads of calls. They stay, because libraries keep a connection for each. The one that was used last is
    next, so that there are no more connections than necessary."""

    def __init__(self) -> None:
        self.idle: list[SimpleQueue[Job]] = []
        self.count = 0  # of all threads
        self.least_interval = 0.0  # the switch interval that the pack's import has left
        self.turns: SimpleQueue[None] = SimpleQueue()  # a semaphore in C
        for _ in range(MAX_WAKING):
            self.turns.put(None)

    def run(self, job: Job) -> None:
        """Runs a job, and then the function that it returns, which must not block. The thread counts as idle before
        that: the answer to one call brings the next."""
        try:
            inbox = self.idle.pop()
        except IndexError:
            inbox = SimpleQueue()
            start_thread(lambda: self.serve(inbox), "")
            self.count += 1
            if self.count == MANY_THREADS:
                enlarge_lock_table()
        self.adjust_interval()
        self.turns.get()
        inbox.put(job)

    def adjust_interval(self) -> None:
        """Limits how often the threads that wait for the GIL wake up. It is once per switch interval for each."""
        self.least_interval = self.least_interval or sys.getswitchinterval()
        sys.setswitchinterval(max(self.least_interval, (self.count - len(self.idle)) / MAX_WAKEUPS))

    def serve(self, inbox: SimpleQueue[Job]) -> None:
        threading.current_thread().name = "Task-%d" % _thread.get_native_id()
        while True:
            job = inbox.get()
            self.turns.put(None)
            finish = job()
            self.idle.append(inbox)
            finish()
            del job, finish


def start_thread(target: Callable[[], object], name: str) -> None:
    """Starts a thread that belongs to no call. It is no daemon, because the threads that it starts would inherit
    that."""
    thread = threading.Thread(target=target, name=name or None, daemon=False)
    threading.stack_size(STACK_SIZE)
    if hasattr(thread, "_started"):  # start would wait until the thread gets a CPU, and all other requests with it
        getattr(thread, "_started").wait = lambda: True
    contextvars.Context().run(thread.start)


def enlarge_lock_table() -> None:
    """Since Linux 6.17, the table of a process's waiting threads has as few as 16 slots, however many threads there
    are. Then each release of a lock has to search through hundreds. Older versions ignore this request."""
    if sys.platform == "linux":
        try:
            import ctypes

            ctypes.CDLL(None).prctl(PR_FUTEX_HASH, *map(ctypes.c_ulong, (SET_SLOTS, LOCK_TABLE_SIZE, 0, 0)))
        except (ImportError, AttributeError, OSError):
            pass  # it only saves time


HEAD = 9  # the bytes before the content of a frame
ASYNC_FLAGS = 0x80 | 0x200  # of the code of coroutines and async generators


class SharedWorker(runtime.Runtime):
    """Runs many calls at once. It is also what the package pytasks knows of this process."""

    is_shared = True

    def __init__(self, pack: Any, concurrency: int) -> None:
        self.pack, self.concurrency = pack, concurrency
        self.importing, self.is_exact = True, False
        self.forked = False  # True in a child process that the pack's code forked
        self.calls: dict[int, SharedCall] = {}  # those that have no answer yet, by their numbers
        self.threads, self.stopper = Threads(), stop.Stopper()
        self.loop: Loop | None = None  # None before the first async function
        self.loop_lock = threading.Lock()  # held while the loop is created
        self.for_main: SimpleQueue[SimpleQueue[object] | None] = SimpleQueue()  # asks for the loop; None for the end
        self.channel = Channel(3, 4)
        os.close(5)  # stack traces go through the channel
        self.contents = move_away(6)  # of long frames
        self.short = os.fpathconf(self.contents, "PC_PIPE_BUF") - HEAD  # the longest content of a short frame
        self.long_lock = threading.Lock()  # held while a long frame is written
        self.process = process.SharedProcess(self)

    # ---- What the package pytasks calls ----

    def add_task(self, task: Any) -> None:
        self.pack.add(Task(self.pack, task))

    def scope(self) -> SharedCall | None:
        return running.get()

    def current(self) -> Call | None:
        call = running.get()
        return None if call is None else call.call

    def progress(self, fraction: float, text: str, data: Any = None) -> None:
        call, frame = running.get(), protocol.progress_frame(fraction, text, data)
        if call is not None:
            call.report(frame)

    def checkpoints(self, call: Call) -> runtime.Checkpoints:
        own = running.get()
        if own is None or own.call is not call:  # a thread that serves many calls
            own = next((other for other in list(self.calls.values()) if other.call is call), None)
        return own and own.find_checkpoints() or super().checkpoints(call)

    def waiting(self) -> Waiting:
        return Waiting(None if self.forked else running.get())

    # ---- The main thread ----

    def serve(self) -> int:
        """Runs calls until the node closes the connection. Returns the exit status of the process."""
        runtime.runtime = self
        SIMPLIFIERS["pathlib.PurePath"] = lambda path: protocol.simplify_path(path, self.process.folder), "str"
        os.register_at_fork(after_in_child=self.after_fork)
        children.install()
        stop.install()
        self.process.install()
        logs.show_info()
        try:
            self.is_exact = is_exact_folder(self.pack.folder, self.pack.script)
            self.pack.load()
            hooks.worker_started()
        except BaseException as err:
            self.channel.write(to_json({"fatal": describe_error(self.pack, err, "the pack's import")}))
            return 1
        self.importing = False
        self.context = contextvars.copy_context()  # each call gets a copy
        self.channel.write('{"ready":true}')
        start_thread(self.read_requests, "pytasks requests")
        waiter = self.for_main.get()
        if waiter is not None:
            from .loop import Loop

            self.loop = Loop(self)
            waiter.put(None)
            self.loop.run()
        hooks.worker_stopping()
        if self.loop is not None:
            self.loop.close()
        return 0

    def event_loop(self) -> Loop:
        """Returns the event loop. Packs without async functions never import asyncio."""
        with self.loop_lock:
            if self.loop is None:
                waiter: SimpleQueue[object] = SimpleQueue()
                self.for_main.put(waiter)
                waiter.get()
            assert self.loop is not None
            return self.loop

    def after_fork(self) -> None:
        """Runs in a child process that the pack's code forked. The child must not talk to the node."""
        if not self.forked:
            os.close(self.contents)
        self.channel.close()
        self.forked = True
        signal.signal(signal.SIGINT, signal.default_int_handler)

    # ---- The channel ----

    def send(self, number: int, kind: bytes, data: bytes) -> None:
        """Sends a frame. The system writes a short one in one piece, so it needs no lock, for which thousands of
        threads would queue. The content of a long one goes through a pipe of its own."""
        if self.forked:
            return
        frames, call, size = self.channel.fds[1], number.to_bytes(4, "big"), len(data).to_bytes(4, "big")
        if len(data) <= self.short:
            os.write(frames, b"".join((call, kind, size, data)))
            return
        with self.long_lock:
            os.write(frames, call + kind.upper() + size)
            write_all(self.contents, data)

    def read_requests(self) -> None:
        requests = open(self.channel.fds[0], "rb", buffering=1 << 16, closefd=False)
        try:
            while len(head := requests.read(HEAD)) == HEAD:
                self.handle(int.from_bytes(head[:4], "big"), head[4:5], requests.read(int.from_bytes(head[5:], "big")))
        except BaseException:  # without this thread, all calls would wait for their timeouts
            sys.excepthook(*sys.exc_info())
            exit_process(1, False)
        self.for_main.put(None)
        if self.loop is not None:
            self.loop.stop()

    def handle(self, number: int, kind: bytes, frame: bytes) -> None:
        call = self.calls.get(number)
        if kind != MESSAGE:
            self.start(number, frame)
        elif call is not None:
            message = json.loads(frame)
            if "stop" in message:
                self.stopper.stop(call)
            elif "resumed" in message:
                call.resume()
            elif "reply" in message and call.checkpoints is not None:
                call.checkpoints.receive(frame)
            elif "node_stopping" in message:
                call.is_node_stopping = True
            elif "stack" in message:
                self.send(number, MESSAGE, to_json({"stack": self.read_stack(call)}).encode())

    def start(self, number: int, frame: bytes) -> None:
        try:
            request = decode_request(frame)
        except RecursionError:
            error = ArgumentError("the arguments have too many levels")
            return self.send(number, END, protocol.error_frame(self.pack, error).encode())
        self.process.enter(request)
        call = self.calls[number] = SharedCall(self, number, request, b'"$pytasks"' in frame)
        context = self.context.copy()
        context.run(running.set, call)
        if is_async(self.pack.tasks.get(request["task"])):
            return self.event_loop().start(call, context)
        try:
            self.threads.run(lambda: context.run(call.run))
        except RuntimeError as err:  # a later attempt may find an idle thread
            message = "%s: the node does not allow a thread for each call; lower concurrency= in @task" % err
            failure = {"type": "RuntimeError", "message": message, "retry": True, "aborted": True}
            call.answer(to_json({"error": failure}))

    def read_stack(self, call: SharedCall) -> str:
        try:
            from ..calls import stack

            text = stack.describe_call(call.thread_ids(), call.asyncio_tasks())
            blocker = self.loop.blocker() if self.loop is not None and call.is_on_loop else None
            if blocker is not None and blocker is not call:
                text = "Another call blocks the event loop, so this one cannot continue.\n\n" + text
            return str(self.pack.shorten_paths(text))
        except BaseException as err:
            return "The stack cannot be read: %s\n" % message_of(err)


def is_async(task: Any) -> bool:
    """Reports whether a task needs no thread. A decorator may block, or call asyncio.run, so then it gets one. If it
    returns a coroutine, that still runs on the event loop."""
    flags = getattr(getattr(getattr(task, "fn", None), "__code__", None), "co_flags", 0)
    return bool(flags & ASYNC_FLAGS) and not protocol.is_adapter(task) and not getattr(task, "call_wrapper", None)
