"""Runs the tasks of one Python pack. A node starts this program as

    python -I -u -B runner.py describe|serve|test FOLDER NAME SCRIPT [ARGUMENT...]

FOLDER is the pack's folder, and NAME is the pack's name. SCRIPT is the file of a script that a client
has sent, or "" for other packs.

- "describe" imports the pack and sends its tasks: {"specs": [...], "warnings": [...]}. If the import
  fails, it sends {"fatal": ...}.
- "serve" imports the pack, then receives one request after the other, runs the task and sends the
  result.
- "test" runs the pack's unit tests. Arguments are passed on to unittest.

The node and this program exchange frames: four bytes for the length, big endian, then JSON. Frames
come in on file descriptor 3 and go out on 4, so they never mix with what the pack prints. When the node
sends a byte on 5, this program answers on 6 with its current stack trace.

Start reading at the end of the file: main, then Worker, then Pack. The program supports Python 3.8
and later. It imports many modules only when a pack needs them, because every new process would pay
for them. The package pytasks, which packs import, is in the folder of this file.
"""

import _locale
import _signal
import _thread
import contextvars
import fcntl
import gc
import io
import json
import os
import re
import resource
import signal
import sys
import threading
import time
import types

# If the pack imports resource, it is in sys.modules again. Only then must limits be restored.
del sys.modules["resource"]

FOLDER = os.path.dirname(os.path.abspath(__file__)) + os.sep
sys.path.insert(0, FOLDER)
from pytasks import Call, Permanent, Retry, TaskStopped, _logs, _modules, _runtime, current, progress
from pytasks._errors import failure_name
from pytasks._json import JSONError
from pytasks._values import SIMPLIFIERS, decode_request, dump, encode, message_of, simplifiers_of, to_json

del sys.path[0]
if "_PYTASKS_PYTHONPATH" in os.environ or "_PYTASKS_PYTHONUSERBASE" in os.environ:  # from a temporary node
    from pytasks._local_paths import add_paths

    add_paths()

MODULE_PREFIX = "tasks.packs."  # the modules of the pack "math" are tasks.packs.math and below
MAX_ATTEMPTS = 100  # the highest number of attempts that a node accepts
MAX_TEXT = 8 << 10  # for messages and tracebacks, in characters: every node stores them with the task
JSON_TYPES = (
    "int, float, str, bool, list, dict, Optional, Union, Literal, datetime, an Enum, a dataclass"
    " or a TypedDict"
)
MAX_NESTING = 8  # of one generic type in itself, each time with other arguments


# ---- Errors ----


class PackError(Exception):
    """The whole pack is unusable."""


class ArgumentError(Exception):
    """An argument cannot be converted to the type that the function expects."""


class ResultError(Exception):
    """The return value cannot be written as JSON."""


# ---- Tasks ----


class Task:
    """A function with the @task decorator."""

    strict = True  # mistakes in a signature stop the pack from loading, so that its author notices
    bound = ignore_result = False
    call_wrapper = None  # calls the function through its decorators, unless a call by name does that
    wrapper_is_known = False

    def __init__(self, definition):
        """Takes a pytasks._task.Task."""
        self.definition = definition
        self.fn = fn = definition.fn
        self.doc = fn.__doc__
        self.converters = None  # set by the first call: see convert_arguments
        self.path = pack.modules.path_of(fn.__module__)  # "" if it is from a library
        name = definition.name
        if name is None or "." not in name:
            self.name = "%s%s.%s" % (pack.name, pack.modules.public_name(fn.__module__), name or fn.__name__)
        elif name.startswith(pack.name + "."):
            self.name = name
        else:
            raise ValueError("task %s: name=%r: use a name without dots, or one that begins with %s." % (
                fn.__name__, name, pack.name
            ))
        self.strict = not pack.is_loaded  # a file that is imported later must not stop the pack from loading
        self.rename(self.name)

    def rename(self, name):
        self.name = name
        for definition in filter(None, [self.definition, self.definition.copy]):
            definition.type, definition.release = name, pack.release  # for calls from other tasks

    def find_wrapper(self, warn):
        """Looks for decorators above @task, once the pack is imported. Returns a warning, or "". Without warn, it
        takes less time."""
        fn, self.wrapper_is_known = self.fn, True
        if hasattr(fn, "__wrapped__"):
            from pytasks._wrappers import below

            self.call_wrapper = below(fn)
        if getattr(sys.modules.get(fn.__module__), "__dict__", {}).get(fn.__name__) is fn:
            return ""
        if not hasattr(_runtime.original(fn), "__code__") or not warn and "<locals>" in fn.__qualname__:
            return ""
        from pytasks._wrappers import prepare

        self.call_wrapper, warning = prepare(fn)
        return warning and "task %s %s" % (self.name, warning)

    def options(self):
        return self.definition.spec()

    def is_permanent(self, err):
        return isinstance(err, (Permanent, ArgumentError, ResultError))

    def run(self, kwargs):
        if not self.wrapper_is_known:
            self.find_wrapper(warn=False)
        return self.call_wrapper(kwargs) if self.call_wrapper else self.fn(**kwargs)


NOT_GIVEN = object()


class CeleryTask:
    """A function with the decorator @celery_app.task, as in packs for the old pytasks. With
    bind=True, it is also their self."""

    path = None
    strict = False  # mistakes in a signature only cause a warning, because old packs must keep working

    def __init__(self, fn, bind=False, name=None, max_retries=NOT_GIVEN, ignore_result=False, **_):
        self.run_function = fn
        # Such tasks expect the full name of the module in self.name.
        module = fn.__module__
        if pack.modules.path_of(module):
            module = pack.module + pack.modules.public_name(module)
        self.name = name or "%s.%s" % (module, fn.__name__)
        self.bound, self.ignore_result = bind, ignore_result
        self.max_retries = 3 if max_retries is NOT_GIVEN else max_retries  # as in Celery, where None means no limit
        self.max_attempts = 0
        if bind or max_retries is not NOT_GIVEN:
            self.max_attempts = MAX_ATTEMPTS if self.max_retries is None else self.max_retries + 1
        self.protected = getattr(fn, "_pytasks_protected", False)
        self.converters = None
        self.__name__, self.__doc__, self.__module__, self.__wrapped__ = fn.__name__, fn.__doc__, fn.__module__, fn

    def __call__(self, *args, **kwargs):
        return self.run_function(self, *args, **kwargs) if self.bound else self.run_function(*args, **kwargs)

    @property
    def request(self):
        call = current()
        return types.SimpleNamespace(id=call.id, hostname=call.node, retries=call.attempt - 1)

    def update_state(self, task_id=None, state=None, meta=None, **_):
        """Reports meta as the task's progress if it has "current" and "total", or a "text" or
        "status"."""
        meta = meta if isinstance(meta, dict) else {}
        text = meta.get("text") or meta.get("status") or state or ""
        try:
            fraction = meta["current"] / meta["total"]
        except (KeyError, TypeError, ZeroDivisionError):
            if "text" not in meta and "status" not in meta:
                return
            fraction = 0.0
        progress(fraction, text)

    def retry(self, args=None, kwargs=None, exc=None, eta=None, countdown=None, max_retries=None, **_):
        """Ends this attempt and asks for another one, after countdown seconds or at the time eta."""
        limit = self.max_retries if max_retries is None else max_retries
        if limit is not None and current().attempt > limit:
            raise exc if exc is not None else RuntimeError("the task has used all of its %d retries" % limit)
        if countdown is None and eta is not None:
            countdown = eta.timestamp() - time.time()
        after = None if countdown is None else max(0, countdown)
        raise Retry(str(exc) if exc is not None else "the task asked for another attempt", after=after) from exc

    # The rest has the same interface as Task.

    @property
    def fn(self):
        return self.run_function

    @property
    def doc(self):
        return self.__doc__

    def options(self):
        options = {"protected": self.protected, "max_attempts": self.max_attempts}
        return {name: value for name, value in options.items() if value}

    def is_permanent(self, err):
        return not isinstance(err, Retry)

    def run(self, kwargs):
        return self(**kwargs)


