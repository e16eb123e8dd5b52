"""The exceptions that callers of tasks get."""

import os
import re
import reprlib

from .._base import runtime, submitted, tracebacks
from .._base.json_text import loads
from .exceptions import allocate, find_class, find_own, is_sent, keep_shadowed, namespace
from .plain import decode_typed


class ClusterError(Exception):
    """The cluster did not accept a request, or no node answered.

    code is the error code of the API, such as "token_missing", or "" if no node answered. errors are
    the details that the API lists.
    """

    def __init__(self, message, code="", status=0, errors=None):
        super().__init__(message)
        self.code, self.status, self.errors = code, status, errors


class InvalidCall(ClusterError, TypeError):
    """The arguments or the options of a call do not fit the task."""


class RunCancelled(ClusterError):
    """Somebody has cancelled the run of a call, for example on the dashboard."""

    __module__ = "pytasks"

    @classmethod
    def of(cls, name: str) -> "RunCancelled":
        return cls("The run %s was cancelled." % name, "run_cancelled", 409)


def explain_type(err, request):
    """Returns a better error if the cluster has refused an argument because of its type: one that shows the value.
    Returns other errors as they are. request is the task as JSON."""
    fault = err.errors[0] if isinstance(err, InvalidCall) and err.errors else None
    if not isinstance(fault, dict) or fault.get("code") != "type" or not fault.get("param"):
        return err
    name = fault["param"]
    want, got = (re.sub(r"<class '(.*?)'>", r"\1", fault[key]) for key in ("want", "got"))
    kind, _, inside = got.partition(" at ")
    value = loads(request)["args"].get(name)
    text = "%s must be %s, " % (name, want)
    text += "but the value at %s is %s" % (inside, kind) if inside else "not %s" % reprlib.repr(value)
    if want == "pytasks.File" and isinstance(value, str):
        text += ": to send a file, write File(%s)" % reprlib.repr(value)
    return InvalidCall(text, err.code, err.status, err.errors)


class TaskFailed(Exception):
    """A task has failed. The error is also an instance of the classes of the exception that its code raised, as far
    as this program has loaded them, with the same args and attributes. So you can write "except ValueError".

    id is the task's id, and reason says in one word what happened, such as "error" or "timeout". type
    is the name of the exception's class on the cluster, and traceback is the text of its traceback. url is
    the address of the task's page on the dashboard. If an exception of the program's own class has attributes with
    these names, they are in the dict shadowed.
    """

    def __init__(self, task):
        error = task.get("error") or {}
        self.id, self.reason = task["id"], task.get("reason", "")
        self.type, self.traceback = error.get("type", ""), error.get("traceback", "")
        self._message = error.get("message") or ("" if self.type else "the task failed: %s" % self.reason)
        Exception.__init__(self, self._message)
        self.url, self._task, self._args = "", task, self.args

    def __str__(self):
        return self._message if self.args is self._args else Exception.__str__(self)  # programs may change args

    def __reduce__(self):
        return failure_of, (self._task, vars(self)["url"])


class RemoteTraceback(Exception):
    """The traceback of a task. It is the cause of a TaskFailed, so that Python prints both."""

    def __str__(self):
        return '\n"""\n%s"""' % self.args[0]


REASONS = {"timeout": "TimeoutError", "deadline": "TimeoutError", "memory": "MemoryError"}
# Classes that had another name in older Pythons. The node's Python may be newer than this one.
OLD_NAMES = {"TimeoutError": "socket.timeout", "re.PatternError": "re.error"}
classes = {}  # those that class_of has made, by name and bases


def class_of(name, bases, own=(), left_out=()):
    """Returns a subclass of TaskFailed and of the classes with the names in bases, as far as this program has them. own
    are further classes, and left_out the names of their attributes that have no value."""
    bases = [*bases, *(OLD_NAMES[base] for base in bases if base in OLD_NAMES)]
    found = (*own, *(cls for cls in dict.fromkeys(map(find_class, bases)) if cls not in (None, Exception)))
    if (name, found, left_out) not in classes:
        body = {"__module__": "pytasks", **(namespace(left_out) if own else {})}
        made, usable = TaskFailed, []
        for base in found:
            try:
                if not any(issubclass(other, base) for other in usable):
                    made = type(name, (TaskFailed, *usable, base), dict(body))
                    usable.append(base)
            except Exception:
                pass  # this version of Python cannot combine the two, or the class refuses subclasses
        classes[name, found, left_out] = made
    return classes[name, found, left_out]


