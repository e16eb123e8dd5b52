"""Runs one call on a user's machine for `pytasks task debug`, and opens pdb at its first exception.

It is an ordinary worker whose descriptor 3 is a file with one request. Nobody reads its frames."""

from __future__ import annotations

import bdb
import errno
import importlib
import json
import linecache
import os
import pdb
import re
import sys
import traceback
from pathlib import PurePath
from types import FrameType, TracebackType
from typing import Any, Dict, List, Optional

from pytasks._base import patches, runtime
from pytasks._environment.versions import SEND_YOURS

from .base import errors
from .base.folder_copy import FolderCopy, around
from .base.streams import Output
from .calls.process import exit_process
from .worker import Worker

# What could control a terminal, except for colours. The command line has the same rule, but pdb can only edit its lines
# if it gets the terminal itself.
CONTROLS = re.compile(rb"\x1b(?!\[[0-9;]*m)|[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f\x7f]|\xc2[\x80-\x9f]")
ASYNCIO = os.path.join(os.path.dirname(os.__file__), "asyncio", "")
# The audit events that change files. Their paths are among the first two arguments.
CHANGES = {"open", "os.mkdir", "os.remove", "os.rmdir", "os.rename", "os.link", "os.symlink", "os.truncate", "os.chmod",
           "os.utime", "shutil.rmtree", "sqlite3.connect"}
NOT_IN_COPY = "task debug has a copy of your folder, but this path leads to the original. Use a relative path"


class DebugWorker(Worker):
    is_debugging = True  # so the package pytasks uses the cluster that the user has remembered

    def __init__(self, pack: Any, advice: str) -> None:
        """advice says what to do if this Python lacks a package."""
        super().__init__(pack)
        self.advice = advice
        self.values: List[Any] = []  # what the call has returned or yielded
        if pack.folder_copy:
            link_settings()
            protect_originals(pack.folder_copy)

    def serve(self) -> Any:
        errors.observers.append(self.post_mortem)
        filter_output()
        return super().serve()

    def is_leftover(self) -> bool:
        return False  # there is no other call

    def stop(self, signum: int, frame: Optional[FrameType]) -> None:
        """Handles Ctrl-C. Only cancelling a coroutine shows where it waits."""
        if self.running and self.asyncio_task is not None and sys.gettrace() is None:
            super().stop(signum, frame)
        else:
            raise KeyboardInterrupt

    def checkpoints(self, call: runtime.Call) -> runtime.Checkpoints:
        return runtime.Checkpoints()  # as in a local call

    def encode_result(self, result: Any, continues: bool = False) -> Any:
        self.values.append(result)
        return super().encode_result(result, continues)

    def find_task(self, request: Dict[str, Any]) -> Any:
        try:
            task = super().find_task(request)
        except errors.PackError:
            for warning in self.pack.warnings:  # the file with the task may need a package
                say(warning)
            raise
        if type(task).__name__ == "CeleryTask":
            self.detach_celery(task.worker)
        return task

    def detach_celery(self, worker: Any) -> None:
        """Makes a Celery task run like a direct call. Its links, retries and states would change the real workflow."""

        def run(delivery: Any) -> str:
            args, kwargs, _ = delivery.message.payload
            delivery.task.push_request(delivery.request.request_dict, called_directly=True)
            self.values.append(delivery.task(*args, **kwargs))
            return "null"

        worker.is_ready = True  # receivers of worker_ready often send tasks
        setattr(importlib.import_module("pytasks.celery._worker").Delivery, "run", run)

    def move_globals(self) -> None:
        """Translates the paths that the import has set, as in OUT = "/home/ann/project/out". They do not come with the
        request, and on most nodes a mount makes them work."""
        inward = self.pack.folder_copy.inward
        names = {name for some in self.pack.modules.names.values() for name in some} & sys.modules.keys()
        for variables in (vars(sys.modules[name]) for name in names):
            for name, value in list(variables.items()):
                if (type(value) is str or issubclass(type(value), PurePath)) and inward.search(str(value)):
                    variables[name] = type(value)(inward.of_value(str(value)))

    def run_request(self, request: Dict[str, Any], *args: Any) -> Any:
        if self.pack.folder_copy:
            self.move_globals()
        frame = super().run_request(request, *args)
        if self.forked:
            return frame
        answer = json.loads(frame)
        if "error" in answer:  # an adapter has made it without an exception
            say("The task failed: %s: %s" % (answer["error"].get("type"), answer["error"].get("message")))
            exit_process(1, False)
        if "yielded" in answer:
            shown = repr(self.values)
        elif type(self.find_task(request)).__name__ == "CallTask":
            shown = self.values[0]["value"]
        else:
            shown = repr(self.values[0] if self.values else answer.get("result"))
        say("The task did not fail here. Its result:")
        print(errors.shorten(shown), file=sys.__stdout__)
        return frame

    def post_mortem(self, err: BaseException, described: Dict[str, Any]) -> None:
        """Shows an exception, opens pdb, and ends the process, so that no later call of a chunk runs."""
        if self.forked:
            return
        self.running = False
        sys.stdin, sys.stdout, sys.stderr = sys.__stdin__, sys.__stdout__, sys.__stderr__
        if isinstance(err, bdb.BdbQuit):  # "quit" at a breakpoint
            exit_process(1, False)
        frames = own_frames(err.__cause__ if isinstance(err, errors.ArgumentError) and err.__cause__ else err)
        summary = "%s: %s" % (described["type"], described["message"])
        if type(err).__name__ == "Incompatible":  # its message is written for a worker on a node
            frames, summary = None, summary.replace(SEND_YOURS, "").replace("the cluster", "this machine")
        say(described["traceback"].rstrip() if frames or isinstance(err, SyntaxError) else summary)
        if needs_other_python(err):
            say(self.advice)
        if frames is not None and not (self.importing and isinstance(err, ImportError)):
            for frame, _ in traceback.walk_tb(frames):  # a lambda arrives compiled, with the path that its sender has
                sent, own = frame.f_code.co_filename, frame.f_globals.get("__file__", "")
                if self.pack.modules.contains(own) and os.path.basename(sent) == os.path.basename(own):
                    linecache.cache[sent] = 0, None, linecache.getlines(own), sent
            debugger = pdb.Pdb()
            debugger.reset()
            debugger.interaction(None, frames)
        exit_process(1, False)