class CeleryApp:
    """The celery_app that a pack's init gets. It can only create tasks."""

    def task(self, *args, **options):
        if args and callable(args[0]):
            return self.define(args[0], options)
        return lambda fn: self.define(fn, options)

    def define(self, fn, options):
        task = CeleryTask(fn, **options)
        pack.add_celery_task(task)
        return task


def authorized_task(task):
    """The decorator that requires callers to have a token. It belongs above @celery_app.task, but it
    also works below. Otherwise, the wrong order would leave the task open to everybody."""
    if isinstance(task, CeleryTask):
        task.protected = True
    else:
        task._pytasks_protected = True
    return task


# ---- The pack ----


class Pack:
    """The modules and tasks of the pack. Its folder is the package tasks.packs.NAME, whatever the
    folder's own name is."""

    def __init__(self, folder, name, script=""):
        self.folder, self.name, self.module = folder, name, MODULE_PREFIX + name
        self.script = script  # the path of the file that a client has sent
        self.release = os.path.basename(folder).partition("@")[2]  # nodes name the folder NAME@RELEASE
        self.modules = _modules.Modules(folder, name, script)
        self.workdir = None  # a pytasks._workdir.WorkingDirectory, if tasks do not start in an empty folder
        self.is_loaded = False
        self.tasks = {}
        self.warnings = []

    def install(self):
        """Makes it possible to import the pack, and connects the package pytasks to this process."""
        _runtime.runtime = Runtime()
        self.modules.install()

    def load(self, warn=False):
        """Imports the pack and collects its tasks. With warn, it also imports files whose tasks a worker finds later,
        and looks for likely mistakes."""
        self.import_tasks()
        self.is_loaded = True
        if warn:
            self.import_late_tasks()
        warnings = [task.find_wrapper(warn) for task in self.tasks.values() if isinstance(task, Task)]
        self.warnings += filter(None, warnings)
        if warn and not self.script:
            from pytasks._discovery import warnings_for

            self.warnings += warnings_for(self.folder, self.module, self.modules.members, self.modules.imported())

    def import_tasks(self):
        from pytasks._discovery import check_encoding, inner_files, top_files

        init = getattr(_modules.load(self.module), "init", None)
        failures = []
        for path, is_certain in top_files(self.folder, with_main=init is None):
            try:
                check_encoding(self.folder, path)
                module = _modules.load(self.modules.module_for(path))
            except (Exception, SystemExit) as err:
                if is_certain:
                    raise
                failures.append(err)
                self.leave_out(path, err)
                continue
            if path == "main.py" and init is None:
                init = getattr(module, "init", None)
        if not self.tasks and not callable(init):
            if failures:
                raise failures[0]
            for path in inner_files(self.folder):
                _modules.load(self.modules.module_for(path))
        if callable(init) and (not self.tasks or is_celery_init(init)):
            init(CeleryApp(), authorized_task=authorized_task)
        elif not self.tasks:
            raise PackError(
                "the pack has no tasks: add a function with the decorator @task (from pytasks import task) to main.py."
                " `pytasks pack init hello` creates an example"
            )

    def import_late_tasks(self):
        """Imports the files with tasks that the code only imports inside its functions."""
        from pytasks._discovery import late_files

        package = "" if self.script else self.module
        for path in late_files(self.folder, package, os.path.dirname(self.script), self.modules.imported()):
            try:
                _modules.load(self.modules.module_for(path))
            except (Exception, SystemExit) as err:
                self.leave_out(path, err)

    def leave_out(self, path, err):
        self.tasks = {name: task for name, task in self.tasks.items() if task.path != path}
        self.warnings.append("%s is left out: %s: %s" % (path, type(err).__name__, message_of(err)))

    @property
    def shown_folder(self):
        """What tracebacks show instead of the pack's folder on the node. Authors know their files as
        NAME/main.py."""
        return self.name + os.sep

    def add(self, task):
        if not task.path:
            return
        if task.name in self.tasks:
            raise PackError(
                "two tasks are named %s: rename one (decorators below @task must use functools.wraps)" % task.name
            )
        self.tasks[task.name] = task

    def add_celery_task(self, task):
        if not task.name.startswith(self.module + "."):
            self.warnings.append("task %s is left out: its name does not start with %s." % (task.name, self.module))
        elif task.name[len(MODULE_PREFIX):] in self.tasks:
            self.warnings.append("task %s is defined twice: the second definition is ignored" % task.name)
        else:
            self.tasks[task.name[len(MODULE_PREFIX):]] = task

    def specs(self):
        """Describes the tasks and their parameters for the node."""
        specs = []
        for name, task in list(self.tasks.items()):  # reading a type may import a file with more tasks
            try:
                spec = {"name": name, "params": [param for param, _ in read_params(task, self.warnings)]}
            except (TypeError, ValueError) as err:
                if task.strict:
                    raise PackError("task %s: %s" % (name, err)) from None
                self.warnings.append("task %s is left out: %s" % (name, err))
                continue
            spec.update(task.options())
            doc = first_paragraph(task.doc)
            if doc:
                spec["doc"] = doc
            returns = read_result(task)
            if returns["kind"] != "any":
                spec["returns"] = returns
            if task.strict:
                self.warn_about_types(name, task.fn)
            specs.append(spec)
        codes = self.codes()
        return [{**spec, "code": codes[spec["name"]]} if spec["name"] in codes else spec for spec in specs]

    def codes(self):
        """Returns the digest of each task's code, by name. For tasks without a digest, the node uses the
        release of the pack."""
        from pytasks._code import digests

        try:
            return digests({name: task.fn for name, task in self.tasks.items()}, self.folder, self.module, self.script)
        except Exception:  # the pack must load even if its code cannot be analysed
            return {}

    def warn_about_types(self, name, fn):
        """Warns if parameters have no annotation, because callers then learn about wrong arguments
        only when the task fails."""
        from pytasks._signature import signature

        untyped = [p.name for p in signature(fn).parameters.values() if p.annotation is p.empty]
        if untyped:
            self.warnings.append(
                "task %s accepts any value for %s: add types, such as %s: int" % (name, ", ".join(untyped), untyped[0])
            )


class Script(Pack):
    """A file that a client has sent, with the modules that it imports. They have the same names as on the
    client's machine, but the script is the module "main" in the names of tasks."""

    shown_folder = ""

    def import_tasks(self):
        from pytasks._workdir import open_for

        self.workdir = open_for(self.folder, self.script)
        argv, sys.argv = sys.argv, [self.script]  # the arguments of this program would mislead the script
        try:
            _modules.load(self.modules.script_module())
        finally:
            sys.argv = argv
        if self.workdir:
            self.workdir.keep_changes()
        with open(os.path.join(self.folder, self.script), "rb") as file:
            _logs.configure_as_main(file.read())
        if not self.tasks:
            raise PackError(
                "%s has no tasks: add the decorator @task (from pytasks import task) to a function at its top level"
                % self.script
            )

    def add(self, task):
        other = self.tasks.get(task.name)
        if other is not None and task.path and (other.path == self.script) != (task.path == self.script):
            # A file main.py beside the script has a task with the same name. The script keeps the name.
            own, sibling = (task, other) if task.path == self.script else (other, task)
            if sibling.name.startswith(self.name + ".main."):
                sibling.rename(sibling.name.replace(".main.", ".main_py.", 1))
                self.tasks[own.name], task = own, sibling
        super().add(task)


def is_celery_init(init):
    """Reports whether the function init of a pack is the one that gets celery_app. A pack that uses
    @task may have another function with this name."""
    from pytasks._signature import signature

    try:
        signature(init).bind(None, authorized_task=None)
    except TypeError:
        return False
    return True


def first_paragraph(doc):
    if not isinstance(doc, str):
        return ""
    lines = []
    for line in doc.strip().splitlines():
        if not line.strip():
            break
        lines.append(line.strip())
    return " ".join(lines)


