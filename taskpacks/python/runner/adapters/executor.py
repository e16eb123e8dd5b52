"""Runs the calls of a pytasks.Executor. This is the only code of a worker that unpickles, and the node sends it only
tasks whose callers may send code anyway. A process that has run one such task runs only those of the same Executor."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import json
import logging
import os
import pickle
import sys
import time
from binascii import crc32
from typing import Any, Callable, Dict, List, Optional, Sequence, Tuple

from pytasks import Permanent, TaskStopped, stored
from pytasks._base import patches, runtime
from pytasks._base.module_names import module_for
from pytasks._executor import display
from pytasks._executor.envelope import (
    MAX_INLINE, RECORD, REPORT, Answer, Applied, Failure, Logger, Part, Request, Setup, inputs_in, seal, unseal,
)
from pytasks._program import hooks, pickling
from pytasks._program.pickling import PROTOCOL, Incompatible, Inputs, Parcel, differences, is_atom, load, new_exception
from pytasks._values.files import EPHEMERAL_TYPE, VALUE_TYPE, File
from pytasks._values.plain import encode

from ..base.alarm import Alarm
from ..base.errors import describe_error
from ..base.timing import timing
from ..checks.sockets import Sockets
from ..values.results import ResultFiles
from .output import MAX_LIVE, QUIET, Live, Observer

LINE = logging.Formatter(logging.BASIC_FORMAT)  # for the task's log


class Loggers:
    """Gives this worker the loggers of its caller, as a forked process has them. The handlers stay with the caller,
    because they write to its files and streams, so the records travel."""

    def __init__(self, script: str, observer: Observer, process_name: str) -> None:
        """script is the name of the module that is __main__ in the caller."""
        self.script, self.observer, self.process_name = script, observer, process_name
        self.known: Dict[str, Logger] = {}
        self.last: Any = None  # the latest record in the task's log

    def apply(self, loggers: Dict[str, Logger]) -> None:
        """Takes over what the caller has changed since the last task. Other changes are those of its calls."""
        if loggers == self.known:
            return
        is_first = not self.known
        if is_first and self.script not in loggers:
            self.rename_script()
        for name in loggers.keys() | self.known.keys():
            wanted = loggers.get(name, Logger())
            if name == "*" and wanted != self.known.get(name):
                logging.disable(wanted.level)
            elif wanted != self.known.get(name):
                self.configure(name, wanted, is_first)
        self.known = loggers
        if logging.lastResort is not None:
            logging.lastResort.setLevel(logging.WARNING)

    def rename_script(self) -> None:
        known = logging.root.manager.loggerDict
        logging.getLogger(self.script)
        for name, logger in list(known.items()):
            if isinstance(logger, logging.Logger) and (name + ".").startswith(self.script + "."):
                logger.name = "__main__" + name[len(self.script):]
                known[logger.name] = logger

    def configure(self, name: str, wanted: Logger, is_first: bool) -> None:
        logger = logging.getLogger(name)
        logger.setLevel(wanted.level)
        logger.propagate, logger.disabled = wanted.propagate, wanted.disabled
        replaces_all = is_first and (wanted.has_handlers or not name)  # those of the import, which the caller has too
        logger.handlers = [kept for kept in logger.handlers if not replaces_all and not isinstance(kept, Forwarder)]
        if wanted.has_handlers:
            logger.handlers.append(Forwarder(self, name))


class Forwarder(logging.Handler):
    """Stands for the handlers of one of the caller's loggers."""

    def __init__(self, loggers: Loggers, logger: str) -> None:
        super().__init__()
        self.loggers, self.logger = loggers, logger

    def emit(self, record: logging.LogRecord) -> None:
        try:
            observer, line = self.loggers.observer, LINE.format(record)  # also sets message and exc_text
            if self.loggers.last is not record:
                self.loggers.last = record
                observer.collect()
                os.write(observer.worker.process.files[2], (line + "\n").encode(errors="backslashreplace"))
            attributes = {name: as_data(value) for name, value in vars(record).items() if name != "args"}
            attributes.update(msg=record.message, args=None, exc_info=None)
            if record.processName == "MainProcess":  # nobody has imported multiprocessing
                attributes["processName"] = self.loggers.process_name
            # A library that is imported only now adds the handler that it has also added in the caller.
            others = logging.getLogger(self.logger).handlers if self.logger else []
            is_printed = any(type(handler) is logging.StreamHandler for handler in others)
            observer.add_record(pickle.dumps((self.logger, is_printed, attributes), PROTOCOL))
        except Exception:
            self.handleError(record)