def state_of(described):
    """Returns the args and attributes in the description of an exception, and the names of the missing attributes."""
    args, left_out = decode_typed(described["args"]), list(described.get("left_out", ()))
    attributes = {key: decode_typed(value) for key, value in described.get("attributes", {}).items()}
    for key, tree in described.get("exact", {}).items():
        from .exact import DecodeError, decode

        try:
            if key.isdigit():
                args[int(key)] = decode(tree)
            else:
                attributes[key] = decode(tree)
        except DecodeError:  # for example, this program lacks its class
            left_out.append(key)
    return args, attributes, tuple(key for key in left_out if is_sent(key, True) and not hasattr(Exception, key))


def rebuild(task, name, described, with_own):
    """Returns the exception of a task with its args and attributes. described comes from exceptions.describe.
    with_own says whether it may inherit from classes outside of the standard library."""
    args, attributes, left_out = state_of(described)
    members = [
        rebuild({**task, "error": member}, member["type"], member, with_own)
        for member in described.get("exceptions", ())
    ]
    own = tuple(filter(None, map(find_own, described.get("own", ())))) if with_own else ()
    bases = [base for base in described["classes"] if members or base != "ExceptionGroup"]
    cls = class_of(name, bases, own, left_out if own else ())
    is_group = members and any(base.__name__ == "BaseExceptionGroup" for base in cls.__mro__)
    if is_group:
        args = [args[0], members]
    error = allocate(cls, *(args if is_group else ()))
    TaskFailed.__init__(error, task)
    if members and not is_group:  # before Python 3.11
        error.exceptions = tuple(members)
    error.args = args
    error._args = error.args
    for key, value in attributes.items():
        # The attributes of TaskFailed come first. Only the reason of a UnicodeError is built into Python.
        if key == "reason" and isinstance(error, UnicodeError) and not own:
            error.reason = value
        elif is_sent(key, bool(own)) and key not in vars(error):
            try:
                setattr(error, key, value)
            except (AttributeError, TypeError):
                pass  # the class computes it
    if own:
        keep_shadowed(error, own, attributes)
    return error


def failure_of(task, url):
    """Returns the exception for a failed task, as the API describes it. url is the address of its page."""
    failure = task.get("error") or {}
    name = REASONS.get(task.get("reason")) or failure.get("type", "")
    error = None
    for with_own in (True, False) if failure.get("exception") and task.get("reason") not in REASONS else ():
        try:
            error = rebuild(task, name, failure["exception"], with_own)
            break
        except Exception:
            pass  # the code of a task can send anything, and an own class may not work without its constructor
    if error is None:
        error = class_of(name, [] if name == "ExceptionGroup" or "." in name else [name])(task)
    error.url = url
    if failure.get("traceback"):
        error.__cause__ = RemoteTraceback(failure["traceback"])
    if hasattr(Exception, "add_note") and is_usable(url):
        notes = vars(error).get("__notes__")  # add_note would call the __getattr__ of an own class
        error.__notes__ = [*(notes if isinstance(notes, list) else ()), "See " + url]
    return error


def is_usable(url: str) -> bool:
    """Reports whether the reader of an error can open an address. That of a task or a submitted program may only work
    on its node, and the node of `pytasks dev FILE` is gone by then."""
    is_gone = url.startswith(os.environ.get("_PYTASKS_TEMPORARY", "-") + "/")
    return bool(url) and not (is_gone or runtime.current().id or submitted.RUN)


for _class in (ClusterError, InvalidCall, TaskFailed):
    _class.__module__ = "pytasks"
failure_of.__module__ = "pytasks.stored"  # each pickle of a TaskFailed names it
if not hasattr(runtime.runtime, "pack"):  # a program loads this file when it first uses the cluster
    tracebacks.install()