# ---- Parameters and their types ----


def read_params(task, warnings=None):
    """Yields a pair for each parameter: its description for the node, and a function that converts
    an argument from JSON to the annotated type. The function is None if there is nothing to
    convert. It adds a line to warnings for each type that it cannot read."""
    from pytasks import _signature

    fn = task.fn
    signature = list(_signature.signature(fn).parameters.values())
    if task.bound:
        signature = signature[1:]
    if task.strict and signature and signature[0].name == "self":
        raise TypeError("remove the parameter self, and call current() for the task's id and attempt")
    for p in signature:
        if p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            if task.strict:
                raise TypeError("%s: tasks cannot have *args or **kwargs; name every parameter" % p)
            continue
        if p.kind == p.POSITIONAL_ONLY:
            raise TypeError("param %s is positional-only, but tasks get their arguments by name: remove the /" % p.name)
        reader = TypeReader(task.strict)
        try:
            hint = object if p.annotation is p.empty else hint_in(fn, p.annotation)
            kind, convert = reader.read(hint)
            if p.default is None and not fits(kind, None, False):  # x: int = None means Optional[int]
                kind, convert = or_none(kind, convert)
        except TypeError as err:
            raise TypeError("param %s: %s" % (p.name, err)) from None
        if reader.unread and warnings is not None and isinstance(task, Task):
            warnings.append("task %s: param %s: %s, %s" % (task.name, p.name, reader.unread[0], _signature.NOT_CONVERTED))
        text = None if p.annotation is p.empty else p.annotation
        yield describe_param(p.name, with_annotation_text(kind, text), p.default, p.empty), convert


HIDDEN_DEFAULT = object()  # stands for a default that callers cannot see


def refuse_constant(word):
    """Called by json.loads for NaN and Infinity."""
    raise JSONError("%s is not JSON" % word)


def describe_param(name, kind, default, no_default):
    """Describes a parameter or a field for the node. If there is no default, default must be
    no_default."""
    p = {"name": name, "type": kind}
    if default is no_default:
        p["required"] = True
    elif default is not HIDDEN_DEFAULT:
        try:
            p["default"] = json.loads(dump(default), parse_constant=refuse_constant)
        except (RecursionError, JSONError):
            pass  # the parameter is still optional, but callers cannot see its default
    return p


def with_annotation_text(kind, annotation):
    """Adds the text of an annotation to its type if the node would write the type differently."""
    text = str(annotation)
    if "ForwardRef(" in text:
        from pytasks._hints import text_of

        text = text_of(annotation)
    if annotation is None or text == "<class '%s'>" % kind["kind"]:
        text = "None" if kind["kind"] == "null" else ""
    if isinstance(kind, Recursion):
        return kind
    return dict(kind, text=text) if text else kind


def hint_in(fn, annotation):
    """Returns the hint for an annotation of a function: see pytasks._hints."""
    if annotation is None or type(annotation) is type:
        return annotation
    from pytasks._hints import Scope

    return Scope(fn).top(annotation)


class Recursion(dict):
    """The type of an alias inside itself. The node accepts any value there, and fits looks at the real type."""

    def __init__(self, real=None):
        super().__init__(kind="any")
        self.real = real


def is_any(kind):
    return kind["kind"] == "any" and not isinstance(kind, Recursion)


SIMPLE_TYPES = {int: "int", str: "str", bool: "bool", list: "list", dict: "dict", type(None): "null", None: "null"}
WRAPPERS = ("Required", "NotRequired", "ReadOnly", "Final")


