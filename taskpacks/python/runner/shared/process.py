"""What the calls of a shared process have in common, and which parts of that each sees as its own: the standard
streams, the environment, the folders, and the variables of a script."""

from __future__ import annotations

import contextvars
import errno
import io
import os
import sys
import threading

from pytasks._base import patches

from ..base.errors import gpu_warnings
from ..checks.watcher import Watcher
from .call import SharedCall, running

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator

TOKEN = "PYTASKS_TOKEN"
OWN_VARIABLES = (b"PYTASKS_TOKEN", b"PYTASKS_TASK_ID", b"PYTASKS_ATTEMPT")  # the only ones that differ between calls


class SharedProcess:
    """Prepares the process for its calls. The node sends it only calls with the same secrets and settings."""

    def __init__(self, worker: Any) -> None:
        self.worker, self.pack = worker, worker.pack
        self.watcher: Watcher | None = None
        self.watching = threading.Lock()  # guards what the watcher knows about the whole process
        self.writes: Any = None  # a shared_written.SharedWrites; only applications have one
        self.folder = self.temporary = ""  # the working directory and TMPDIR; "" before the first call
        self.initial = {name: os.environb.pop(name) for name in OWN_VARIABLES if name in os.environb}
        self.lock = threading.Lock()  # guards the following
        self.prepared: set[str] = set()  # the task types that have run
        self.context: dict[contextvars.ContextVar[Any], Any] = {}  # what the settings have set

    def install(self) -> None:
        for fd, name in (1, "stdout"), (2, "stderr"):
            old, raw = getattr(sys, name), Output(fd, "w", closefd=False)
            new = io.TextIOWrapper(raw, old.encoding, old.errors, write_through=True)
            raw.name = old.name
            setattr(new, "mode", old.mode)
            patches.replace(sys, name, new)
            patches.replace(sys, "__%s__" % name, new)
        if self.pack.script:  # an installed pack does not expect the files of its callers
            self.watcher = CallWatcher(self.pack)
        variables = Variables(dict.items(getattr(os.environ, "_data")))
        variables.watcher = self.watcher
        for environ in os.environ, os.environb:
            patches.replace(environ, "_data", variables)

    def enter(self, request: dict[str, Any]) -> None:
        """Takes the folders and the environment from the first request."""
        if self.folder:
            return
        self.folder, self.temporary = request["dir"], request["tmp"]
        tempfile = sys.modules.get("tempfile")
        if tempfile is not None and tempfile.tempdir == os.environ.get("TMPDIR"):  # the pack has not chosen another
            setattr(tempfile, "tempdir", self.temporary)
        os.environ.update({name: value for name, value in request.get("env", {}).items() if name != TOKEN})
        os.environ.update(PYTASKS_NODE=request["node"], TMPDIR=self.temporary)
        if self.pack.workdir:
            self.pack.workdir.reset()
        else:
            os.chdir(self.folder)
        make_read_only(self.pack.workdir.root if self.pack.workdir else self.folder)
        if hasattr(self.pack, "watch_copy"):
            from .written_files import SharedWrites

            self.writes = SharedWrites(self.worker, self.pack.watch_copy())
        for stream in sys.stdout, sys.stderr:  # a buffer that the pack has added would mix the output of calls
            if isinstance(stream, io.TextIOWrapper) and not stream.closed:
                stream.reconfigure(write_through=True)

    def variables_for(self, request: dict[str, Any]) -> dict[bytes, bytes]:
        variables = dict(self.initial)
        variables[b"PYTASKS_TASK_ID"] = os.fsencode(request["id"])
        variables[b"PYTASKS_ATTEMPT"] = b"%d" % request["attempt"]
        if TOKEN in request.get("env", ()):
            variables[b"PYTASKS_TOKEN"] = os.fsencode(request["env"][TOKEN])
        return variables

    def prepare(self, call: SharedCall, settings: Any, task: Any) -> None:
        """Gives the modules their variables. Unlike Pack.prepare, it never takes any back, because other calls run."""
        if call.call.type not in self.prepared:
            with self.lock:
                if not self.prepared:
                    self.apply(call, settings, task)
                elif call.call.type not in self.prepared:
                    self.use_secrets(task)
                    if getattr(task, "is_adapter", False):  # it needs the project's folder, whichever task came first
                        self.pack.prepare(None, task)
                self.prepared.add(call.call.type)
        for variable, value in self.context.items():
            variable.set(value)
        if settings and "options" in settings:
            from pytasks._program import options

            options.apply(settings["options"])  # some libraries have them for each thread
        if self.watcher is not None:
            with self.watching:
                self.watcher.start(call.request)

    def apply(self, call: SharedCall, settings: Any, task: Any) -> None:
        if settings is not None:
            call.send('{"keeps_files":true}')  # the variables may refer to files in the arguments
        before = contextvars.copy_context()
        self.pack.prepare(settings, task)
        now = contextvars.copy_context()
        self.context = {name: value for name, value in now.items() if name not in before or before[name] is not value}

    def use_secrets(self, task: Any) -> None:
        if getattr(task, "secrets", None):
            from pytasks._program.state import statements_with

            statements = task.reads_secrets = statements_with(task.secrets, task.fn, self.pack.modules)
            if statements:
                self.pack.variables().use_secrets(statements, task.secrets)

    def messages(self, task: str, continues: bool) -> list[dict[str, Any]]:
        """Returns what the caller needs to find out whether a local call would have seen other files."""
        notes = None
        if self.watcher is not None and self.watcher.request is not None and not self.worker.forked:
            with self.watching:  # in a forked child, nobody may be left to release it
                notes = self.watcher.take(continues)
        return ([dict(notes, task=task)] if notes else []) + gpu_warnings