def as_data(value: Any, depth: int = 4) -> Any:
    """Returns a value that the caller can load without any code of the program."""
    if is_atom(value) or type(value) in (str, bytes):
        return value
    if depth and type(value) in (list, tuple):
        return type(value)(as_data(item, depth - 1) for item in value)
    if depth and type(value) is dict:
        return {as_data(key, 0): as_data(item, depth - 1) for key, item in value.items()}
    return str(value)


NAME = "PytasksWorker-%d"
FIRST_FAILURES = 2  # see is_failing
# After results of this size, a task starts no more calls: the results of all running tasks must fit on each disk.
ENOUGH_BYTES = 8 << 20
LAST_BYTES = 1 << 20  # the same after one result of this size, because only the last one travels without being copied
MAX_BYTES = 32 << 20  # the same within a chunk whose size the program has chosen
MAX_EXCEPTION = 17 << 10  # in bytes of JSON; the node keeps 20 KiB, and the rest is for references to files
# The modules whose functions make several calls.
BATCHES = ("pytasks._executor.pool", "pytasks._executor.joblib_worker", "pytasks._dask.steps")
# With both, the JSON of an intermediate value stays below the 64 KiB that the log takes. In bytes.
MAX_INTERMEDIATE, MAX_INTERMEDIATE_OUTPUT = 8 << 10, 32 << 10


class CallsFailed(Exception):
    """Calls of a task have failed. The worker sends the frame as the task's error."""

    def __init__(self, frame: Dict[str, Any]) -> None:
        self._pytasks_frame = frame


def call(workers: str, call: str, data: dict):  # type: ignore[no-untyped-def,type-arg]  # the node reads this signature
    """Runs calls of pytasks.Executor, Pool or joblib. Only the program that made them can read their results."""


class CallTask:
    """The task type PACK.call.*. It has the same interface as pack.Task."""

    fn, doc = staticmethod(call), call.__doc__
    strict = bound = ignore_result = is_celery = exact = False
    converters: List[Any] = []
    path = name = ""

    def __init__(self, worker: Any = None) -> None:
        self.worker = worker

    def find_wrapper(self, warn: bool) -> str:
        return ""

    def options(self) -> Dict[str, Any]:
        return {"runs_code": True}

    def is_permanent(self, err: BaseException) -> bool:
        return True

    def run(self, kwargs: Dict[str, Any]) -> Dict[str, Any]:
        timing.since = 0.0  # only the calls themselves are computing
        if not hasattr(self.worker, "calls"):
            self.worker.calls = Process(self.worker)
        if not self.worker.calls.number:
            self.worker.calls.begin()
        self.worker.calls.take_number(kwargs["data"].get("worker"))
        return Batch(self.worker.calls, kwargs["data"]).run("live" in kwargs["data"])


def add_spec(pack: Any) -> None:
    pack.tasks[pack.name + ".call.*"] = CallTask()