class TypeReader:
    """Reads hints. The result is always a pair: the type for the node, and a function that
    converts a JSON value to the annotated type, or None if there is nothing to convert.

    If no JSON value can ever fit an annotation, strict decides: either raise a TypeError that
    explains why, or accept any value.
    """

    imports = True  # whether to import what a module imports only for type checkers

    def __init__(self, strict):
        self.strict = strict
        self.unfinished = []  # the classes and aliases that are being read, because they may contain themselves
        self.unread = []  # why parts of the hint became "any"
        self.lenient = 0  # how many lenient hints were read

    def read(self, hint):
        if hint is None or type(hint) is type and hint in SIMPLE_TYPES:
            return {"kind": SIMPLE_TYPES[hint]}, None
        if hint is float:
            return {"kind": "float"}, float
        if hint is object:
            return {"kind": "any"}, None
        try:
            return self.read_indirect(hint) or self.read_generic(hint) or self.read_class(hint)
        except TypeError as err:
            if self.strict:
                raise
            self.unread.append(str(err))
            return {"kind": "any"}, None

    def read_indirect(self, hint):
        """Reads hints that stand for others: text, aliases and NewType. Returns None for all others."""
        from pytasks import _hints

        origin, args = _hints.split(hint)
        if isinstance(hint, _hints.Unknown):
            self.unread.append("its type cannot be evaluated (%s)" % hint.why)
            return {"kind": "any"}, None
        if isinstance(hint, _hints.Lenient):
            strict, self.strict = self.strict, False
            self.lenient += 1
            try:
                return self.read(hint.hint)
            except Exception as err:  # such as "Dict[str]", which Python has not checked
                self.unread.append("its type cannot be read (%s)" % message_of(err))
                return {"kind": "any"}, None
            finally:
                self.strict = strict
        if isinstance(hint, _hints.Text):
            return self.read_alias(hint, lambda: hint.scope.evaluate(hint.text, self.imports), checks=False)
        if _hints.is_alias(origin):
            return self.read_alias(hint, lambda: _hints.value_of(origin, args, self.imports), checks=True)
        if hasattr(hint, "__supertype__") and not isinstance(hint, type):  # NewType("Id", int)
            return self.read(_hints.Scope(hint).hint(hint.__supertype__))
        return None

    def read_alias(self, hint, expand, checks):
        """Reads the hint that expand returns. Where it contains itself, the node does not check the value. If that
        does not fit, checks decides: either the conversion fails, or the value stays as it is."""

        def inner(whole):
            def convert(value):
                kind, to = whole
                if fits(kind, value, None):
                    return to(value) if to else value
                if checks:
                    raise ValueError("%.100r does not fit the type %s" % (value, getattr(hint, "origin", hint)))
                return value

            return Recursion(lambda: whole[0]), convert

        return self.read_once(hint, lambda: self.read(expand()), inner)

    def read_once(self, hint, read, inner):
        """Returns read(), or inner(whole) if the hint is inside itself. whole is a list, which gets the pair for the
        outer hint when that has been read."""
        for other, whole in self.unfinished:
            if other == hint:
                return inner(whole)
        origin = getattr(hint, "origin", None)
        if origin and sum(getattr(other, "origin", None) is origin for other, _ in self.unfinished) >= MAX_NESTING:
            raise TypeError("the type %s contains itself more than %d times with other arguments" % (
                origin.__name__, MAX_NESTING
            ))
        whole = []
        self.unfinished.append((hint, whole))
        try:
            whole += read()
        finally:
            self.unfinished.pop()
        return tuple(whole)

    def read_generic(self, hint):
        """Reads types with brackets, and types from the module typing. Returns None for all
        others."""
        import collections.abc as abc
        import typing

        from pytasks._hints import name_of, split

        origin, args = split(hint)
        if hint is typing.Any:
            return {"kind": "any"}, None
        if name_of(origin) in WRAPPERS and args:
            return self.read(args[0])
        if origin is typing.Union and args:
            return self.read_union(args)
        if origin is typing.Literal and args:
            return self.read_literal([(getattr(v, "value", v), v) for v in args])

        if origin is tuple and args and args[-1] is not Ellipsis:
            return self.read_tuple(args)
        if origin in (abc.Mapping, abc.MutableMapping, dict):
            return self.read_mapping(args)
        makers = {tuple: tuple, set: set, frozenset: frozenset, abc.Set: set, abc.MutableSet: set}
        if origin in makers or origin in (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable):
            return self.read_sequence(args[0] if args else object, makers.get(origin))
        return read_array(origin, args)

    def read_class(self, hint):
        """Reads enums, TypedDicts, dataclasses, named tuples, dates, UUIDs and paths."""
        import datetime
        import enum

        from pytasks._hints import split

        whole, hint = hint, split(hint)[0]
        if isinstance(hint, type):
            if issubclass(hint, enum.Enum):
                return self.read_literal([(member.value, member) for member in hint])
            if issubclass(hint, dict) and hasattr(hint, "__total__"):
                return self.read_record(whole, self.read_typed_dict)
            if hasattr(hint, "__dataclass_fields__"):
                return self.read_record(whole, self.read_dataclass)
            if issubclass(hint, tuple) and hasattr(hint, "_fields"):
                return self.read_once(whole, lambda: self.read_named_tuple(whole), inside_itself("list"))
            if hint is datetime.datetime:
                return {"kind": "datetime"}, to_datetime
            if hint is datetime.date:
                return {"kind": "datetime"}, to_date
            if hint.__module__ == "pytasks" and hint.__name__ == "File":
                return {"kind": "file"}, None
            if hint.__module__ == "uuid" or hint.__module__.split(".")[0] == "pathlib":
                return {"kind": "str"}, hint
        name = getattr(hint, "__name__", hint)
        raise TypeError("JSON has no value for the type %s: use %s" % (name, JSON_TYPES))

    def read_sequence(self, hint, make):
        of, convert = self.read(hint)
        kind = {"kind": "list"} if is_any(of) else {"kind": "list", "of": of}
        if convert is None:
            return kind, make
        if make is None:
            return kind, lambda values: [convert(value) for value in values]
        return kind, lambda values: make(convert(value) for value in values)

    def read_tuple(self, hints):
        """Reads a tuple with a fixed length, such as tuple[int, str]."""
        members = [self.read(hint) for hint in hints]
        same = all(of == members[0][0] for of, _ in members)
        kind = {"kind": "list", "of": members[0][0]} if same else {"kind": "list"}

        def convert(values):
            if len(values) != len(members):
                raise ValueError("expected %d values, got %d" % (len(members), len(values)))
            return tuple(to(value) if to else value for value, (_, to) in zip(values, members))

        return kind, convert

    def read_named_tuple(self, hint):
        from pytasks._hints import fields_of, split

        cls, args = split(hint)
        hints = {name: field for name, (_, field) in fields_of(cls, args).items()}
        members = [self.read_field(cls, name, hints.get(name, object)) for name in cls._fields]
        same = members and all(of == members[0][0] for of, _ in members) and members[0][0]["kind"] != "any"
        least = len(members) - len(getattr(cls, "_field_defaults", ()))

        def convert(values):
            if not isinstance(values, list) or not least <= len(values) <= len(members):
                raise ValueError("%s needs a list with %s" % (cls.__name__, ", ".join(cls._fields)))
            for name, value, (of, _) in zip(cls._fields, values, members):
                if not fits(of, value, None):
                    raise ValueError("%.100r does not fit %s.%s" % (value, cls.__name__, name))
            return cls(*(to(value) if to else value for value, (_, to) in zip(values, members)))

        return {"kind": "list", "of": members[0][0]} if same else {"kind": "list"}, convert

    def read_mapping(self, args):
        if not args:
            return {"kind": "dict"}, None
        lenient = self.lenient
        key, convert_key = self.read(args[0])
        if key["kind"] not in ("str", "any") or convert_key is not None:
            if self.lenient == lenient:
                raise TypeError("the keys of JSON objects are strings: use dict[str, ...]")
            self.unread.append("the keys of JSON objects are strings")
        of, convert = self.read(args[1])
        kind = {"kind": "dict"} if is_any(of) else {"kind": "dict", "of": of}
        return kind, convert and (lambda values: {key: convert(value) for key, value in values.items()})

    def read_union(self, hints):
        modules = [str(getattr(getattr(hint, "origin", hint), "__module__", "")) for hint in hints]
        if any(module.startswith(("numpy._typing", "numpy.typing")) for module in modules):
            return {"kind": "any"}, None  # ArrayLike contains classes that only numpy has
        members = [self.read(hint) for hint in hints if hint is not type(None)]
        if not members:
            return self.read(None)
        if any(is_any(of) for of, _ in members):
            return {"kind": "any"}, None
        kind, convert = members[0]
        if len(members) > 1:
            kind = {"kind": "union", "any_of": [of for of, _ in members]}
            convert = union_converter(members) if any(to for _, to in members) else None
        if len(members) < len(hints):
            kind, convert = or_none(kind, convert)
        if any(isinstance(of, Recursion) for of, _ in members):
            return Recursion(lambda: kind), convert
        return kind, convert

    def read_literal(self, pairs):
        """Takes pairs of a JSON value and the value that the code gets for it."""
        for value, _ in pairs:
            if value is not None and not isinstance(value, (int, float, str)):
                raise TypeError("the value %r cannot be written as JSON" % (value,))
        kind = {"kind": "literal", "values": [value for value, _ in pairs]}
        if all(value is member for value, member in pairs):
            return kind, None
        members = {(type(value), value): member for value, member in pairs}

        def convert(value):
            if (type(value), value) in members:
                return members[type(value), value]
            for known, member in pairs:
                if known == value:
                    return member
            raise ValueError("%r is not one of %s" % (value, ", ".join(repr(known) for known, _ in pairs)))

        return kind, convert

    def read_record(self, hint, read):
        """Reads a class with fields. If the class contains itself, the node accepts any object for
        the inner one, which is only checked when it is converted."""
        from pytasks._hints import fields_of, split

        def read_fields():
            cls, args = split(hint)
            fields, make = read(cls, fields_of(cls, args))
            converters = {field["name"]: convert for field, convert in fields if convert}

            def convert(value):
                return make({k: converters[k](v) if k in converters else v for k, v in value.items()})

            kind = {"kind": "object", "fields": [field for field, _ in fields]}
            return kind, convert if converters or make is not dict else None

        return self.read_once(hint, read_fields, inside_itself("dict"))

    def read_dataclass(self, cls, hints):
        import dataclasses

        declared = [field for field in dataclasses.fields(cls) if field.init]
        fields = []
        for field in declared:
            kind, convert = self.read_field(cls, field.name, hints[field.name][1])
            missing = dataclasses.MISSING
            default = field.default if field.default_factory is missing else HIDDEN_DEFAULT
            kind = with_annotation_text(kind, field.type)
            fields.append((describe_param(field.name, kind, default, missing), convert))
        return fields, lambda values: cls(**values)

    def read_typed_dict(self, cls, hints):
        from pytasks._hints import wrappers_of

        required = getattr(cls, "__required_keys__", hints if cls.__total__ else ())
        fields = []
        for name, (annotation, hint) in hints.items():
            kind, convert = self.read_field(cls, name, hint)
            wrappers = wrappers_of(hint, WRAPPERS, self.imports)
            must = "Required" in wrappers or "NotRequired" not in wrappers and name in required
            default = None if must else HIDDEN_DEFAULT
            kind = with_annotation_text(kind, annotation)
            fields.append((describe_param(name, kind, default, None), convert))
        return fields, dict

    def read_field(self, cls, name, hint):
        try:
            return self.read(hint)
        except TypeError as err:
            raise TypeError("%s.%s: %s" % (cls.__name__, name, err)) from None


def or_none(kind, convert):
    return {"kind": "optional", "of": kind}, convert and (lambda value: None if value is None else convert(value))


def inside_itself(kind):
    """Returns the function inner of read_once for a class whose values are of this kind."""
    return lambda whole: ({"kind": kind}, lambda value: whole[1](value))


