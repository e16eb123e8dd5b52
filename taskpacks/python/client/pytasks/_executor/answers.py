"""Turns what a task has answered into results and exceptions.

This is the only place where a client unpickles. It gets only tasks that its own session has submitted."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import stat
import sys
import warnings
from concurrent.futures.process import BrokenProcessPool, _RemoteTraceback
from typing import Any, Callable, Dict, List, Optional, Tuple

from .._base import runtime
from .._base.conventions import is_inside
from .._base.notices import tell
from .._base.unread_calls import log
from .._checks.missed import Differences
from .._checks.process_state import check_assigned
from .._environment.versions import SEND_YOURS, explain_import
from .._program.pickling import Incompatible, Parcel, differences, load
from .._values.failures import TaskFailed, failure_of, is_usable
from .envelope import RECORD, Answer, Failure, handle_record, unseal

# Gets an error of pickle, "arguments" or "result", and a preview of the value. Returns the error for the caller.
Wrap = Callable[[BaseException, str, str], BaseException]


def answer_in(error: BaseException) -> Optional[Answer]:
    """Returns the answer of a task in which calls have failed. Returns None if the whole task has."""
    task = error._task if isinstance(error, TaskFailed) else {}
    described = (task.get("error") or {}).get("exception") or {}
    return unseal(described["answer"]) if task.get("reason") == "error" and "answer" in described else None


def broken_by(error: BaseException, why: str) -> BrokenProcessPool:
    broken = BrokenProcessPool("%s: %s: %s" % (why, type(error).__name__, error))
    broken.__cause__ = error
    return broken


def crash_in(error: BaseException, name: str) -> Optional[BrokenProcessPool]:
    """Returns the error of a local pool if a task has failed because its process has ended."""
    if not isinstance(error, TaskFailed) or error.reason != "crash":
        return None
    broken = BrokenProcessPool("A worker was terminated abruptly while it ran %s: %s" % (name, error))
    broken.__cause__ = error
    return broken


class Reader:
    """Reads the answers for one session."""

    def __init__(self, wrap: Wrap, needs_one_worker: Callable[[], bool], script: Callable[[], object]) -> None:
        """needs_one_worker reports whether the program may rely on all calls running in the same process."""
        self.wrap, self.needs_one_worker, self.script = wrap, needs_one_worker, script
        self.workers = 0  # how many have started
        self.has_one_initialized = False  # the pool has one worker, with an initializer
        self.differences = Differences()
        self.is_new = self.differences.is_new

    def read(
        self, answer: Answer, name: str, id: str, url: str
    ) -> Tuple[List[Any], Dict[int, BaseException], Optional[BaseException]]:
        """Returns the values, the errors by index, and the error that would break a local pool, if any. name is that
        of the function; id and url are those of the task."""
        show(answer.output)
        values, errors = answer.values, {}  # type: (List[Any], Dict[int, BaseException])
        fatal = None
        for index, value in enumerate(values):
            if type(value) is Parcel:
                try:
                    values[index] = load(value, is_worker=False)[0]
                except Incompatible as err:
                    values[index], errors[index] = None, err
                except BaseException as err:
                    fatal = broken_by(err, "The result of %s cannot be unpickled" % name)
                    values[index], errors[index] = None, fatal
                if value.versions:
                    answer.notes.setdefault("versions", []).extend(differences(value.versions, is_worker=False))
            elif type(value) is Failure:
                values[index], errors[index] = None, exception_of(value, id, url)
                explain_import(errors[index], self.script())
                if value.result:
                    errors[index] = self.wrap(errors[index], "result", value.result)
                elif value.is_fatal:
                    errors[index] = fatal = broken_by(errors[index], "A worker could not start %s" % name)
        try:
            self.warn(answer.notes, name)
        except Warning as err:  # the program has turned warnings into errors
            errors = {index: errors.get(index, err) for index in range(len(values))}
        return values, errors, fatal

    def warn(self, notes: Dict[str, Any], name: str) -> None:
        """Tells the program, once, about each reason why results may differ from local ones."""
        for difference in notes.get("versions", ()):
            if self.is_new(difference) and not difference.startswith("cloudpickle "):  # it either loads or fails
                warnings.warn("%s: its objects may be read wrongly, and results may differ. %s" % (
                    difference, SEND_YOURS,
                ), RuntimeWarning)
        of_files = dict(notes.get("files", ()), **{key: notes[key] for key in ["streams"] if key in notes})  # of 0.5.0
        for message in self.differences.messages(of_files, name) if of_files else ():
            warnings.warn(message, RuntimeWarning)
        for message in filter(self.is_new, notes.get("threads", ())):
            warnings.warn(message, RuntimeWarning)
        for address in notes.get("sockets", ()):
            if is_listening(address) and self.is_new("socket", name):
                warnings.warn(
                    "%s could not connect to %r, which is a socket of this machine, not of the cluster. What it would"
                    " have sent or received there is missing, such as the records of a callback: return the values, or"
                    " run these calls on this machine" % (name, address), RuntimeWarning
                )
        if "moved" in notes and self.is_new("moved", name):
            warnings.warn(
                "a result of %s has paths of a node, which cannot show the folder at %s: return relative paths, or"
                " return them as str or Path" % (name, notes["moved"]), RuntimeWarning
            )
        if "changed" in notes and self.is_new("changed", name):
            warnings.warn(
                "the calls of %s change an object that they share, such as a random generator, so the results depend on"
                " how they are divided into chunks, and may differ from those of a local pool: give each call an object"
                " or a seed of its own%s" % (name, notes["changed"]), RuntimeWarning
            )
        self.workers += "started" in notes
        if "started" in notes and self.workers == 1 and not runtime.current().id:
            check_assigned()
        if "started" in notes and self.workers > 1 and self.needs_one_worker() and self.is_new("worker"):
            warnings.warn(
                "%s ran in another process than the calls before it, although there is one worker at a time, so it did"
                " not see their changes to global variables: pass state as arguments, or set it in an initializer"
                % name, RuntimeWarning
            )
        if "resumed" in notes and (self.has_one_initialized or self.needs_one_worker()) and self.is_new("worker"):
            warnings.warn(
                "%s ran in a new process after results of an earlier start were reused, so it did not see what those"
                " calls had changed in their worker, such as a random generator: pass state as arguments, or give the"
                " run a new name" % name, RuntimeWarning
            )


def save_bytecode(files: Dict[str, bytes], root: str) -> None:
    """Saves what calls have compiled into a __pycache__ of the folder. Python, too, just replaces such files."""
    for name, content in files.items():
        path = os.path.normpath(os.path.join(root, name))
        try:
            if is_inside(path, root) and path.endswith(".pyc"):
                os.makedirs(os.path.dirname(path), exist_ok=True)
                with open("%s.%d" % (path, os.getpid()), "wb") as file:  # another program may be importing it
                    file.write(content)
                os.replace(file.name, path)
        except OSError as err:
            tell("a call has compiled %s, which cannot be saved here: %s" % (name, err))


def is_listening(address: Any) -> bool:
    """Reports whether this machine has a socket at an address. It does not connect, which might disturb the server."""
    try:
        if type(address) is tuple:
            family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        elif os.fsdecode(address).startswith("\0"):  # an abstract name of Linux
            family = getattr(socket, "AF_UNIX")
        else:
            return stat.S_ISSOCK(os.stat(address).st_mode)
        with socket.socket(family) as probe:
            probe.bind(address)
    except (AttributeError, OSError) as err:
        return getattr(err, "errno", None) == errno.EADDRINUSE
    return False


def exception_of(failure: Failure, id: str, url: str) -> BaseException:
    """Returns the program's own exception. If that is impossible, it returns a TaskFailed that says why."""
    why = "it cannot be pickled"
    for parcel in failure.parcels:
        try:
            error = load(parcel, is_worker=False)[0]
        except Exception as err:
            why = "%s: %s" % (type(err).__name__, err)
            continue
        if isinstance(error, BaseException):
            text = failure.described["traceback"] or "%s: %s\n" % (type(error).__name__, failure.described["message"])
            has_advice = isinstance(error, OSError) or "The task has no GPU" in failure.described["message"]
            advice = failure.described["message"].partition("%s. " % error)[2] if has_advice else ""
            if advice:
                vars(error).setdefault("__notes__", []).append(advice)  # Python prints them since 3.11
                text += advice + "\n"
            where = "See %s\n" % url if is_usable(url) else ""
            error.__cause__ = _RemoteTraceback('\n"""\n%s%s"""' % (text, where))  # type: ignore[arg-type]
            return error
    note = "This stands in for an exception of the class %s, which cannot be restored here: %s\n"
    described = dict(failure.described)
    described["traceback"] += note % (described["type"], why)
    stand_in: BaseException = failure_of({"id": id, "reason": "error", "error": described}, url)
    return stand_in


def show(output: List[Tuple[int, bytes]]) -> None:
    """Prints what the calls have printed, and logs what they have logged."""
    for fd, data in output:
        if fd == RECORD:
            try:
                handle_record(data)
            except Exception:
                log.exception("a handler or filter of logging has raised an exception")
            continue
        stream = sys.stdout if fd == 1 else sys.stderr
        # The program may have no such stream, or have closed it. The task's log has the text.
        with contextlib.suppress(AttributeError, OSError, ValueError):
            try:
                stream.write(data.decode())
            except UnicodeError:
                stream.flush()
                stream.buffer.write(data)
            stream.flush()
