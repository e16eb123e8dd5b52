"""Keeps the state of the process the same for every call: streams, environment, settings and threads."""

import _locale
import _signal  # the module signal only adds enums, which are slow to create
import errno
import fcntl
import gc
import io
import os
import resource
import sys
import threading
import time

from pytasks._base import patches
from pytasks._base.frames import ThreadFrames
from pytasks._checks.written_files import WrittenFiles

from ..base.errors import gpu_warnings
from ..base.streams import Output, flush

# If the pack imports resource, it is in sys.modules again. Only then must limits be restored.
del sys.modules["resource"]

FIRST_LOCALE = _locale.setlocale(_locale.LC_ALL, None)
SIGNALS = [getattr(_signal, "SIG" + name) for name in "HUP INT USR1 USR2 PIPE ALRM TERM CHLD".split()]
FILE_ENCODING = sys.getfilesystemencoding()


def read_settings():
    """Returns the settings that a task can change for its whole process, in the order of SETTERS."""
    multiprocessing, socket = sys.modules.get("multiprocessing"), sys.modules.get("socket")
    return (
        list(sys.path),
        list(sys.argv),
        list(map(_signal.getsignal, SIGNALS)),
        sys.getrecursionlimit(),
        sys.gettrace(),
        sys.getprofile(),
        gc.isenabled(),
        _locale.setlocale(_locale.LC_ALL, None) if "locale" in sys.modules else FIRST_LOCALE,
        multiprocessing and multiprocessing.get_start_method(allow_none=True),
        socket and socket.getdefaulttimeout(),
    )


SETTERS = [
    lambda was: sys.path.__setitem__(slice(None), was),
    lambda was: setattr(sys, "argv", list(was)),
    lambda was: list(map(_signal.signal, SIGNALS, was)),
    sys.setrecursionlimit,
    sys.settrace,
    sys.setprofile,
    lambda was: gc.enable() if was else gc.disable(),
    lambda was: _locale.setlocale(_locale.LC_ALL, was),
    lambda was: sys.modules["multiprocessing"].set_start_method(was, force=True),
    lambda was: sys.modules["socket"].setdefaulttimeout(was),
]