class Output(io.FileIO):
    """Standard output or standard error. What a call writes goes to its own log."""

    def write(self, data: Any) -> int:
        call = running.get()
        if call is None or call.worker.forked:
            return super().write(data)
        data = bytes(memoryview(data))
        call.log(data)
        call.check_stop()
        return len(data)


class Variables(dict):  # type: ignore[type-arg]
    """Replaces the dict inside os.environ. It lacks OWN_VARIABLES, and finds them in the running call."""

    watcher: Watcher | None

    def __missing__(self, name: bytes) -> bytes:
        call = running.get()
        if call is not None and name in call.variables:
            return call.variables[name]
        if self.watcher is not None:
            self.watcher.note_variable(sys._getframe().f_back, name)
        raise KeyError(name)

    def __iter__(self) -> Iterator[bytes]:
        if self.watcher is not None:
            self.watcher.note_variable(sys._getframe().f_back)
        return iter([*dict.keys(self), *own_variables()])

    def __len__(self) -> int:
        return super().__len__() + len(own_variables())

    def __setitem__(self, name: bytes, value: bytes) -> None:
        if name not in OWN_VARIABLES:
            return super().__setitem__(name, value)
        own_variables()[name] = value
        os.unsetenv(name)  # os.environ has set it for the whole process

    def __delitem__(self, name: bytes) -> None:
        if name not in OWN_VARIABLES:
            return super().__delitem__(name)
        del own_variables()[name]

    def __reduce__(self) -> Any:
        return dict, ({**dict(self.items()), **own_variables()},)


def own_variables() -> dict[bytes, bytes]:
    call = running.get()
    return {} if call is None else call.variables


def per_call(name: str) -> Any:
    """Returns a property whose value belongs to the running call."""

    def read(owner: object) -> Any:
        call = running.get()
        return None if call is None else call.watched.get(name)

    def write(owner: object, value: Any) -> None:
        call = running.get()
        if call is not None:
            call.watched[name] = value

    return property(read, write)


class CallWatcher(Watcher):
    """Keeps the notes of each call apart."""

    request, lookups, missed = per_call("request"), per_call("lookups"), per_call("missed")


def make_read_only(root: str) -> None:
    """Keeps calls from writing to the working directory. Two that use the same name would get each other's file."""
    for folder, _, names in os.walk(root):
        for path in [os.path.join(folder, name) for name in names]:
            if not os.path.islink(path):
                os.chmod(path, 0o444)
        os.chmod(folder, 0o555)
    if not os.access(root, os.W_OK):
        return
    inside = os.path.realpath(root) + os.sep

    def refuse_writes(event: str, args: Any) -> None:  # root may write anywhere
        if event == "open" and args[2] & (os.O_WRONLY | os.O_RDWR) or event == "os.mkdir":
            if not isinstance(args[0], int) and os.path.realpath(os.fsdecode(args[0])).startswith(inside):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), args[0])

    patches.add_audit_hook(refuse_writes)