def read_array(cls, args):
    """Reads the types of numpy and pandas. Returns None for all others."""
    module, name = str(getattr(cls, "__module__", "")).partition(".")[0], getattr(cls, "__name__", "")
    if module == "pandas" and name in ("DataFrame", "Series"):
        return {"kind": "list"}, cls
    if module != "numpy":
        return None
    number = re.fullmatch(r"(float|int|uint|bool)(\d*|_)", name)  # such as float64
    if number:
        return {"kind": number.group(1).lstrip("u")}, cls
    if name != "ndarray":
        return None
    dtype = None  # NDArray[float64] is ndarray[..., dtype[float64]]
    for inner in getattr(args[1], "args", ()) if len(args) > 1 and isinstance(args[1], tuple) else ():
        inner = getattr(inner, "hint", inner)  # it is Lenient if NDArray comes from a type statement
        dtype = inner if read_array(inner, ()) else None
    return {"kind": "list"}, lambda values: to_array(values, dtype)


def to_array(values, dtype):
    """Returns a numpy array. null becomes NaN, because NaN is null in JSON."""
    numpy = sys.modules["numpy"]
    array = numpy.array(values)
    if array.dtype == object and {type(None)} < {type(value) for value in array.flat} <= {type(None), int, float}:
        array = array.astype(float)
    converted = array if dtype is None else array.astype(dtype)
    if converted.dtype.kind in "iub" and (converted != array).any():
        raise ValueError("%s cannot represent all its values" % converted.dtype)
    return converted


class ResultReader(TypeReader):
    """Reads the annotation of a return value, and describes the JSON that callers get for it: see
    simplify. If it does not know the type, any value fits."""

    imports = False  # nothing is converted, so a slow import would not be worth it

    def __init__(self):
        super().__init__(strict=False)

    def read_generic(self, hint):
        import collections.abc as abc

        from pytasks._hints import split

        origin, args = split(hint)
        if origin in (abc.Iterator, abc.Generator, abc.AsyncIterator, abc.AsyncGenerator):
            return self.read_sequence(args[0] if args else object, None)
        return super().read_generic(hint)

    def read_class(self, hint):
        for _, kind in simplifiers_of(hint):
            if kind:
                return {"kind": kind}, None
        return super().read_class(hint)

    def read_mapping(self, args):
        return super().read_mapping((str,) + tuple(args[1:]) if args else ())  # JSON has the keys as strings

    def read_dataclass(self, cls, hints):
        import dataclasses

        declared = [field.name for field in dataclasses.fields(cls)]
        kinds = [(name, self.read_field(cls, name, hints[name][1])[0]) for name in declared]
        return [({"name": name, "type": kind, "required": True}, None) for name, kind in kinds], dict


def read_result(task):
    """Describes the result of a task for the node, as far as its function has a return
    annotation."""
    from pytasks._signature import signature

    found = signature(task.fn)
    annotation = found.return_annotation
    if annotation is found.empty or task.ignore_result:
        return {"kind": "any"}
    return with_annotation_text(ResultReader().read(hint_in(task.fn, annotation))[0], annotation)


def union_converter(members):
    """Returns a function that converts a value to the first type of a union that it fits. An int
    stays an int if possible."""

    def convert(value):
        failed, tried = None, set()
        for exact in (True, False, None):
            for index, (kind, to) in enumerate(members):
                if index not in tried and fits(kind, value, exact):
                    tried.add(index)
                    try:
                        return to(value) if to else value
                    except (TypeError, ValueError) as err:
                        failed = err
        if failed:
            raise failed
        return value

    return convert


def fits(kind, value, exact):
    """Reports whether a JSON value fits a type. The node has already checked the arguments by the
    same rules; this function only finds the matching type in a union. If exact, an integer does not
    fit a float. If exact is None, anything fits an alias inside itself, as it does for the node."""
    if isinstance(kind, Recursion):
        return exact is None or fits(kind.real(), value, exact)
    name = kind["kind"]
    if name == "any":
        return True
    if name == "float":
        return type(value) is float or type(value) is int and not exact
    if name in ("int", "str", "bool"):
        return type(value).__name__ == name
    if name == "null":
        return value is None
    if name == "optional":
        return value is None or fits(kind["of"], value, exact)
    if name == "union":
        return any(fits(of, value, exact) for of in kind["any_of"])
    if name == "literal":
        return any(type(value) is type(known) and value == known for known in kind["values"])
    if name == "file":
        return type(value).__module__ == "pytasks"
    if name == "datetime":
        return isinstance(value, str) and RFC3339.fullmatch(value) is not None
    if name == "list":
        return isinstance(value, list) and ("of" not in kind or all(fits(kind["of"], v, exact) for v in value))
    if not isinstance(value, dict):
        return False
    if name == "dict":
        return "of" not in kind or all(fits(kind["of"], v, exact) for v in value.values())
    fields = {field["name"]: field for field in kind["fields"]}
    return all(k in fields and fits(fields[k]["type"], v, exact) for k, v in value.items()) and all(
        name in value for name, field in fields.items() if field.get("required")
    )


RFC3339 = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)(?:[T ](\d\d):(\d\d):(\d\d)(?:\.(\d+))?(?:(Z)|([+-])(\d\d):(\d\d))?)?", re.ASCII
)


def to_datetime(text):
    import datetime

    match = RFC3339.fullmatch(text)
    if match is None:
        raise ValueError("%r is not a time such as 2006-01-02T15:04:05Z" % text)
    year, month, day, hour, minute, second = (int(part or 0) for part in match.groups()[:6])
    fraction, utc, sign, hours, minutes = match.groups()[6:]
    zone = datetime.timezone.utc if utc else None
    if sign:
        offset = datetime.timedelta(hours=int(hours), minutes=int(minutes))
        zone = datetime.timezone(-offset if sign == "-" else offset)
    return datetime.datetime(year, month, day, hour, minute, second, int((fraction or "0").ljust(6, "0")[:6]), zone)


def to_date(text):
    if len(text) != len("2006-01-02"):
        raise ValueError("%r is not a date such as 2006-01-02" % text)
    return to_datetime(text).date()


def convert_arguments(task, values):
    """Converts the arguments of a call from JSON to the types that the function expects."""
    if task.converters is None:
        task.converters = [(p["name"], convert) for p, convert in read_params(task)]
    for name, convert in task.converters:
        if name in values:
            value = values.pop(name)  # puts them in the order of the parameters, which the cache relies on
            try:
                values[name] = convert(value) if convert else value
            except Exception as err:
                raise ArgumentError("the value of %s cannot be used: %s" % (name, message_of(err))) from err
    return values


# ---- Reporting errors ----


def encode_result(result, continues=False):
    """Returns a result as JSON. continues is True if the task is still running, and this is one of the
    items that it yields."""
    paths = []  # of the files in the result

    def send_file(file):
        """The node runs on the same machine, so it only needs the path. If the task continues, it may change the
        file, so the node gets a copy."""
        path, folder = os.path.realpath(file._path), os.path.realpath(worker.folder)
        if continues or not path.startswith(os.path.dirname(folder) + os.sep):  # that has all folders of the task
            import shutil
            import tempfile

            path = shutil.copyfile(path, os.path.join(tempfile.mkdtemp(dir=folder), "file"))
        paths.append(path)
        return {"$file": "", "path": path, "name": file.name, "type": file.type or ""}

    try:
        text = encode(result, "result", send_file)
    except JSONError as err:
        raise ResultError(str(err)) from None
    if paths and not worker.forked:
        worker.send(to_json({"files": paths}))
    return text


def simplify_path(path):
    """Converts a Path to a string. If only this task can see the file, its path is useless to the caller.
    The author probably meant to return the file itself, so this raises an error that says how."""
    if worker.folder and os.path.isfile(path):
        folders = os.path.dirname(os.path.realpath(worker.folder)) + os.sep  # all folders of the task
        if os.path.realpath(path).startswith(folders):
            raise JSONError("is the path of a file that only this task can see: use pytasks.File(%r)" % str(path))
    return str(path)


SIMPLIFIERS["pathlib.PurePath"] = simplify_path, "str"