def link_settings() -> None:
    """Gives the temporary HOME the user's hidden files, which have settings, logins and caches. It must follow
    FolderCopy.link_from_home, which would otherwise write through these links."""
    own = os.environ["_PYTASKS_USER_HOME"]
    for name in os.listdir(own) if os.path.isdir(own) else ():
        link = os.path.join(os.environ["HOME"], name)
        if name.startswith(".") and not os.path.lexists(link):
            os.symlink(os.path.join(own, name), link)


def protect_originals(copy: FolderCopy) -> None:
    """Keeps Python code from changing the user's own folder and data through a path that was not translated."""
    originals, scratch = [os.path.realpath(path) for path in copy.paths], os.path.dirname(copy.top)

    def refuse(event: str, args: Any) -> None:
        if event in CHANGES and (event != "open" or args[2] & (os.O_WRONLY | os.O_RDWR | os.O_CREAT)):
            for path in (os.fsdecode(one) for one in args[:2] if isinstance(one, (str, bytes, os.PathLike))):
                if around(full := os.path.realpath(path), originals) and not around(full, [scratch]):
                    raise PermissionError(errno.EACCES, NOT_IN_COPY, path)

    copy.UNREACHABLE = NOT_IN_COPY
    patches.add_audit_hook(refuse)


def as_text(data: bytes) -> bytes:
    return CONTROLS.sub("\ufffd".encode(), data)


def filter_output() -> None:
    """Keeps what the task and pdb print from controlling the terminal."""
    write = Output.write

    def write_text(stream: Output, data: Any) -> Any:
        if not stream.isatty():
            return write(stream, data)
        write(stream, as_text(bytes(data)))
        return memoryview(data).nbytes

    setattr(Output, "write", write_text)


def own_frames(err: BaseException) -> Optional[TracebackType]:
    """Returns the traceback without the frames of the runner, pytasks, importlib and asyncio."""
    kept = None
    for frame, line in reversed(list(traceback.walk_tb(err.__traceback__))):
        if not frame.f_code.co_filename.startswith((errors.FOLDER, "<frozen importlib", ASYNCIO)):
            kept = TracebackType(kept, frame, frame.f_lasti, line)
    return kept


def needs_other_python(err: BaseException) -> bool:
    """Reports whether an exception or its cause may be due to the packages or the version of this Python."""
    return any(
        isinstance(one, (ImportError, SyntaxError, errors.PackError)) or type(one).__name__ == "Incompatible"
        for one in (err, err.__cause__)
    )


def say(text: str) -> None:
    print(as_text(text.encode(errors="backslashreplace")).decode(), file=sys.__stderr__)