class Process:
    """What lasts from one task of an Executor to the next."""

    def __init__(self, worker: Any) -> None:
        self.worker, self.observer, self.sockets = worker, Observer(worker), Sockets()
        self.tasks, self.report_alarm = 0, Alarm()
        self.is_initialized = False
        self.inherited = Applied()
        self.digests: Dict[Tuple[str, str], bytes] = {}  # of the caller's variables that have arrived
        self.texts: Dict[str, Any] = {}  # the large strings and bytes of the latest call
        self.before: Dict[int, Dict[str, Any]] = {}  # the variables before any code of the caller ran; see scopes
        self.own: set[Tuple[int, str]] = set()  # those that the initializer has assigned
        worker.process.keeps_changes = True
        self.number = 0  # until begin
        self.child: Any = None  # what multiprocessing.current_process returns
        script = worker.pack.modules.script_module() if worker.pack.script else "__main__"
        self.loggers = Loggers(script, self.observer, "")
        self.template_notes: Dict[str, List[str]] = {}  # for the first answer
        self.bytecode: Dict[str, bytes] = {}  # see keep_bytecode
        patches.wrap_on_import("py_compile", "compile", self.keep_bytecode)

    def keep_bytecode(self, compile: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """A node drops what imports write to __pycache__. These files look the same, so the answer has them."""
        path, copy = compile(*args, **kwargs), self.worker.pack.folder_copy
        if path and copy and "__pycache__" in os.fspath(path).split(os.sep):
            with open(path, "rb") as file:
                self.bytecode[os.path.relpath(path, copy.root)] = file.read()
        return path

    def begin(self) -> None:
        """Does what a template cannot do for its workers."""
        self.number = 1 + int.from_bytes(os.urandom(4), "big") // 4  # for clients that send none
        self.observer.begin(translation("outward"))
        patches.after_import("multiprocessing.process", self.become_child)

    def become_child(self, module: Any) -> None:
        """Programs ask multiprocessing whether they are the main process, to do some things only once."""
        self.child = module.current_process()
        self.child.name, self.child._identity = NAME % self.number, (self.number,)
        patches.replace(module, "_parent_process", module._ParentProcess("MainProcess", os.getppid(), os.pipe()[0]))

    def take_number(self, number: Optional[int]) -> None:
        """The caller numbers its workers, because only it knows those on other nodes."""
        old, self.number = self.number, number or self.number
        self.loggers.process_name = NAME % self.number
        if self.child is not None:
            self.child._identity = (self.number,)
            if self.child.name == NAME % old:  # the program may have chosen another
                self.child.name = NAME % self.number

    def prepare(self, setup: Setup, notes: Dict[str, List[str]]) -> None:
        self.tasks += 1
        if setup.max_tasks is not None and self.tasks >= setup.max_tasks:
            self.worker.process.retire("it has run max_tasks_per_child tasks")
        if self.tasks == 1:
            notes.update(self.template_notes, started=[str(os.getpid())])
        self.inherit(setup, notes)
        if not self.is_initialized:
            initializer = unpack(setup.initializer, notes) if setup.initializer is not None else None
            self.before = {id(scope): dict(scope) for scope in self.scopes()}
            if initializer is not None:
                began, imports = time.monotonic(), timing.imports
                initialize(*initializer)
                timing.imports = imports + time.monotonic() - began  # it is a part of the worker's start
                self.own = self.assigned()
            self.is_initialized = True

    def inherit(self, setup: Setup, notes: Dict[str, List[str]]) -> None:
        """Takes over what the workers of a local pool would get from their parent."""
        if self.tasks <= 1:
            sys.setrecursionlimit(max(sys.getrecursionlimit(), setup.settings["recursion_limit"]))
        notes.setdefault("threads", []).extend(self.inherited.apply(setup.settings))
        changed = {name for name, digest in setup.digests.items() if self.digests.get(name) != digest}
        if changed and setup.variables is not None:
            self.apply(unpack(setup.variables, notes)[-1], changed)
            self.digests.update(setup.digests)
        for name in setup.settings.get("in_main", ()):  # see CodeTracker.add_pickled
            if hasattr(module_for("__main__"), name):
                setattr(sys.modules["__main__"], name, getattr(module_for("__main__"), name))

    def scopes(self) -> List[Any]:
        """Returns the environment, and the variables of each module of the program."""
        return [os.environ, *self.worker.pack.modules.scopes()]

    def assigned(self) -> set[Tuple[int, str]]:
        """Returns the variables that the initializer or calls have assigned: the id of the scope, and the name."""
        return {
            (id(scope), name) for scope in self.scopes() for old in [self.before.get(id(scope), scope)]
            for name, value in list(scope.items())
            if (old.get(name) != value if scope is os.environ else old.get(name, old) is not value)
        }

    def apply(self, state: Dict[str, Dict[str, Any]], changed: set[Tuple[str, str]]) -> None:
        """Sets the variables that the caller has changed, except those of the initializer. A variable that comes only
        now, with another function, does not replace what calls have assigned. The module "" is the environment."""
        assigned = self.assigned() if self.before else set()
        for module, values in state.items():
            scope = id(getattr(module_for(module), "__dict__", None) if module else os.environ)
            for name in list(values):
                kept = self.own if (module, name) in self.digests else assigned
                if (module, name) not in changed or (scope, name) in kept:
                    del values[name]
        for name, value in state.pop("", {}).items():
            os.environ.pop(name, None)
            os.environ.update({} if value is None else {name: value})
        getattr(runtime.runtime, "pack").variables().apply(state)


def share_variables(worker: Any, request: Dict[str, Any], check: Callable[[], str]) -> str:
    """Gives a template the global variables of a request. Returns why its forks cannot have them, or ""."""
    envelope = request["args"].get("data") if request.get("runs_code") else None
    if type(envelope) is not dict or "shares" not in envelope or hooks.start_hooks:  # those run before the variables
        return ""
    process = worker.calls = Process(worker)
    added = {name: value for name, value in request.get("env", {}).items() if name not in os.environ}
    os.environ.update(added)  # for the modules that the variables import
    try:
        contextvars.copy_context().run(process.inherit, unseal(envelope).setup, process.template_notes)
    except (Exception, SystemExit) as err:  # the first call tries again, and reports it
        return "its global variables cannot be loaded before a call: " + type(err).__name__
    finally:
        for name in added:
            os.environ.pop(name, None)
    getattr(sys.modules.get("pytasks._values.buffers"), "kept", []).clear()  # no fork will read these pickles again
    return check()


def tensors_among(function: Any, arguments: Any) -> Optional[Callable[[Any], None]]:
    """Returns what checks them after the call. joblib and Dask share no tensors, even locally."""
    from ..checks.tensor_arguments import check, versions_in

    given = [getattr(function, "__self__", function), *arguments]
    versions = None if getattr(function, "__module__", "") in BATCHES[1:] else versions_in(given)
    return functools.partial(check, versions) if versions else None


def initialize(function: Any, *args: Any) -> None:
    """Runs an initializer. The temporary folder of a call is emptied after it, but these files must last."""
    import tempfile

    usual, tempfile.tempdir = tempfile.tempdir, tempfile.mkdtemp(prefix=".tmp", dir=os.environ.get("HOME"))
    try:
        function(*args)
    finally:
        tempfile.tempdir = usual


def translation(direction: str) -> Any:
    """Returns a moved_paths.Translation, or None."""
    return getattr(getattr(runtime.runtime, "pack").folder_copy, direction, None)


def translated(parcel: Parcel) -> Parcel:
    inward = translation("inward")
    if inward is None:
        return parcel
    pairs = [(blob, blob if type(blob) is bytes else blob._buffer()) for blob in parcel.segments]
    return parcel._replace(segments=[blob if (new := inward.of_pickle(old)) is old else new for blob, old in pairs])


def unpack(
    parcel: Parcel, notes: Dict[str, List[str]], texts: Optional[Dict[str, Any]] = None, inputs: Optional[Inputs] = None
) -> List[Any]:
    values = load(translated(parcel), is_worker=True, texts=texts, inputs=inputs)
    for difference in differences(parcel.versions, is_worker=True) if parcel.versions else ():
        if difference not in notes.setdefault("versions", []):
            notes["versions"].append(difference)
    return values


class Batch:
    """The calls of one task."""

    def __init__(self, process: Process, envelope: Dict[str, Any]) -> None:
        self.process, self.worker, self.envelope = process, process.worker, envelope
        self.request: Request = unseal(envelope)
        self.format: int = envelope["format"]
        self.is_intermediate = "intermediate" in envelope
        self.values: List[Any] = []
        self.notes: Dict[str, Any] = {}
        self.function: Any = None  # the copy that the latest call has used
        self.parcel: Any = None  # of the latest Part
        self.chunk: List[Any] = []  # the values in that parcel
        self.size = self.last_size = 0  # of the values, and of the last parcel among them, in bytes
        self.printed: List[int] = []  # the size of the output after each call; empty if there is none
        self.preview = ""  # of the first result
        self.error: Optional[Dict[str, Any]] = None  # describes the first exception
        self.inward, self.outward = translation("inward"), translation("outward")

    def run(self, is_live: bool = False) -> Dict[str, Any]:
        observer = self.process.observer
        observer.start(Live(self.worker, QUIET if "serial" in self.envelope else 0.0) if is_live else None)
        try:
            seconds = self.run_calls()
        finally:
            output = observer.stop()
            if "reports" in self.envelope and not self.worker.forked:
                self.process.report_alarm.cancel()
        if self.outward is not None and not {str, tuple}.isdisjoint(map(type, self.values)):
            self.values = self.outward.of_value(self.values)  # only the atoms are left
        self.notes.update(files=self.worker.process.file_notes(), sockets=self.process.sockets.take())
        self.notes["bytecode"], self.process.bytecode = self.process.bytecode, {}
        if "pytasks._sharing.files" in sys.modules:
            self.notes["looked"] = sys.modules["pytasks._sharing.files"].looks.take()
        self.notes.update(attempt=is_live and self.worker.call.attempt, printed=self.printed)
        if self.worker.import_seconds is not None and self.request.setup.max_tasks is None:
            self.notes["slow_start"] = self.worker.had_slow_start()
        if self.error is not None or len(self.values) < len(self.request.calls):
            self.count_calls()
        answer = Answer(self.values, seconds, output, {kind: notes for kind, notes in self.notes.items() if notes})
        if self.error is not None:
            raise CallsFailed(with_answer(self.worker, self.error, answer, self.format))
        if self.is_intermediate:
            answer = answer._replace(output=first_output(output, self.worker.call.id))
            return {"value": self.preview, "data": seal(answer, self.format, File, b"".join)}
        more = " (the first of %d results)" % len(self.values) if len(self.values) > 1 else ""
        serial = {"serial": self.envelope["serial"]} if "serial" in self.envelope else {}
        return {"value": self.preview + more, "data": seal(answer, self.format, File, self.place), **serial}

    def count_calls(self) -> None:
        """Tells the node how many calls of the program have succeeded and failed, if the task's outcome does not."""
        failures = [value for value in self.values if type(value) is Failure]
        if len(self.request.calls) > 1:
            timing.counts = len(self.values) - len(failures), len(failures)
        elif failures and "position" in failures[0].described:
            timing.counts = failures[0].described["position"], 1

    def run_calls(self) -> float:
        """Returns how long the calls have taken, without what only the first call of a process needs."""
        request, values = self.request, self.values
        try:
            self.process.loggers.apply(request.loggers)
            self.process.prepare(request.setup, self.notes)
            if request.function is not None:
                self.function = self.unpack(request.function)[0]
        except BaseException as err:
            if not self.process.is_initialized:
                self.worker.process.retire("its initializer has failed")
            values += [self.failure(err, is_fatal=not isinstance(err, Incompatible))] * len(request.calls)
            return 0.0
        self.worker.pack.watch_generators(self.worker.call.type)
        began = time.monotonic()
        end = began + (request.seconds or float("inf"))
        step, checks = request.chunksize or 1, request.checks
        observer = self.process.observer
        if "reports" in self.envelope:
            self.process.report_alarm.set(end, self.report)
        timing.start_computing()
        for arguments in request.calls:
            is_between = bool(values) and len(values) % step == 0
            if is_between and (time.monotonic() > end or self.is_failing()) or self.is_full(len(values)):
                break
            is_new_chunk = is_between and request.chunksize is not None
            if is_new_chunk and checks:
                checks = False
                self.note_change(", or set chunksize")
            values.append(self.run_call(arguments, renews=is_new_chunk or is_between and request.fresh))
            if "ephemeral" not in self.envelope:  # no run resumes from such an answer
                observer.collect()
            if observer.size:  # a run that is resumed may need only some of these calls
                self.printed += [0] * (len(values) - 1 - len(self.printed)) + [observer.size]
        timing.stop_computing()
        seconds = time.monotonic() - began
        pickling.check_shared_tensors()
        # The rest of a chunk gets new copies.
        is_cut = len(values) < len(request.calls) and (request.seconds is None or len(values) % step > 0)
        if checks or is_cut:
            self.note_change("" if is_cut else ", or set chunksize")
        return seconds

    def report(self) -> None:
        """Runs in another thread when the time is up. From then on, no call starts after the current one."""
        values = list(self.values)
        for known in values if self.size < MAX_LIVE else [], []:
            envelope = seal(Answer(known, 0.0, [], {"started calls": len(values) + 1}), self.format, File, b"".join)
            if not envelope["files"] and len(envelope["pickle"]) < 2 * MAX_LIVE:
                self.worker.send('{"item":[%d,%d,"%s"]}' % (self.worker.call.attempt, REPORT, envelope["pickle"]))
                return

    def is_failing(self) -> bool:
        """Reports whether the first calls have all failed. This node may be sick, so others should get the rest."""
        values = self.values
        return (
            type(values[0]) is Failure and len(values) >= FIRST_FAILURES and "yields_if_failing" in self.envelope
            and all(type(value) is Failure for value in values[:FIRST_FAILURES])
        )

    def is_full(self, count: int) -> bool:
        """Reports whether the task ends after so many results, because of their size."""
        may_end = self.request.seconds is not None and count % (self.request.chunksize or 1) == 0
        return self.size > MAX_BYTES or may_end and (self.size > ENOUGH_BYTES or self.last_size > LAST_BYTES)

    def unpack(self, parcel: Parcel) -> List[Any]:
        was_computing = timing.stop_computing()
        try:
            return unpack(parcel, self.notes, self.process.texts, self.inputs())
        finally:
            if was_computing:
                timing.start_computing()

    def inputs(self) -> Optional[Inputs]:
        inputs = inputs_in(self.envelope, functools.partial(unpack, notes=self.notes))

        def moved(position: int) -> Any:
            value = inputs and inputs(position)
            return self.inward.of_value(value) if is_atom(value) else value  # the others were in parcels

        return inputs and (inputs if self.inward is None else moved)

    def note_change(self, advice: str) -> None:
        if self.has_changed():
            self.notes["changed"] = advice

    def has_changed(self) -> bool:
        """Reports whether the calls have changed the function, or objects that they share."""
        request = self.request
        try:
            new = load(translated(self.parcel), is_worker=True, inputs=self.inputs())[:-1] if self.chunk else []
            used = self.chunk[:-1]
            if request.function is not None and not request.fresh:
                new += load(translated(request.function), is_worker=True, inputs=self.inputs())
                used.append(self.function)
            first, second = pickling.dump(new), pickling.dump(used)
        except Exception:
            return True  # they could be pickled before
        return first.segments != second.segments or list(map(crc32, first.buffers)) != list(map(crc32, second.buffers))

    def run_call(self, arguments: Any, renews: bool) -> Any:
        """renews gives this call and the next ones a new copy of the function."""
        request = self.request
        try:
            if type(arguments) is Part:
                if arguments.position == 0 or not self.chunk:
                    self.parcel, self.chunk = arguments.chunk, self.unpack(arguments.chunk)
                arguments = self.chunk[-1][arguments.position]
            elif type(arguments) is not tuple:
                arguments = self.unpack(arguments)
            elif self.inward is not None:
                arguments = self.inward.of_value(arguments)
            if request.function is None:
                self.function, *arguments = arguments
            elif renews:
                self.function = self.unpack(request.function)[0]
        except BaseException as err:
            return self.failure(err, is_fatal=not isinstance(err, Incompatible))
        try:
            tensors = tensors_among(self.function, arguments) if "torch" in sys.modules else None
            if request.keywords:
                count = len(arguments) - len(request.keywords)
                result = self.function(*arguments[:count], **dict(zip(request.keywords, arguments[count:])))
            else:
                result = self.function(*arguments)
            if tensors:
                tensors(result)
            if self.worker.pack.laptop:
                self.worker.pack.laptop.check_arguments(arguments)
                self.worker.pack.laptop.check_result(result)
        except BaseException as err:
            return self.failure(err, arguments=arguments)
        try:
            if not self.values:
                shown = result.values[0] if stored.name_of(type(result)) == "Outcome" and result.values else result
                self.preview = display.shorten(display.preview(shown), display.MAX_PREVIEW)
            if is_atom(result):
                return result
            timing.stop_computing()
            return self.pack(result)
        except BaseException as err:
            return self.failure(err, arguments=arguments)._replace(result=display.preview(result))
        finally:
            if not timing.since:
                timing.start_computing()

    def pack(self, value: Any) -> Parcel:
        pickled = pickling.dump([value], like_joblib=stored.name_of(type(value)) == "Outcome", format=self.format)
        if self.outward is not None and any(map(self.outward.encoded.search, pickled.segments[0])):
            pickled.segments[0] = [self.outward.of_pickle(b"".join(pickled.segments[0]))]
        if self.inward is not None and self.worker.pack.folder_copy.is_named_in(pickled.segments[0] + pickled.buffers):
            self.notes["moved"] = self.worker.pack.folder_copy.path
        self.last_size = sum(map(len, pickled.segments[0])) + sum(map(len, pickled.buffers))
        self.size += self.last_size
        # The next call may change the memory of this result, so it gets copied. All copies become one file.
        is_last = len(self.values) + 1 == len(self.request.calls) or self.is_full(len(self.values) + 1)
        limit = MAX_INTERMEDIATE if self.is_intermediate and self.error is None else MAX_INLINE
        parcel = pickled.parcel(lambda parts: self.place(parts, limit if is_last else sys.maxsize), apart=0)
        for file in parcel.files:
            if file._path is not None:
                self.worker.process.written.returned(file._path)
                self.size += MAX_BYTES  # ends the task, because the next call may write to the same file
        return parcel

    def place(self, parts: Sequence[Any], limit: int = MAX_INLINE) -> Any:
        if sum(map(len, parts)) <= limit:
            return b"".join(parts)
        is_ephemeral = "ephemeral" in self.envelope and self.error is None  # the readers of a task inherit its error
        return File._of_buffers(parts, "result", EPHEMERAL_TYPE if is_ephemeral else VALUE_TYPE)

    def failure(self, err: BaseException, is_fatal: bool = False, arguments: Any = None) -> Failure:
        """arguments are those of the call, if it has started."""
        if isinstance(err, TaskStopped) or self.worker.forked:
            raise err
        pickling.explain_read_only(err)
        described = describe_error(self.worker.pack, err, "the call")
        described = self.outward.of_value(described) if self.outward is not None else described
        is_batch = getattr(self.function, "__module__", "") in BATCHES and bool(display.failed)
        position, preview = display.failed.pop() if is_batch else (len(self.values), "")
        if self.error is None:
            self.error = dict(described, permanent=is_fatal or isinstance(err, (Permanent, Incompatible)))
            if arguments is not None:
                preview = preview or display.preview_call(self.function, arguments, self.request.keywords)
                self.error["exception"] = dict(described.get("exception") or {}, call=preview, position=position)
        if is_batch:
            described = dict(described, position=position)
        parcels = []
        for version in lambda: err, lambda: without_unpicklable(err):
            with contextlib.suppress(Exception):  # without a parcel, the caller gets a stand-in
                parcels.append(self.pack(version()))
                break
        return Failure(parcels, described, is_fatal, "")


def without_unpicklable(err: BaseException) -> BaseException:
    """Returns a copy of an exception that has a text in place of each argument or attribute that pickle refuses."""

    def usable(value: Any) -> Any:
        try:
            pickling.dump([value])
        except (pickle.PicklingError, TypeError, AttributeError, RuntimeError, ValueError):
            return "<%s, which cannot be pickled>" % type(value).__name__
        return value

    copy: BaseException = new_exception(type(err), tuple(map(usable, err.args)))
    vars(copy).update({name: usable(value) for name, value in vars(err).items()})
    return copy


def first_output(output: List[Tuple[int, bytes]], id: str) -> List[Tuple[int, bytes]]:
    """Returns as much output as the answer with an intermediate value has room for. id is that of the task."""
    room = MAX_INTERMEDIATE_OUTPUT
    for index, (fd, data) in enumerate(output):
        if len(data) > room:
            notice = b"\npytasks: the rest of this output is in the log of the task %s\n" % id.encode()
            return [*output[:index], *([] if fd == RECORD else [(fd, data[:max(room, 0)])]), (2, notice)]
        room -= len(data) + 16  # with its pickle
    return output


def with_answer(worker: Any, error: Dict[str, Any], answer: Answer, format: int) -> Dict[str, Any]:
    """Returns the error of a task with its answer inside, because a failed task has no result."""
    described = error.get("exception") or {}
    room = (MAX_EXCEPTION - len(json.dumps(described))) * 3 // 4

    def place_in_error(parts: List[Any]) -> Any:
        return parts[0] if len(parts[0]) <= room else File._of_buffers(parts, "result")

    files = ResultFiles(worker.folder, False)
    envelope = json.loads(encode(seal(answer, format, File, place_in_error), "result", files.send))
    if files.paths:
        worker.send(json.dumps({"files": files.paths}))
    return dict(error, exception=dict(described, answer=envelope))
