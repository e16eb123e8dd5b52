"""Runs the calls that the node sends, and answers with their results."""

import _signal
import contextvars
import os
import sys
import threading
import time
import types

from pytasks import TaskStopped
from pytasks._base import runtime
from pytasks._program import hooks
from pytasks._source.exact_default import is_exact_folder
from pytasks._values.plain import SIMPLIFIERS, to_json

from .base import logs
from .base.channel import Channel, StackThread
from .base.errors import ArgumentError, PackError, describe_error
from .base.timing import timing
from .calls import protocol
from .calls.process import ProcessState
from .checks import slow_start
from .packs.pack import Task
from .values.params import is_exact
from .values.results import Results

call_of_context = contextvars.ContextVar("pytasks_call")  # the call that started the running coroutine or asyncio task


class Worker(runtime.Runtime):
    """Runs one call after the other in the main thread. It is also what the package pytasks knows of this process."""

    importing = True  # until the pack has been loaded
    is_exact = False  # the pack's default for its tasks

    def __init__(self, pack):
        self.pack = pack
        self.channel = None
        self.lock = threading.Lock()  # held while a thread writes to the channel
        self.main_thread = threading.get_ident()
        self.forked = False  # True in a child process that the pack's code forked
        self.is_forking = False  # True while a template forks a worker

        self.call = None  # the running call
        self.request = None  # as the node has sent it
        self.folder = None  # its working directory
        self.results = None  # writes what it returns or yields
        self.own_checkpoints = None  # None until it uses them
        self.running = False  # True while the pack's code runs and stop may interrupt it
        self.writing = False  # True while the main thread writes a frame, which stop must not interrupt
        self.stop_pending = False  # stop was called while writing was True
        self.helper = 0  # the child process that the node lets stay
        self.import_seconds = None  # of the pack; None once the first call has ended

        self.loop = None  # the event loop for all async functions; None before the first one
        self.asyncio_task = None  # the asyncio task of the running call
        self.muted_threads = set()  # threads that an earlier call left running
        self.prints = {}  # for each thread that is printing: an object that stands for this print, by thread id
        self.wait_lock = threading.Lock()  # held while a thread tells the node of a wait, or reads a reply
        self.waits = 0  # the threads of the call that wait for other tasks; guarded by wait_lock

    def install(self):
        """Connects the package pytasks to this process, and makes it possible to import the pack."""
        runtime.runtime = self
        SIMPLIFIERS["pathlib.PurePath"] = lambda path: protocol.simplify_path(path, self.folder), "str"
        self.pack.modules.install()

    def add_task(self, definition):
        self.pack.add(Task(self.pack, definition))

    def waiting(self):
        return Waiting(self)

    def checkpoints(self, call):
        if call is not self.call or self.is_leftover():
            return super().checkpoints(call)
        if self.own_checkpoints is None:
            from .calls.checkpoints import Alone

            with self.lock:
                if call is not self.call:
                    return super().checkpoints(call)
                self.own_checkpoints = self.own_checkpoints or Alone(self)
        return self.own_checkpoints

    def read_stack(self):
        from .calls import stack

        return self.pack.shorten_paths(stack.describe(self.main_thread, self.asyncio_task, self.pack.folder + os.sep))

    def stop(self, signum, frame):
        """Handles SIGINT: raises TaskStopped in the pack's code, at most once per call."""
        if self.writing:
            self.stop_pending = True
        elif self.running:
            self.running = False
            if self.asyncio_task is not None:
                interrupted = sys.modules["asyncio"].current_task(self.loop)
                if interrupted is not self.asyncio_task:
                    self.asyncio_task.cancel()
                    self.loop.call_soon_threadsafe(lambda: None)  # wakes up the loop
                if interrupted is None:  # the loop is idle, so there is no code that could get the exception
                    return
            raise TaskStopped("the task was stopped")

    def current(self):
        """Returns the call that the current code belongs to, or None between calls."""
        if threading.get_ident() == self.main_thread:
            return call_of_context.get(self.call)
        return self.call

    def is_leftover(self):
        """Reports whether an earlier call started the current code and left it running."""
        if self.forked:
            return False
        if self.current() is not self.call:
            return True
        return bool(self.muted_threads) and threading.current_thread() in self.muted_threads

    def progress(self, fraction, text, data=None):
        frame = protocol.progress_frame(fraction, text, data)
        if not self.forked:
            self.send(frame)

    def send_item(self, item):
        if not self.forked:
            copy, frame = self.pack.folder_copy, '{"item":%s}' % self.encode_result(item, continues=True)
            self.send(copy.outward.of_value(frame) if copy and copy.outward else frame)

    def send(self, frame):
        """Sends a frame, unless the call that the current code belongs to has ended."""
        in_main = threading.get_ident() == self.main_thread
        if in_main:
            self.writing = True
        try:
            with self.lock:
                if self.call is not None and not self.is_leftover():
                    self.channel.write(frame)
        finally:
            if in_main:
                self.writing = False
                if self.stop_pending:
                    self.stop_pending = False
                    self.stop(_signal.SIGINT, None)

    def after_fork(self):
        """Runs in a child process that the pack's code forked. The child must not talk to the
        node."""
        if self.is_forking:
            return
        self.channel.close()
        self.lock = threading.Lock()  # a thread that does not exist in the child may hold the old lock
        self.wait_lock = threading.Lock()
        self.forked, self.running, self.loop = True, False, None

    def serve(self):
        """Runs calls until the node closes the connection. Returns the exit status of the
        process."""
        if "_PYTASKS_CONCURRENCY" in os.environ:
            from .shared.worker import SharedWorker

            return SharedWorker(self.pack, int(os.environ.pop("_PYTASKS_CONCURRENCY"))).serve()
        self.channel, self.stack_pipes = Channel(3, 4), Channel(5, 6)
        self.echo_pipes = Channel(*range(8, 13) if os.environ.pop("_PYTASKS_ECHO", "") else ())
        self.stack_thread = StackThread(self.stack_pipes.fds, self.read_stack)
        os.register_at_fork(after_in_child=self.after_fork)
        _signal.signal(_signal.SIGINT, self.stop)
        process = ProcessState(self)
        logs.show_info()
        copy = self.pack.folder_copy
        began = time.monotonic()
        try:
            self.is_exact = is_exact_folder(self.pack.folder, self.pack.script)
            if "_PYTASKS_FORK" in os.environ:
                from .forks import template

                began += template.serve(self)
                self.stack_thread = StackThread(self.stack_pipes.fds, self.read_stack)
            if not self.pack.is_loaded:
                self.pack.load()
            hooks.worker_started()
        except BaseException as err:
            self.channel.write(to_json({"fatal": describe_error(self.pack, err, "the pack's import")}))
            return 1
        self.importing, self.import_seconds = False, time.monotonic() - began
        _signal.signal(_signal.SIGINT, self.stop)  # again, because the pack may have changed it
        process.save()
        timing.watch_imports()
        self.channel.write('{"ready":true}')
        while True:
            frame = self.next_request()
            if frame is None:
                process.wait_for_threads()
                hooks.worker_stopping()
                self.close_loop()
                return 0
            timing.begin()
            try:
                request = protocol.read_request(frame)
            except RecursionError:
                self.channel.write(protocol.error_frame(self.pack, ArgumentError("the arguments have too many levels")))
                continue
            if "resumed" in request:
                continue  # the last task was stopped in Waiting.__exit__, before it could read this
            if copy and copy.inward and "runs_code" not in request:
                request["args"] = copy.inward.of_value(request["args"])
            process.start_call(request, self.pack.workdir)
            answer = contextvars.copy_context().run(self.run_request, request, b'"$pytasks"' in frame)
            if self.forked:  # the task forked, and this is the child, which returned from the task as well
                return 0
            if copy and copy.outward:
                answer = copy.outward.of_value(answer)
            usage, self.import_seconds = timing.frame(), None
            why_spent = process.finish_call()
            helper = self.find_helper() if "multiprocessing.util" in sys.modules else self.helper
            with self.lock:
                if helper != self.helper:
                    self.helper = helper
                    self.channel.write('{"helper":%d}' % helper)
                if usage:
                    self.channel.write(usage)
                if why_spent:
                    self.channel.write(to_json({"spent": why_spent}))
                self.channel.write(answer)
            try:
                process.restore()  # after sending the result, so that it is not lost if this fails
            except PermissionError:  # only root can undo a lower priority
                return 0

    def find_helper(self):
        from .calls.helpers import settle

        return settle()

    def next_request(self):
        """Waits for the next request. While it waits, it runs the event loop, which keeps the
        pack's connections alive."""
        if self.loop is not None and not self.loop.is_closed():
            requests = self.channel.fds[0]
            self.loop.add_reader(requests, self.loop.stop)
            try:
                self.loop.run_forever()
            finally:
                self.loop.remove_reader(requests)
        return self.channel.read()

    def find_task(self, request):
        if request.get("runs_code") and not protocol.is_adapter(self.pack.tasks.get(request["task"])):
            from .adapters.executor import CallTask

            return CallTask(self)
        return protocol.find_task(self.pack, request["task"])

    def run_request(self, request, has_tags):
        """Runs a task and returns the frame with its result or error. has_tags is False if the request has none."""
        try:
            task = self.find_task(request)
        except PackError as err:
            return protocol.error_frame(self.pack, err)
        self.stop_pending, self.waits = False, 0
        self.folder, self.request = request["dir"], request
        self.call = protocol.call_of(request)
        call_of_context.set(self.call)
        self.results = Results(request, is_exact(task), self.process.written.returned)
        has_hooks = False
        try:
            try:
                self.running = True
                values = request["args"] or {}
                self.pack.prepare(values.get("$settings"), task)
                values.pop("$settings", None)
                around = hooks.around(self.call, protocol.is_adapter(task) or "runs_code" in request)
                with around:
                    has_hooks = bool(around.running)
                    return self.run_task(task, values, has_tags and request.get("tags"))
            finally:
                self.running = False
                if has_hooks:  # they may have submitted tasks, too
                    runtime.end_call()
        except BaseException as err:
            return protocol.error_frame(self.pack, err, task)
        finally:
            self.results.arguments = None  # the next call can reuse a mapping only if nothing refers to it
            # If another thread is in Waiting.__exit__, it must read its answer before the next request arrives.
            with self.wait_lock, self.lock:
                self.call = self.request = self.own_checkpoints = None

    def run_task(self, task, values, has_tags):
        try:
            try:
                if self.pack.laptop:
                    self.pack.laptop.check_arguments(values)
                timing.start_computing()
                result = protocol.start_task(task, values, has_tags, self.results)
                if isinstance(result, types.GeneratorType):
                    protocol.send_items(result, self.send_item)
                    return protocol.YIELDED
                if isinstance(result, types.AsyncGeneratorType):
                    self.run_coroutine(protocol.send_async_items(result, self.send_item))
                    return protocol.YIELDED
                if isinstance(result, types.CoroutineType):
                    result = self.run_coroutine(result)
            finally:
                runtime.end_call()
        finally:
            self.running = False
            _signal.setitimer(_signal.ITIMER_REAL, 0)  # cancels an alarm that the task may have set
        timing.stop_computing()
        is_first = self.import_seconds is not None
        if is_first and self.had_slow_start() and not {"keep_workers", "runs_code"} & task.options().keys():
            self.results.messages.append({"task": self.request["task"], "slow_start": True})
        return protocol.result_frame(task, result, self.encode_result)

    def had_slow_start(self):
        """Reports whether the program of the first call should hear of the option keep_workers."""
        if not self.pack.script or "parent" in self.request:
            return False
        return slow_start.is_slow(self.import_seconds + timing.imports)

    def encode_result(self, result, continues=False):
        """Returns a result as JSON. continues is True if the task is still running, and this is one of the
        items that it yields."""
        if self.pack.laptop:
            self.pack.laptop.check_result(result)
        text = self.results.write(result, continues)
        paths = self.results.files.paths
        if paths and not self.forked:
            self.send(to_json({"files": paths}))
        return text

    def run_coroutine(self, coroutine):
        """Runs a coroutine and returns its result. All calls share one event loop, because a lock,
        an HTTP client or a connection pool in a module variable only works in the loop where it was
        first used."""
        import asyncio

        if self.loop is None or self.loop.is_closed():
            from .calls.loops import event_loop

            self.loop = event_loop()
        self.asyncio_task = self.loop.create_task(hooks.around_coroutine(coroutine))
        try:
            return self.loop.run_until_complete(self.asyncio_task)
        except asyncio.CancelledError as err:
            if self.running:
                raise  # the task cancelled itself
            raise TaskStopped("the task was stopped").with_traceback(err.__traceback__) from None
        finally:
            self.asyncio_task = None
            if not self.running:
                self.close_loop()  # the call was stopped: let the asyncio tasks that it started clean up as well

    def close_loop(self):
        loop, self.loop = self.loop, None
        if loop is not None and not loop.is_closed():
            from .calls.loops import cancel_all

            cancel_all(loop)


class Waiting:
    """A context manager for code that waits for other tasks. Meanwhile, they may use the CPUs of the
    running task."""

    def __init__(self, worker):
        self.worker = worker

    def __enter__(self):
        """Tells the node that the running task waits, unless this code does not belong to that task."""
        worker, self.call = self.worker, None
        if worker.forked:
            return
        with worker.wait_lock:
            if worker.call is None or worker.is_leftover():
                return
            worker.waits += 1
            if worker.waits == 1:
                worker.send('{"waiting":true}')
            self.call = worker.call

    def __exit__(self, *_):
        """If no other thread of the task waits, this blocks until there are CPUs for it again."""
        worker = self.worker
        if self.call is None:
            return
        with worker.wait_lock:
            if worker.call is not self.call:
                return  # the call has ended
            worker.waits -= 1
            if worker.waits == 0:
                worker.send('{"waiting":false}')
                worker.channel.read()  # "resumed"