class ProcessState:
    """Restores what a call may have changed in the process, so that the next call finds it
    unchanged. If writing a setting is as fast as reading it, the setting is written without a
    comparison."""

    def __init__(self, worker):
        self.worker = worker
        worker.process = self
        self.written = WrittenFiles()
        self.lost_files = None  # those that the call has written and not returned, once they are known
        self.watcher = None
        if worker.pack.script:  # an installed pack does not expect the files of its callers
            from ..checks.watcher import Watcher

            self.watcher = Watcher(worker.pack)
        self.why_retired = ""
        # True in a worker that belongs to one Executor. As in a local pool, what its initializer sets must last.
        self.keeps_changes = False
        self.start = ""  # the folder of the last call
        self.files = [fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 100) for fd in range(3)]  # copies of descriptors 0 to 2
        for fd, name in (1, "stdout"), (2, "stderr"):
            old = getattr(sys, name)
            raw = Output(fd, "w", closefd=False)
            new = io.TextIOWrapper(raw, old.encoding, old.errors, write_through=True)
            raw._worker, raw.name, new.mode = worker, old.name, old.mode
            patches.replace(sys, name, new)
            patches.replace(sys, "__%s__" % name, new)

    def save(self):
        """Records the state of the process after the pack was imported."""
        self.environ = os.environ
        self.env = dict(os.environ._data)  # the raw bytes, which take only a microsecond to compare
        self.initial = dict(os.environ)
        self.call_variables = {}  # the environment variables of the last call
        self.streams = sys.stdin, sys.stdout, sys.stderr
        self.settings = read_settings()
        self.priority = None  # the node sets it after the start, at the latest before the first call
        self.threads = set(threading.enumerate())
        self.busy = []  # threads of the last call that are still working
        self.umask = os.umask(0o077)
        os.umask(self.umask)
        numbers = {getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")}
        self.limits = {number: resource.getrlimit(number) for number in numbers}
        tempfile = sys.modules.get("tempfile")
        # Each call has its own folder for temporary files, unless the pack has chosen another one.
        self.moves_tempdir = tempfile is None or tempfile.tempdir in (None, os.environ.get("TMPDIR"))
        pack = self.worker.pack
        self.project = pack.watch_copy() if hasattr(pack, "watch_copy") else None  # only applications have one
        if self.project:
            self.project.watch_source()
        self.restore()

    def start_call(self, request, workdir):
        if self.priority is None:
            self.priority = os.getpriority(os.PRIO_PROCESS, 0)
        copy = self.worker.pack.folder_copy
        chosen = self.chosen_folder() if self.keeps_changes and not copy else None
        if workdir:
            workdir.reset()
        if copy:
            copy.enter(request["cwd"], self.keeps_changes)
        elif chosen or not workdir:
            os.chdir(chosen or request["dir"])
        self.start = workdir.root if workdir else request["dir"]
        self.written.start_call(request["dir"], workdir)
        variables = {
            "PYTASKS_TASK_ID": request["id"],
            "PYTASKS_ATTEMPT": str(request["attempt"]),
            "PYTASKS_NODE": request["node"],
            "TMPDIR": request["tmp"],
            **request.get("env", {}),
        }
        for name in self.call_variables.keys() - variables.keys():
            if name in self.initial:  # the last call has replaced a variable of the node or the pack
                variables[name] = self.initial[name]
            else:
                os.environ.pop(name, None)
                self.env.pop(os.fsencode(name), None)
        for name, value in variables.items():
            if self.call_variables.get(name) != value:
                key, raw = name.encode(FILE_ENCODING, "surrogateescape"), value.encode(FILE_ENCODING, "surrogateescape")
                os.putenv(key, raw)
                self.environ._data[key] = self.env[key] = raw  # os.environ would encode both again
                if os.environ is not self.environ:
                    os.environ[name] = value
        self.call_variables = variables
        if self.moves_tempdir and "tempfile" in sys.modules:
            sys.modules["tempfile"].tempdir = request["tmp"]
        self.lost_files = None
        if self.watcher:
            self.watcher.start(request)

    def file_notes(self, continues=False):
        """Returns what the caller needs to find out whether a local call would have seen or left other files."""
        if not self.watcher or self.watcher.request is None:
            return {}
        notes = self.watcher.take(continues)
        if gpu_warnings and self.keeps_changes:  # for a @task, see messages
            notes["gpu"] = gpu_warnings
        if not continues:
            self.lost_files = self.written.names()
        return dict(notes, written=self.lost_files) if self.lost_files else notes

    def messages(self, task, continues):
        """Returns the file_notes of a @task, as messages for its result or its next item."""
        notes = self.file_notes(continues)
        return ([dict(notes, task=task)] if notes else []) + ([] if self.keeps_changes else gpu_warnings)

    def chosen_folder(self):
        """Returns the working directory, if the code has changed it to one that outlasts the call."""
        try:
            folder = os.getcwd()
        except OSError:
            return None
        return None if (folder + os.sep).startswith(self.start + os.sep) else folder

    def retire(self, why):
        """Makes the running call the last one of this process."""
        self.why_retired = why

    def finish_call(self):
        """Restores the standard streams. Returns "", or why this process cannot run another
        call."""
        # A wrapper closes our stream when Python deletes it. So no variable may keep it until the check below.
        flush({sys.stdout, sys.stderr, *self.streams[1:]})
        if not self.keeps_changes:
            sys.stdin, sys.stdout, sys.stderr = self.streams
        if self.watcher and self.watcher.request is not None:  # it has no result, so only its log can tell
            request, self.watcher.request = self.watcher.request, None
            self.watcher.outside.take(request)
        self.written.log(self.files[2], self.lost_files)
        if self.project:
            self.project.log(self.files[2], self.written.returned_paths)
        try:
            stdin, stdout, stderr = self.streams
            if stdin.closed or stdout.closed or stderr.closed:
                return "a standard stream is closed"
        except ValueError as err:  # "underlying buffer has been detached"
            return str(err)
        return (self.check_threads() if threading.active_count() > 1 else "") or self.why_retired

    def restore(self):
        """Restores the process to the state that save recorded."""
        if self.keeps_changes:
            _signal.signal(_signal.SIGINT, self.worker.stop)  # many initializers ignore it, but it stops a call
            return
        for fd, file in enumerate(self.files):
            os.dup2(file, fd)
        os.set_blocking(1, True)  # some programs make it non-blocking, and then printing a long text fails
        os.umask(self.umask)
        os.environ = self.environ
        if os.environ._data != self.env:
            for name in [name for name in os.environ._data if name not in self.env]:
                del os.environb[name]
            os.environb.update(self.env)
            time.tzset()
        settings = read_settings()
        if settings != self.settings:
            for write, now, was in zip(SETTERS, settings, self.settings):
                if now != was:
                    write(was)
        if self.priority not in (None, os.getpriority(os.PRIO_PROCESS, 0)):
            os.setpriority(os.PRIO_PROCESS, 0, self.priority)
        if "resource" in sys.modules:
            for number, was in self.limits.items():
                if resource.getrlimit(number) != was:
                    resource.setrlimit(number, was)
        if self.worker.loop is not None:
            sys.modules["asyncio"].set_event_loop(self.worker.loop)  # asyncio.run in the task removes it

    def check_threads(self):
        """Looks for threads that the call has left running. Returns "", or why this process cannot
        run another call.

        Threads that wait for work, as in an executor, may stay. So may daemon threads that are
        working, because many modules have them, but their output is discarded. Any other working
        thread ends the process."""
        executors = getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", {})
        for _ in range(10):
            with ThreadFrames():
                frames = sys._current_frames()
                left = [thread for thread in threading.enumerate() if thread not in self.threads]
                at_work = [one for one in left if not is_waiting(frames.get(one.ident), executors.get(one))]
                self.worker.muted_threads = set(at_work)
                # In Python 3.8, the threads of executors are daemons.
                self.busy = [thread for thread in at_work if not thread.daemon or thread in executors]
                self.busy += [thread for thread in left if has_new_work(frames.get(thread.ident), at_work)]
            if not self.busy:
                return self.wait_for_prints(at_work)
            time.sleep(0.001)  # maybe the thread is about to end
        return "the thread %s is still working" % self.busy[0].name

    def wait_for_prints(self, threads):
        """Waits until threads have finished what they began to print before they were muted.
        Otherwise it could end up in the log of the next call. Returns "", or why this process cannot
        run another call."""
        begun = dict(self.worker.prints)
        for thread in threads:
            tries = 0
            while thread.ident in begun and self.worker.prints.get(thread.ident) is begun[thread.ident]:
                if tries == 100:
                    return "the thread %s is still printing" % thread.name
                tries += 1
                time.sleep(0.001)
        return ""

    def wait_for_threads(self):
        """Waits for the threads that finish_call found working. The node allows one second for
        this."""
        for thread in self.busy:
            thread.join()


# The functions in which threads wait for work, by module. Other functions there do not wait, for
# example threading.current_thread, which logging calls for each line.
WAITING = {
    "threading": ("wait", "join", "_wait_for_tstate_lock"),
    "concurrent.futures.thread": ("_worker",),
    "multiprocessing.pool": ("worker", "_handle_tasks", "_handle_results"),
}


def is_waiting(frame, work):
    """Reports whether a thread waits, without a timeout, for another thread to wake it. frame is
    the thread's innermost frame. work is the queue of its executor, or None."""
    if frame is None:
        return True  # the thread has ended
    functions = WAITING.get(frame.f_globals.get("__name__"), ())
    if frame.f_code.co_name not in functions or frame.f_locals.get("timeout") is not None:
        return False
    # A thread to which the call has just given work looks idle until it gets the CPU.
    if work is not None and not work.empty():
        return False
    try:
        executor = frame.f_locals.get("executor_reference", lambda: None)()
        if executor is not None and executor._idle_semaphore._value < len(executor._threads):
            return False  # since Python 3.13, the queue is empty as soon as a thread is chosen
        waiter = frame.f_locals.get("waiter")  # of Condition.wait
        return waiter is None or waiter in frame.f_locals["self"]._waiters
    except AttributeError:
        return True  # a new version of Python may have other names


def has_new_work(frame, at_work):
    """Reports whether a multiprocessing.pool.ThreadPool has work that none of its threads has begun yet.
    frame is the innermost frame of the thread that distributes the work."""
    if frame is None or frame.f_globals.get("__name__") != "multiprocessing.pool":
        return False
    if frame.f_code.co_name != "_handle_tasks":
        return False
    work, threads = frame.f_locals.get("cache"), frame.f_locals.get("pool", ())
    return bool(work) and not any(thread in at_work for thread in threads)


def exit_process(status, forked):
    """Ends the process without waiting for threads that the pack's code has left running."""
    import atexit

    try:
        if not forked:
            atexit._run_exitfuncs()
    except BaseException:
        sys.excepthook(*sys.exc_info())
    flush([sys.stdout, sys.stderr])
    os._exit(status)


def keep_truncate_working():
    """Before Linux 6.2, the sandbox has to refuse truncate(2). It allows the same for a file that is open."""
    try:
        os.truncate("", 0)
    except OSError as err:
        if err.errno == errno.ENOSYS:
            patches.wrap(os, "truncate", truncate)


def truncate(original, path, length):
    if isinstance(path, int):
        return os.ftruncate(path, length)
    fd = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    try:
        os.ftruncate(fd, length)
    finally:
        os.close(fd)