def describe_error(err, whose):
    """Describes an exception for the node. whose is the code that raised it, such as "the task". It is
    only needed for the message about sys.exit."""
    if isinstance(err, SystemExit):
        message = "%s called sys.exit(%s)" % (whose, "" if err.code is None else repr(err.code))
    else:
        message = message_of(err)
        if isinstance(err, (PermissionError, FileNotFoundError)) and is_outside(err.filename):
            message += SANDBOX_HINT
        variable = missing_variable(err)
        if variable and not variable.startswith("PYTASKS_"):  # the node sets these itself
            message += SECRETS_HINT % variable
        if isinstance(err, (NameError, TypeError)) and not pack.is_loaded:
            from pytasks._signature import version_note

            message += version_note(err)
    try:
        text = traceback_of(err)
    except Exception:
        text = ""
    if text and isinstance(err, FileNotFoundError):
        from pytasks._workdir import missing_file_note

        text += missing_file_note(err, pack.modules.roots, pack.script)
    described = {
        "type": type(err).__name__, "message": shorten(message), "traceback": shorten(text), "classes": classes_of(err),
    }
    try:
        from pytasks._exceptions import describe

        described["exception"] = describe(err, described["message"])
    except Exception:
        pass  # for example, the task has used up its memory; the caller still gets the rest
    if isinstance(err, Retry):
        described["retry"] = True
        if err.after is not None:
            described["retry_after"] = max(1, round(err.after * 1000))  # in ms; 0 would mean that it is not set
    return described


def classes_of(err):
    """Returns the names of an exception's classes, for the option retry_on."""
    names = [failure_name(cls) for cls in type(err).__mro__[:-1]]
    if type(err).__name__ == "timeout":  # socket.timeout is a class of its own before Python 3.10
        names.append("TimeoutError")
    return names[:20]


SANDBOX_HINT = (
    ". Tasks run in a sandbox, which does not contain this file. For temporary files, use the module tempfile."
    " For others, start the nodes with --task-read or --task-write"
)


def is_outside(path):
    """Reports whether a file, or the folder where it should be, is missing from the sandbox."""
    try:
        if not os.path.isabs(path):
            return False
        while not os.path.exists(path):
            path = os.path.dirname(path)
        os.listdir(path if os.path.isdir(path) else os.path.dirname(path))
        return False
    except PermissionError:
        with open("/proc/self/status") as status:  # is there a sandbox?
            return "NoNewPrivs:\t1" in status.read()
    except Exception:
        return False  # for example, the path is a descriptor or bytes, or this system has no /proc


SECRETS_HINT = '. To get this environment variable, add secrets=["%s"] to @task, and read it in the function'


def missing_variable(err):
    """Returns the name of the environment variable that the code looked up in os.environ, if err says
    that it is not set."""
    last = err.__traceback__ if isinstance(err, KeyError) else None
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    if last is not None and last.tb_frame.f_code is os._Environ.__getitem__.__code__:
        return os.fsdecode(last.tb_frame.f_locals["key"])  # os.environb has bytes
    return None


def traceback_of(err):
    """Returns the traceback of the pack's code, without the frames of this program, importlib and
    asyncio around it."""
    import traceback

    if isinstance(err, ArgumentError) and err.__cause__ is not None:
        err = err.__cause__  # the pack's own code may have raised it, for example the constructor of a dataclass
    asyncio = sys.modules.get("asyncio")
    machinery = (FOLDER, "<frozen importlib") + ((os.path.dirname(asyncio.__file__),) if asyncio else ())
    frames, last, frame = None, None, err.__traceback__
    while frame is not None:
        name = frame.tb_frame.f_code.co_filename
        if frames is None and not name.startswith(machinery):
            frames = frame
        if frames is not None and not name.startswith(FOLDER):
            if last is not None and last.tb_next.tb_frame.f_code.co_filename == _modules.__file__:
                last.tb_next = frame  # leaves out a redirected import
            last = frame
        frame = frame.tb_next
    if last is not None:
        last.tb_next = None  # leaves out the frames of progress() and retry() when they raise an exception
    chained = err.__cause__ or not err.__suppress_context__ and err.__context__
    if frames is None and not chained and not isinstance(err, SyntaxError):
        return ""
    try:
        text = "".join(traceback.format_exception(type(err), err, frames))
    except Exception:  # Python 3.15 searches the pack's package for a missing module, and fails to list it
        text = "Traceback (most recent call last):\n%s%s: %s\n" % (
            "".join(traceback.format_tb(frames)), type(err).__name__, message_of(err)
        )
    return shorten_paths(text)


def shorten_paths(text):
    """Returns a traceback with short paths, as authors know them."""
    return text.replace('File "%s%s' % (pack.folder, os.sep), 'File "' + pack.shown_folder)


def shorten(text):
    """Shortens a long text. It keeps the start and, because it matters more in a traceback, a
    longer part of the end."""
    if len(text) <= MAX_TEXT:
        return text
    head = MAX_TEXT // 4
    return text[:head] + "\n...\n" + text[head + 5 - MAX_TEXT:]


# ---- The worker ----


class Runtime(_runtime.Runtime):
    """Connects the package pytasks to this process."""

    importing = True  # until the pack has been loaded

    def add_task(self, definition):
        pack.add(Task(definition))

    def progress(self, fraction, text):
        worker.progress(fraction, text)

    def current(self):
        return worker.current()

    def waiting(self):
        return Waiting()


class Waiting:
    """A context manager for code that waits for other tasks. Meanwhile, they may use the CPUs of the
    running task."""

    def __enter__(self):
        self.call = worker.begin_waiting()
        return self

    def __exit__(self, *_):
        if self.call is not None:
            worker.end_waiting(self.call)


class Channel:
    """Sends frames to the node and receives frames from it."""

    def __init__(self, *fds):
        """Takes the file descriptor to write to. To receive frames as well, pass the descriptor to
        read from first."""
        self.fds = [move_away(fd) for fd in fds]

    def close(self):
        for fd in self.fds:
            os.close(fd)
        self.fds = []

    def read(self):
        """Returns the next frame, or None if the node has closed the connection."""
        data = os.read(self.fds[0], 1 << 16)
        size = None
        while size is None or len(data) < size:
            if size is None and len(data) >= 4:
                size = 4 + int.from_bytes(data[:4], "big")
                data = bytearray(data) if len(data) < size else data
                continue
            more = os.read(self.fds[0], 1 << 20)
            if not more:
                return None
            data += more
        return data[4:]

    def write(self, text):
        data = memoryview(len(text).to_bytes(4, "big") + text.encode("ascii"))
        while data:
            data = data[os.write(self.fds[-1], data):]


def move_away(fd):
    """Moves fd to a high number, where the pack's code does not use it by accident, and keeps child
    processes from inheriting it."""
    high = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 100)
    os.close(fd)
    return high


call_of_context = contextvars.ContextVar("pytasks_call")  # the call that started the running coroutine or asyncio task


