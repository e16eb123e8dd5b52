"""Stops one of the calls that share a process, and leaves the others alone.

A thread gets TaskStopped when it next runs Python code. So this file also wakes it from the waits that it knows. If a
call still does not end, the node kills the process after the others have finished."""

from __future__ import annotations

import _thread
import os
import sys
import threading
import time
from queue import SimpleQueue

from pytasks import TaskStopped
from pytasks._base import patches
from pytasks._base.frames import ThreadFrames

from ..calls import protocol
from .call import SharedCall, running
from .children import kill_tree

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Callable, Iterator

FIRST_PAUSE, LAST_PAUSE = 0.002, 0.05  # between two looks at the stopped calls, in seconds
OWN = os.path.dirname(os.path.dirname(__file__)) + os.sep

# An exception in these places could leave a lock held that other calls need, or a module half imported.
UNSAFE_MODULES = ("logging", "importlib", "_frozen_importlib", "_frozen_importlib_external")
UNSAFE_FUNCTIONS = ("acquire", "release", "__enter__", "__exit__", "_acquire_restore", "_release_save")
CHILD_WAITS = ("subprocess.wait", "subprocess.communicate")


def sleep(original: Callable[[float], None], seconds: float, /) -> None:
    """Replaces time.sleep with a wait from which a stop can wake a call."""
    if running.get() is None or not isinstance(seconds, (int, float)) or not 0 < seconds < _thread.TIMEOUT_MAX:
        return original(seconds)
    waiter = _thread.allocate_lock()
    waiter.acquire()
    waiter.acquire(True, seconds)


def start_new_thread(original: Callable[..., int], function: Callable[..., object], *arguments: Any) -> int:
    """Makes a call wait until its new thread has begun, as threading does. Before Python 3.12, the thread has the id of
    its creator until then, and would get the TaskStopped that is meant for the creator."""
    if running.get() is None or not callable(function):
        return original(function, *arguments)
    begun: SimpleQueue[None] = SimpleQueue()

    def run(*args: Any, **kwargs: Any) -> None:
        begun.put(None)
        function(*args, **kwargs)

    thread = original(run, *arguments)
    begun.get()
    return thread


def install() -> None:
    """Must be called before the pack can import these functions by their names."""
    patches.wrap(time, "sleep", sleep)
    for name in "start_new_thread", "start_new":
        patches.wrap(_thread, name, start_new_thread)


def is_safe(frame: FrameType) -> bool:
    """Reports whether TaskStopped may be raised in a thread whose innermost frame this is."""
    code = frame.f_code
    if code is sleep.__code__:
        return True
    if code.co_filename.startswith((OWN, patches.__file__)) or code.co_name in UNSAFE_FUNCTIONS:
        return False
    module = str(frame.f_globals.get("__name__")).partition(".")[0]
    if module == "subprocess" and not any(name in CHILD_WAITS for name, _ in innermost(frame)):
        return False
    return module not in UNSAFE_MODULES and not is_starting(frame)


def is_starting(frame: FrameType | None) -> bool:
    """Reports whether a thread is starting a process or another thread, which nobody would end after an exception."""
    while frame is not None:
        if frame.f_code.co_filename.startswith(OWN):  # the function of children.py, or what runs the call
            return frame.f_code.co_name.startswith(("__init__", "start", "submit"))
        frame = frame.f_back
    return False


class Stopper:
    """Watches the stopped calls until they have ended."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.calls: list[SharedCall] = []  # guarded by lock; a thread runs as long as there are any
        self.pause = FIRST_PAUSE

    def stop(self, call: SharedCall) -> None:
        loop = call.worker.loop
        with call.lock:
            if call.has_returned or call.stopped_at is not None:
                return
            is_held_up = loop is not None and loop.holds_up(call)
            call.stopped_at, call.targets = time.monotonic(), call.strands.copy()
            call.send('{"stopping":true,"held_up":%s}' % ("true" if is_held_up else "false"))
        if not call.has_begun:
            return call.answer(protocol.error_frame(call.worker.pack, TaskStopped("the task was stopped")))
        if loop is not None:
            loop.cancel(call)
        with self.lock:
            self.calls.append(call)
            self.pause = FIRST_PAUSE
            if len(self.calls) == 1:
                try:
                    _thread.start_new_thread(self.run, ())
                except RuntimeError:  # there are too many threads; the node ends the process
                    self.calls.clear()

    def run(self) -> None:
        while True:
            calls = self.calls[:]
            self.interrupt([call for call in calls if call.targets])
            if calls[0].worker.loop is not None:
                calls[0].worker.loop.interrupt()
            for call in calls:
                if call.kept_answer and call.is_quiet():
                    call.answer(call.kept_answer)
            with self.lock:
                self.calls = [call for call in self.calls if not call.has_ended]
                if not self.calls:
                    return
                pause, self.pause = self.pause, min(2 * self.pause, LAST_PAUSE)
            time.sleep(pause)

    def interrupt(self, calls: list[SharedCall]) -> None:
        """Raises TaskStopped in the threads of calls that are in a safe place."""
        if not calls:
            return
        try:
            import ctypes

            set_exception = ctypes.pythonapi.PyThreadState_SetAsyncExc
        except (ImportError, AttributeError):  # then the node ends the process
            return
        for call in calls:
            for thread in call.targets.copy():
                # Nothing between the look at the frame and the exception lets other threads run.
                with call.lock, ThreadFrames():
                    frame = sys._current_frames().get(thread)
                    if thread not in call.targets or frame is None or not is_safe(frame):
                        continue
                    call.targets.discard(thread)
                    wake = waker_for(frame)
                    set_exception(ctypes.c_ulong(thread), ctypes.py_object(TaskStopped))
                try:
                    wake()
                except (OSError, RuntimeError, ValueError):
                    pass  # the wait has just ended by itself


def waker_for(frame: FrameType) -> Callable[[], object]:
    """Returns a function that ends the wait of a thread, given its innermost frame."""
    if frame.f_code is sleep.__code__ and "waiter" in frame.f_locals:
        return frame.f_locals["waiter"].release  # type: ignore[no-any-return]
    is_wait = frame.f_code is threading.Condition.wait.__code__  # also of an Event, a Queue or a Future
    if is_wait and "waiter" in frame.f_locals:
        condition, waiter = frame.f_locals["self"], frame.f_locals["waiter"]
        return lambda: (condition._waiters.remove(waiter), waiter.release())
    for name, owner in innermost(frame):
        if name in CHILD_WAITS and getattr(owner, "returncode", 0) is None:
            owner.send_signal = lambda number: None  # Popen will miss the end of the child, whose id is then free
            return lambda: kill_tree(owner.pid)
        if name == "socket.readinto" and getattr(owner, "_sock", None) is not None:  # an answer over HTTP
            socket = sys.modules["socket"]
            return lambda: socket.socket.shutdown(owner._sock, socket.SHUT_RDWR)
        if name == "asyncio.base_events._run_once" and owner is not None:  # of asyncio.run
            return lambda: owner.call_soon_threadsafe(int)
    return int


def innermost(frame: FrameType | None) -> Iterator[tuple[str, Any]]:
    """Yields the full name and the self of each frame, up to the first that is not from a module that waits."""
    while frame is not None:
        module = frame.f_globals.get("__name__")
        if module not in ("subprocess", "socket", "ssl", "selectors", "asyncio.base_events"):
            return
        yield "%s.%s" % (module, frame.f_code.co_name), frame.f_locals.get("self")
        frame = frame.f_back
