"""Makes the threads and processes that a call starts belong to it, although other calls share its process. They get
its log and its token, and a stopped call has not ended before they have."""

from __future__ import annotations

import _thread
import os
import signal
import threading

from pytasks._base import patches

from .call import SharedCall, running

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

PIPE_SIZE = 64 << 10
POPEN_PARAMETERS = "args bufsize executable stdin stdout stderr preexec_fn close_fds shell cwd env".split()


def install() -> None:
    patches.wrap(threading.Thread, "start", start_thread)
    patches.wrap_on_import("concurrent.futures.thread", "ThreadPoolExecutor.submit", submit)
    patches.wrap_on_import("subprocess", "Popen.__init__", start_popen)
    patches.wrap_on_import("multiprocessing.process", "BaseProcess.start", start_process)
    patches.wrap(os, "system", system)
    adapt_fork()


# ---- Threads ----


def start_thread(original: Callable[[Any], None], thread: Any) -> None:
    call, run = running.get(), thread.run
    if call is None or thread.ident is not None:
        return original(thread)
    # A daemon may serve other calls, too. Any other thread is expected to end with its call.
    code = run if thread.daemon else stoppable(call, run)

    def run_for_call() -> None:
        del thread.run
        running.set(call)
        code()

    thread.run = run_for_call
    if not thread.name.startswith("pytasks"):  # ours end when they have delivered what the call has submitted
        call.add_helper(thread)
    original(thread)


def stoppable(call: SharedCall, function: Callable[[], Any]) -> Callable[[], Any]:
    """Makes a stop of the call reach a function that another thread runs. What begins after a stop cleans up."""

    def run() -> Any:
        try:
            call.enter_strand()
            return function()
        finally:
            call.leave_strand()

    return run if call.stopped_at is None else function


def submit(original: Any, pool: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """The threads of a ThreadPoolExecutor belong to no call. Each piece of work belongs to the one that submits it."""
    call = running.get()
    if call is None:
        return original(pool, function, *args, **kwargs)
    code = stoppable(call, lambda: function(*args, **kwargs))

    def work() -> Any:
        inner = running.set(call)
        try:
            return code()
        finally:
            running.reset(inner)

    outer = running.set(None)
    try:
        future = original(pool, work)
    finally:
        running.reset(outer)
    call.add_helper(future)
    return future


# ---- Processes ----


class ChildOutput:
    """A pipe from the processes of a call to its log. Its end also shows that all of them are gone."""

    def __init__(self, call: SharedCall) -> None:
        self.call, self.lock = call, _thread.allocate_lock()
        self.is_at_end = False
        self.source, self.sink = os.pipe()  # the sink is -1 once the call's code has returned; guarded by lock
        os.set_blocking(self.source, False)
        _thread.start_new_thread(self.run, ())  # threading needs locks that may be held before a fork

    def run(self) -> None:
        import select

        poller = select.poll()
        poller.register(self.source, select.POLLIN)
        while not self.is_at_end:
            poller.poll()
            self.forward()
        with self.lock:
            os.close(self.source)

    def forward(self) -> None:
        with self.lock:
            try:
                data = b"" if self.is_at_end else os.read(self.source, PIPE_SIZE)
            except BlockingIOError:
                return
            self.call.log(data)
            self.is_at_end = not data

    def open(self) -> int:
        """Returns a new descriptor for a child to write to."""
        with self.lock:
            return os.dup(self.sink) if self.sink >= 0 else os.open(os.devnull, os.O_WRONLY)

    def close(self) -> None:
        """Puts what the processes have written so far into the log."""
        with self.lock:
            sink, self.sink = self.sink, -1
        os.close(sink)
        self.forward()


def open_output(call: SharedCall) -> int:
    with call.lock:
        if call.output is None and call.has_returned:
            return os.open(os.devnull, os.O_WRONLY)
        call.output = call.output or ChildOutput(call)
    return int(call.output.open())


def call_of_parent() -> SharedCall | None:
    """Returns the running call, unless this is a forked process, which has the call's descriptors and variables."""
    call = running.get()
    return None if call is None or call.worker.forked else call


def start_popen(original: Callable[..., None], popen: Any, /, *args: Any, **options: Any) -> None:
    call = call_of_parent()
    if call is None or len(args) > len(POPEN_PARAMETERS) or options.keys() & POPEN_PARAMETERS[:len(args)]:
        return original(popen, *args, **options)
    options.update(zip(POPEN_PARAMETERS, args))
    if options.get("env") is None:
        options["env"] = dict(os.environ)
    output = open_output(call)
    try:
        redirected = [name for name in ("stdout", "stderr") if is_inherited(options.get(name))]
        options.update(dict.fromkeys(redirected, output))
        if not redirected and options.get("close_fds", True):
            options["pass_fds"] = (*options.get("pass_fds", ()), output)
        original(popen, **options)
    finally:
        os.close(output)
    call.add_helper(popen)


def is_inherited(stream: Any) -> bool:
    try:
        return stream is None or (stream if isinstance(stream, int) else stream.fileno()) in (1, 2)
    except (AttributeError, OSError, ValueError):
        return False  # Popen says what is wrong


def system(original: Callable[[Any], int], command: Any) -> int:
    if call_of_parent() is None:
        return original(command)
    import subprocess

    code = subprocess.call(os.fspath(command), shell=True, close_fds=False)
    return code << 8 if code >= 0 else -code  # as from wait(2)


def start_process(original: Callable[[Any], None], process: Any) -> None:
    original(process)
    call = call_of_parent()
    if call is not None:
        call.add_helper(process)


def adapt_fork() -> None:
    """Must be called after the worker has registered its own function, which sets forked."""
    outputs: dict[int, int] = {}  # for the child of each thread that is forking

    def before() -> None:
        call = call_of_parent()
        if call is not None:
            outputs[_thread.get_ident()] = open_output(call)

    def in_parent() -> None:
        if _thread.get_ident() in outputs:
            os.close(outputs.pop(_thread.get_ident()))

    def in_child() -> None:
        call, output = running.get(), outputs.pop(_thread.get_ident(), None)
        if call is None or output is None:
            return
        call.lock = threading.RLock()  # a thread that does not exist in the child may hold the old one
        for fd in 1, 2:
            os.dup2(output, fd)
        for name, value in call.variables.items():
            os.putenv(name, value)
        others = [other.output.sink for other in call.worker.calls.values() if other.output is not None]
        for fd in [output, *outputs.values(), *others]:  # or those calls would seem to have a process left
            if fd >= 0:
                os.close(fd)
        outputs.clear()

    os.register_at_fork(before=before, after_in_parent=in_parent, after_in_child=in_child)


def kill_tree(pid: int) -> None:
    """Kills a child process, and on Linux its descendants."""
    os.kill(pid, signal.SIGSTOP)  # so that it starts no more
    try:
        for thread in os.listdir("/proc/%d/task" % pid):
            with open("/proc/%d/task/%s/children" % (pid, thread)) as children:
                for child in children.read().split():
                    kill_tree(int(child))
    except OSError:
        pass  # those that are left keep the call's pipe open, and then the node ends the process
    os.kill(pid, signal.SIGKILL)