class Worker:
    """Runs one call after the other in the main thread."""

    def __init__(self):
        self.channel = None
        self.lock = threading.Lock()  # held while a thread writes to the channel
        self.main_thread = threading.get_ident()
        self.forked = False  # True in a child process that the pack's code forked

        self.call = None  # the running call
        self.folder = None  # its working directory
        self.running = False  # True while the pack's code runs and stop may interrupt it
        self.writing = False  # True while the main thread writes a frame, which stop must not interrupt
        self.stop_pending = False  # stop was called while writing was True

        self.loop = None  # the event loop for all async functions; None before the first one
        self.asyncio_task = None  # the asyncio task of the running call
        self.muted_threads = set()  # threads that an earlier call left running
        self.prints = {}  # for each thread that is printing: an object that stands for this print, by thread id
        self.wait_lock = threading.Lock()  # held while a thread tells the node that the task waits or continues
        self.waits = 0  # the threads of the call that wait for other tasks; guarded by wait_lock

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

    def progress(self, fraction, text):
        if not self.forked:
            self.send(to_json({"progress": [fraction, text]}))

    def send_item(self, item):
        """Sends a value that the running generator has yielded. The node keeps the items, so that
        this process needs no memory for them."""
        if not self.forked:
            self.send('{"item":%s}' % encode_result(item, continues=True))

    def send_items(self, generator):
        try:
            for item in generator:
                self.send_item(item)
        except BaseException as err:
            if generator.gi_frame is not None:
                generator.throw(err)  # as if the yield had raised it, so that the generator can clean up
            raise

    async def send_async_items(self, generator):
        try:
            async for item in generator:
                self.send_item(item)
        except BaseException as err:
            if generator.ag_frame is not None:
                await generator.athrow(err)
            raise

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
                    self.stop(signal.SIGINT, None)

    def begin_waiting(self):
        """Tells the node that the running task waits for other tasks. Returns the call for end_waiting, or
        None if this code does not belong to the running task."""
        if self.forked:
            return None
        with self.wait_lock:
            if self.call is None or self.is_leftover():
                return None
            self.waits += 1
            if self.waits == 1:
                self.send('{"waiting":true}')
            return self.call

    def end_waiting(self, call):
        """Ends begin_waiting. If no other thread of the task waits, this blocks until there are CPUs for
        it again."""
        with self.wait_lock:
            if self.call is not call:
                return  # the call has ended
            self.waits -= 1
            if self.waits == 0:
                self.send('{"waiting":false}')
                self.channel.read()  # "resumed"

    def after_fork(self):
        """Runs in a child process that the pack's code forked. The child must not talk to the
        node."""
        self.channel.close()
        self.lock = threading.Lock()  # a thread that does not exist in the child may hold the old lock
        self.wait_lock = threading.Lock()
        self.forked, self.running, self.loop = True, False, None

    def serve(self):
        """Runs calls until the node closes the connection. Returns the exit status of the
        process."""
        self.channel = Channel(3, 4)
        start_stack_thread(Channel(5, 6).fds)
        os.register_at_fork(after_in_child=self.after_fork)
        signal.signal(signal.SIGINT, self.stop)
        process = ProcessState()
        _logs.show_info()
        try:
            pack.load()
        except BaseException as err:
            self.channel.write(to_json({"fatal": describe_error(err, "the pack's import")}))
            return 1
        _runtime.runtime.importing = False
        signal.signal(signal.SIGINT, self.stop)  # again, because the pack may have changed it
        process.save()
        self.channel.write('{"ready":true}')
        while True:
            frame = self.next_request()
            if frame is None:
                process.wait_for_threads()
                self.close_loop()
                return 0
            try:
                request = decode_request(frame)
            except RecursionError:
                err = ArgumentError("the arguments have too many levels")
                self.channel.write(to_json({"error": dict(describe_error(err, ""), permanent=True)}))
                continue
            if "resumed" in request:
                continue  # the last task was stopped in end_waiting, before it could read this
            process.start_call(request)
            answer = contextvars.copy_context().run(self.run_request, request)
            if self.forked:  # the task forked, and this is the child, which returned from the task as well
                return 0
            why_spent = process.finish_call()
            with self.lock:
                if why_spent:
                    self.channel.write(to_json({"spent": why_spent}))
                self.channel.write(answer)
            try:
                process.restore()  # after sending the result, so that it is not lost if this fails
            except PermissionError:  # only root can undo a lower priority
                return 0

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

    def run_request(self, request):
        """Runs a task and returns the frame with its result or error."""
        if request["task"] not in pack.tasks:
            pack.import_late_tasks()
        task = pack.tasks.get(request["task"])
        if task is None:
            err = PackError("the pack on this node has no task %s" % request["task"])
            return to_json({"error": dict(describe_error(err, ""), permanent=True)})
        self.stop_pending, self.waits = False, 0
        self.folder = request["dir"]
        self.call = Call(request["id"], request["attempt"], request["node"])
        call_of_context.set(self.call)
        try:
            try:
                self.running = True
                try:
                    result = task.run(convert_arguments(task, request["args"] or {}))
                    if isinstance(result, types.GeneratorType):
                        self.send_items(result)
                        return '{"yielded":true}'
                    if isinstance(result, types.AsyncGeneratorType):
                        self.run_coroutine(self.send_async_items(result))
                        return '{"yielded":true}'
                    if isinstance(result, types.CoroutineType):
                        result = self.run_coroutine(result)
                finally:
                    _runtime.end_call()
            finally:
                self.running = False
                signal.setitimer(signal.ITIMER_REAL, 0)  # cancels an alarm that the task may have set
            return '{"result":%s}' % ("null" if task.ignore_result else encode_result(result))
        except BaseException as err:
            return to_json({"error": dict(describe_error(err, "the task"), permanent=task.is_permanent(err))})
        finally:
            # If another thread is in end_waiting, it must read its answer before the next request arrives.
            with self.wait_lock, self.lock:
                self.call = None

    def run_coroutine(self, coroutine):
        """Runs a coroutine and returns its result. All calls share one event loop, because a lock,
        an HTTP client or a connection pool in a module variable only works in the loop where it was
        first used."""
        import asyncio

        if self.loop is None or self.loop.is_closed():
            self.loop = event_loop()
        self.asyncio_task = self.loop.create_task(coroutine)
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
        """Cancels everything in the event loop and waits until it has ended."""
        loop, self.loop = self.loop, None
        if loop is None or loop.is_closed():
            return
        import asyncio

        async def end():
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await loop.shutdown_asyncgens()

        loop.run_until_complete(end())


def start_stack_thread(fds):
    """Starts a thread that sends the node a stack trace when it asks for one. A signal handler could not do
    this: it does not run while the main thread is in native code, and it would interrupt system calls."""

    def answer_requests():
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # they are for the pack's threads
        while os.read(fds[0], 1):
            try:
                from pytasks import _stack

                text = shorten_paths(_stack.describe(worker.main_thread, worker.asyncio_task, pack.folder + os.sep))
            except BaseException as err:
                text = "The stack cannot be read: %s\n" % message_of(err)
            data = memoryview(text.replace("\0", "").encode(errors="replace") + b"\0")
            while data:
                data = data[os.write(fds[1], data):]

    was = threading.stack_size(1 << 20)  # the default of 8 MiB would count as memory of the task
    try:
        _thread.start_new_thread(answer_requests, ())  # not a threading.Thread, which packs would find
    except RuntimeError:
        pass  # tasks can still run if the system allows no more threads
    threading.stack_size(was)


def event_loop():
    """Returns the event loop of this thread. If a module has already used the loop during the
    import, it is the same one."""
    import asyncio
    import warnings

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # some versions of Python warn if there is no loop yet
        try:
            loop = asyncio.get_event_loop()
        except RuntimeError:
            loop = None
    if loop is None or loop.is_closed():
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
    return loop


class Output(io.FileIO):
    """Standard output or standard error. It discards what code from earlier calls prints, so that
    it does not end up in the log of the current task."""

    def write(self, data):
        thread = threading.get_ident()
        worker.prints[thread] = object()
        try:
            return len(data) if worker.is_leftover() else super().write(data)
        finally:
            worker.prints.pop(thread, None)


FIRST_LOCALE = _locale.setlocale(_locale.LC_ALL, None)


def current_locale():
    return _locale.setlocale(_locale.LC_ALL, None) if "locale" in sys.modules else FIRST_LOCALE


def start_method():
    module = sys.modules.get("multiprocessing")
    return module and module.get_start_method(allow_none=True)


def socket_timeout():
    module = sys.modules.get("socket")
    return module and module.getdefaulttimeout()


