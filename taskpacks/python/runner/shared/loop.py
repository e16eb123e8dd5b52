"""The event loop on which the async calls of a shared process run, and who blocks it."""

from __future__ import annotations

import _thread
import asyncio
import concurrent.futures
import contextvars
import mmap
import os
import signal
import sys
import time
import types
from typing import Any, Callable, Coroutine

from pytasks import TaskStopped
from pytasks._base import patches, runtime
from pytasks._program import hooks

from ..calls import protocol
from ..calls.loops import cancel_all, event_loop
from ..calls.process import exit_process
from .call import SharedCall, running
from .stop import is_safe

BLOCKS = 0.1  # a step of the loop that takes longer blocks it, in seconds
LONG = 1.0  # a step that takes longer gets a note in the log, in seconds
SPARE_THREADS = 32  # for asyncio.to_thread, in addition to one for each call
SLOT = ".pytasks-loop"  # package process reads this file in the folder for temporary files
NOTE = (
    "pytasks: this call has blocked the event loop for %.1f s, and with it all async calls of its process. Await what"
    " waits, or move it to asyncio.to_thread, or make the task an ordinary function.\n"
)


class Loop:
    """The event loop of the main thread."""

    def __init__(self, worker: Any) -> None:
        self.worker, self.loop, self.thread = worker, event_loop(), _thread.get_ident()
        self.is_stopping = False
        self.tasks: set[asyncio.Task[None]] = set()  # the loop has only weak references to them
        self.running: SharedCall | None = None  # the call of the current step
        self.step_began = 0.0  # 0 between steps
        self.blocked = 0.0  # for how long steps have blocked the loop in all, in seconds
        # The number of that call, for the node: it must know whom to blame when C code keeps all threads from running.
        with open(os.path.join(worker.process.temporary, SLOT), "w+b", buffering=0) as file:
            file.write(bytes(4))
            self.slot = memoryview(mmap.mmap(file.fileno(), 4)).cast("I")
        self.loop.set_default_executor(concurrent.futures.ThreadPoolExecutor(worker.concurrency + SPARE_THREADS))
        self.watch_tasks()
        self.watch_steps()
        signal.signal(signal.SIGINT, self.interrupted)

    def watch_tasks(self) -> None:
        """Lets each call know the asyncio tasks that it creates."""
        create: Any = self.loop.get_task_factory() or (lambda loop, code, **more: asyncio.Task(code, loop=loop, **more))

        def create_task(loop: Any, coroutine: Any, **options: Any) -> Any:
            task, call = create(loop, coroutine, **options), running.get()
            if call is not None:
                call.add_helper(task)
            return task

        self.loop.set_task_factory(create_task)

    def watch_steps(self) -> None:
        """Measures the steps of the loop. asyncio has no public way to do that outside its debug mode."""
        original, now = getattr(asyncio.Handle, "_run"), time.monotonic

        def _run(handle: Any) -> None:
            if handle._loop is not self.loop or self.worker.forked:
                return original(handle)  # type: ignore[no-any-return]
            call = self.running = handle._context.get(running)
            self.slot[0] = 0 if call is None else call.number
            began = self.step_began = now()
            try:
                original(handle)
            finally:
                seconds = now() - began
                if seconds > BLOCKS:
                    self.count_block(call, seconds)
                self.running, self.step_began, self.slot[0] = None, 0.0, 0

        patches.replace(asyncio.Handle, "_run", _run)  # wrap would cost each step another call

    def count_block(self, call: SharedCall | None, seconds: float) -> None:
        self.blocked += seconds
        if call is not None:
            if seconds > LONG > call.blocked:
                call.log((NOTE % seconds).encode())
            call.blocked += seconds

    def step_seconds(self) -> float:
        began = self.step_began
        return time.monotonic() - began if began else 0.0

    def blocker(self) -> SharedCall | None:
        """Returns the call that blocks the loop right now, if one does."""
        return self.running if self.step_seconds() > BLOCKS else None

    def holds_up(self, call: SharedCall) -> bool:
        """Reports whether other calls have blocked the loop for a tenth of this one's time, and for longer than it."""
        own, others = call.blocked, self.blocked - call.held_up - call.blocked
        if self.blocker() is call:
            own += self.step_seconds()
        elif self.blocker() is not None:
            others += self.step_seconds()
        return call.is_on_loop and others > max(own, (time.monotonic() - call.arrived) / 10)

    def run(self) -> None:
        while not self.is_stopping:  # the pack's code may stop the loop
            try:
                self.loop.run_forever()
            except (SystemExit, KeyboardInterrupt):  # of an asyncio task, whose call gets it when it awaits the task
                if self.worker.forked:
                    raise

    def stop(self) -> None:
        self.is_stopping = True
        self.loop.call_soon_threadsafe(self.loop.stop)

    def close(self) -> None:
        cancel_all(self.loop)

    # ---- Calls ----

    def start(self, call: SharedCall, context: contextvars.Context) -> None:
        self.schedule(call, lambda: self.run_call(call), context)

    def schedule(self, call: SharedCall, code: Callable[[], Coroutine[Any, Any, None]], context: Any) -> None:
        def create() -> None:
            task = self.loop.create_task(code())
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)

        call.is_on_loop, call.held_up = True, self.blocked
        context.run(self.loop.call_soon_threadsafe, create)

    async def run_call(self, call: SharedCall) -> None:
        if not call.begin():
            return
        task = self.worker.pack.tasks[call.call.type]
        try:
            frame = await self.run_with_hooks(call, task)
        except BaseException as err:
            frame = call.describe(err, task)
        if self.worker.forked:
            exit_process(0, True)
        if self.step_seconds() > LONG > call.blocked:  # after this step, the call has no log
            call.log((NOTE % self.step_seconds()).encode())
            call.blocked = LONG
        call.finish(frame)

    async def run_with_hooks(self, call: SharedCall, task: Any) -> str:
        start, has_hooks = call.prepare(task), False
        around = hooks.around(call.call)
        try:
            with around:
                has_hooks = bool(around.running)
                return await self.run_task(call, task, start)
        finally:
            if has_hooks:  # they may have submitted tasks, too
                await self.end_call(call)

    async def run_task(self, call: SharedCall, task: Any, start: Callable[[], Any]) -> str:
        try:
            code = start()
            if isinstance(code, types.AsyncGeneratorType):
                await self.stoppable(call, protocol.send_async_items(code, call.send_item))
                return protocol.YIELDED
            result = await self.stoppable(call, code)
        finally:
            await self.end_call(call)
        return protocol.result_frame(task, result, call.encode)

    async def stoppable(self, call: SharedCall, coroutine: Any) -> Any:
        """Awaits the pack's code, which a stop cancels."""
        if call.stopped_at is not None:
            coroutine.close()
            raise TaskStopped("the task was stopped")
        call.asyncio_task = asyncio.current_task()
        try:
            return await hooks.around_coroutine(coroutine)
        except asyncio.CancelledError as err:
            if call.stopped_at is None:
                raise  # the task cancelled itself
            raise TaskStopped("the task was stopped").with_traceback(err.__traceback__) from None
        finally:
            call.asyncio_task = None

    async def end_call(self, call: SharedCall) -> None:
        """Waits until the cluster has the tasks that the call has submitted. That blocks, so it gets a thread."""
        if not call.queues or self.worker.forked:
            runtime.end_call()
            return
        has_failed, context = sys.exc_info()[1] is not None, contextvars.copy_context()
        # The work is handed over outside the call, so that a stop does not cut it short.
        await contextvars.Context().run(self.loop.run_in_executor, None, context.run, end_in_thread, has_failed)

    def wait(self, call: SharedCall, coroutine: Any) -> Any:
        """Runs a coroutine for a call in a thread, and returns its result."""
        outcome: list[Any] = []
        done = _thread.allocate_lock()

        async def run() -> None:
            call.announce()
            try:
                outcome[:] = await self.stoppable(call, coroutine), None
            except BaseException as err:
                outcome[:] = None, err
            done.release()

        done.acquire()
        call.leave_strand()  # from now on, a stop cancels the coroutine instead
        self.schedule(call, run, contextvars.copy_context())
        done.acquire()
        call.is_on_loop = False
        if outcome[1] is not None:
            raise outcome.pop()
        return outcome[0]

    # ---- Stopping ----

    def cancel(self, call: SharedCall) -> None:
        def cancel() -> None:
            if call.asyncio_task is not None:
                call.asyncio_task.cancel()

        self.loop.call_soon_threadsafe(cancel)

    def must_interrupt(self) -> bool:
        """Reports whether a stopped call blocks the loop. Steps after the stop get time to clean up."""
        call = self.running
        if call is None or call.stopped_at is None:
            return False
        return self.step_seconds() > (BLOCKS if self.step_began < call.stopped_at else LONG)

    def interrupt(self) -> None:
        """Raises TaskStopped in the main thread if that is necessary. Another thread calls this."""
        if self.must_interrupt():
            signal.pthread_kill(self.thread, signal.SIGINT)

    def interrupted(self, number: int, frame: types.FrameType | None) -> None:
        if frame is not None and is_safe(frame) and not frame.f_globals.get("__name__", "").startswith("asyncio"):
            self.check_stop()

    def check_stop(self) -> None:
        call = self.running
        if call is not None and _thread.get_ident() == self.thread and self.must_interrupt():
            self.step_began = time.monotonic()
            if call.asyncio_task is asyncio.current_task(self.loop):
                call.asyncio_task = None  # it must not be cancelled again while it cleans up
            raise TaskStopped("the task was stopped")


def end_in_thread(has_failed: bool) -> None:
    try:
        if has_failed:
            raise TaskStopped  # end_call looks whether there is an exception
    except TaskStopped:
        runtime.end_call()
    else:
        runtime.end_call()