# The settings that a task can change for its whole process: for each, a function that reads it and one that writes it.
SIGNALS = [getattr(signal, "SIG" + name) for name in "HUP INT USR1 USR2 PIPE ALRM TERM CHLD".split()]
SETTINGS = [
    (lambda: list(sys.path), lambda was: sys.path.__setitem__(slice(None), was)),
    (lambda: list(sys.argv), lambda was: setattr(sys, "argv", was)),
    (lambda: [_signal.getsignal(number) for number in SIGNALS], lambda was: list(map(signal.signal, SIGNALS, was))),
    (lambda: os.getpriority(os.PRIO_PROCESS, 0), lambda was: os.setpriority(os.PRIO_PROCESS, 0, was)),
    (sys.getrecursionlimit, sys.setrecursionlimit),
    (sys.gettrace, sys.settrace),
    (sys.getprofile, sys.setprofile),
    (gc.isenabled, lambda was: gc.enable() if was else gc.disable()),
    (current_locale, lambda was: _locale.setlocale(_locale.LC_ALL, was)),
    (start_method, lambda was: sys.modules["multiprocessing"].set_start_method(was, force=True)),
    (socket_timeout, lambda was: sys.modules["socket"].setdefaulttimeout(was)),
]


class ProcessState:
    """Restores what a call may have changed in the process, so that the next call finds it
    unchanged. If writing a setting is as fast as reading it, the setting is written without a
    comparison."""

    def __init__(self):
        self.files = [fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 100) for fd in range(3)]  # copies of descriptors 0 to 2
        for fd, name in (1, "stdout"), (2, "stderr"):
            old = getattr(sys, name)
            raw = Output(fd, "w", closefd=False)
            new = io.TextIOWrapper(raw, old.encoding, old.errors, write_through=True)
            raw.name, new.mode = old.name, old.mode
            setattr(sys, name, new)
            setattr(sys, "__%s__" % name, new)

    def save(self):
        """Records the state of the process after the pack was imported."""
        self.environ = os.environ
        self.env = dict(os.environ._data)  # the raw bytes, which take only a microsecond to compare
        self.initial = dict(os.environ)
        self.call_variables = {}  # the environment variables of the last call
        self.streams = sys.stdin, sys.stdout, sys.stderr
        self.settings = [(read, write, read()) for read, write in SETTINGS]
        self.threads = set(threading.enumerate())
        self.busy = []  # threads of the last call that are still working
        self.umask = os.umask(0o077)
        numbers = {getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")}
        self.limits = {number: resource.getrlimit(number) for number in numbers}
        tempfile = sys.modules.get("tempfile")
        # Each call has its own folder for temporary files, unless the pack has chosen another one.
        self.moves_tempdir = tempfile is None or tempfile.tempdir in (None, os.environ.get("TMPDIR"))
        self.restore()

    def start_call(self, request):
        if pack.workdir:
            pack.workdir.reset()
        else:
            os.chdir(request["dir"])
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
                os.environ[name] = value
                self.env[os.fsencode(name)] = os.fsencode(value)
        self.call_variables = variables
        if self.moves_tempdir and "tempfile" in sys.modules:
            sys.modules["tempfile"].tempdir = request["tmp"]

    def finish_call(self):
        """Restores the standard streams. Returns "", or why this process cannot run another
        call."""
        for stream in {sys.stdout, sys.stderr, *self.streams[1:]}:
            try:
                stream.flush()
            except Exception:
                pass  # the stream is closed, or the task has replaced it with another object
        del stream  # a wrapper closes our stream when Python deletes it, which must happen before the check below
        sys.stdin, sys.stdout, sys.stderr = self.streams
        try:
            if any(stream.closed for stream in self.streams):
                return "a standard stream is closed"
        except ValueError as err:  # "underlying buffer has been detached"
            return str(err)
        return self.check_threads() if threading.active_count() > 1 else ""

    def restore(self):
        """Restores the process to the state that save recorded."""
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
        for read, write, was in self.settings:
            if read() != was:
                write(was)
        if "resource" in sys.modules:
            for number, was in self.limits.items():
                if resource.getrlimit(number) != was:
                    resource.setrlimit(number, was)
        if worker.loop is not None:
            sys.modules["asyncio"].set_event_loop(worker.loop)  # asyncio.run in the task removes it

    def check_threads(self):
        """Looks for threads that the call has left running. Returns "", or why this process cannot
        run another call.

        Threads that wait for work, as in an executor, may stay. So may daemon threads that are
        working, because many modules have them, but their output is discarded. Any other working
        thread ends the process."""
        executors = getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", {})
        for _ in range(10):
            frames = sys._current_frames()
            left = [thread for thread in threading.enumerate() if thread not in self.threads]
            at_work = [thread for thread in left if not is_waiting(frames.get(thread.ident), executors.get(thread))]
            worker.muted_threads = set(at_work)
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
        begun = dict(worker.prints)
        for thread in threads:
            tries = 0
            while thread.ident in begun and worker.prints.get(thread.ident) is begun[thread.ident]:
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


# ---- Modes ----


def describe():
    channel = Channel(4)
    try:
        pack.load(warn=True)
        answer = {"specs": pack.specs(), "warnings": pack.warnings}
    except BaseException as err:
        answer = {"fatal": describe_error(err, "the pack's import")}
    channel.write(to_json(answer))
    return 0


def run_tests(options):
    """Runs the tests in all files named test_*.py, in the pack's folder and its subfolders."""
    import unittest

    names = []
    for folder, folders, files in os.walk(pack.folder):
        folders[:] = sorted(name for name in folders if name.isidentifier())
        inside = os.path.relpath(folder, pack.folder).replace(os.sep, ".").strip(".")
        for name in sorted(files):
            if name.startswith("test_") and name.endswith(".py"):
                names.append(".".join(part for part in (pack.modules.package, inside, name[:-3]) if part))
    if not names:
        print("The pack has no tests. Put them into files named test_*.py.")
        return 0
    if not pack.script and pack.modules.has_own_tasks():  # unittest follows the names of the tests from there
        __import__("tasks").packs = sys.modules["tasks.packs"]
    sys.stderr = sys.stdout
    program = unittest.main(module=None, argv=["pytasks pack test"] + options + names, exit=False)
    return 0 if program.result.wasSuccessful() else 1


def exit_process(status):
    """Ends the process without waiting for threads that the pack's code has left running."""
    import atexit

    try:
        if not worker.forked:
            atexit._run_exitfuncs()
    except BaseException:
        sys.excepthook(*sys.exc_info())
    for stream in sys.stdout, sys.stderr:
        try:
            stream.flush()
        except Exception:
            pass
    os._exit(status)


def keep_truncate_working():
    """Before Linux 6.2, the sandbox has to refuse truncate(2). It allows the same for a file that is open."""
    import errno

    try:
        os.truncate("", 0)
    except OSError as err:
        if err.errno != errno.ENOSYS:
            return

    def truncate(path, length):
        """Truncates a file, given by its path or its descriptor, to a length."""
        if isinstance(path, int):
            return os.ftruncate(path, length)
        fd = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
        try:
            os.ftruncate(fd, length)
        finally:
            os.close(fd)

    truncate.__module__, truncate.__qualname__ = "os", "truncate"  # for pickle
    os.truncate = truncate
    os.supports_fd.add(truncate)


def main():
    if hasattr(sys, "set_int_max_str_digits"):
        sys.set_int_max_str_digits(0)  # allows integers of any size; the node limits the size of arguments and results
    import faulthandler

    faulthandler.enable()  # if C code crashes, the log shows where
    keep_truncate_working()
    pack.install()
    mode = sys.argv[1]
    if mode == "serve":
        return worker.serve()
    if mode == "describe":
        return describe()
    return run_tests(sys.argv[5:])


pack = Script(*sys.argv[2:5]) if sys.argv[4] else Pack(*sys.argv[2:4])
worker = Worker()
if __name__ == "__main__":
    try:
        status = main()
    except BaseException:  # for example if the pack's code broke something that this program needs
        sys.excepthook(*sys.exc_info())
        status = 1
    exit_process(status)
elif __name__ == "__mp_main__":  # a process that the pack's code started with multiprocessing
    _logs.show_info()
    keep_truncate_working()
    pack.install()
