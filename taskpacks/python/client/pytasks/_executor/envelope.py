"""What an Executor and a worker send each other, and how that fits into the JSON of a task.

An envelope is {"format": 2, "pickle": BASE64 or a file, "files": [...]}. Its pickle has only plain data and Parcels, so
it always opens, and a value that cannot be unpickled fails only its own call. That of a request also has "worker", a
number. New fields belong there, because earlier releases cannot open a pickle with a longer Request. stored.py explains
the formats; an answer has that of its request.

From cluster level 4 on, a request may have "inputs", a list of the envelopes of Answers. The caller writes
{"$from": 0, "path": "/data"} for the task's first input, and the node puts that task's envelope there. The worker
replaces pickling.Input(n) with the first value of the Answer at position n, in the arguments and in the function.

A request with "intermediate" is for a task with the option readers. The files of its answer hold only the value, so
that the cluster can compare them when it repeats the task, and the rest is small enough for the log.

From level 5 on, a request may have "reports". If a call is still running when the time of the task is up, the worker
then yields an item with the values so far, and with the note "started calls": the number of calls that it runs. With
"ephemeral", the large values of an answer without failures need only one copy: see losses.py.

A request for an open task has "serial", which its result repeats: see lanes.py.

A request may have "template" and "shares": see workers.template_for."""

from __future__ import annotations

import binascii
import io
import logging
import os
import pickle
import re
import sys
import types
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple

from .. import stored
from .._base.umask import current_umask
from .._program.pickling import PROTOCOL, Incompatible, Inputs, Parcel, Unpickler, file_at
from .._values.files import File

MAX_INLINE = 256 << 10  # a larger blob is a file, in bytes


class Setup(NamedTuple):
    """What a worker needs before it runs calls."""

    variables: Optional[Parcel]  # the global variables of the program: {module: {name: value}}
    digests: Dict[Tuple[str, str], bytes]  # of each of them, by module and name
    initializer: Optional[Parcel]  # the function, then its arguments
    settings: Dict[str, Any]  # of the caller's interpreter and process
    max_tasks: Optional[int]


class Part(NamedTuple):
    """The arguments of a call whose chunk is pickled in one piece, so that its calls share objects."""

    chunk: Parcel  # the objects that several calls have, then a list with the arguments of each call
    position: int


class Request(NamedTuple):
    """The calls of one task. Each is a tuple of atoms, a Parcel or a Part, with the arguments."""

    setup: Setup
    function: Optional[Parcel]  # None if it is the first value of each call
    calls: List[Any]
    keywords: Tuple[str, ...]  # the names of the last arguments
    fresh: bool  # each call gets a new copy of the function, which may be an object with state
    seconds: Optional[float]  # after this time, the worker starts no more calls
    loggers: Dict[str, Any]  # see configured_loggers
    checks: bool  # the caller wants to know whether the calls change the function, or objects that they share
    chunksize: Optional[int]  # so many calls share a copy of the function, and start even if the time is up


class Failure(NamedTuple):
    """An exception on the worker."""

    parcels: List[Parcel]  # ways to restore it, the best one first
    described: Dict[str, Any]  # as in the error of a task
    is_fatal: bool  # the worker could not even start the call
    result: str  # a preview of the result if pickling it has raised the exception, or ""


class Answer(NamedTuple):
    """The outcome of a task. The Executor sends the calls without a value again."""

    values: List[Any]  # an atom, a Parcel or a Failure for each of the first calls
    seconds: float  # how long they took
    output: List[Tuple[int, bytes]]  # what they have printed, with the file descriptor, or RECORD
    notes: Dict[str, Any]  # how they may differ from local calls, by kind


class Sealer(pickle.Pickler):
    format: int

    def reducer_override(self, obj: Any) -> Any:
        return stored.reduce(obj, self.format) if type(obj) in (type, types.FunctionType) else NotImplemented


def seal(content: Any, format: int, file_class: type, place: Callable[[List[Any]], Any]) -> Dict[str, Any]:
    """Returns an envelope. Its files are the instances of file_class in content. place stores a large pickle."""
    indexes: Dict[int, int] = {}
    files: List[Any] = []

    def reduce_file(file: Any) -> Any:
        if id(file) not in indexes:
            indexes[id(file)] = len(files)
            files.append(file)
        return file_at, (indexes[id(file)],)

    out = io.BytesIO()
    pickler = Sealer(out, PROTOCOL)
    pickler.format, pickler.dispatch_table = format, {file_class: reduce_file}
    pickler.dump(content)
    blob = place([out.getvalue()])
    text = binascii.b2a_base64(blob, newline=False).decode() if type(blob) is bytes else blob
    return {"format": format, "pickle": text, "files": files}


def unseal(envelope: Dict[str, Any]) -> Any:
    """Returns the content of an envelope. This runs whatever code the sender has chosen."""
    if envelope.get("format") not in (stored.OLD, stored.STABLE):
        raise Incompatible("this is no call of a pytasks.Executor of this release: install the client from the cluster")
    blob = envelope["pickle"]
    reader = Unpickler(io.BytesIO(blob._buffer() if isinstance(blob, File) else binascii.a2b_base64(blob)))
    reader.files = envelope["files"]
    return reader.load()


def inputs_in(envelope: Dict[str, Any], unpack: Callable[[Parcel], List[Any]]) -> Optional[Inputs]:
    """Returns the inputs of a request for one parcel. It gets new copies, but only one of each."""
    if "inputs" not in envelope:
        return None
    loaded: Dict[int, Any] = {}

    def input_at(position: int) -> Any:
        if position not in loaded:
            value = unseal(envelope["inputs"][position]).values[0]
            loaded[position] = unpack(value)[0] if type(value) is Parcel else value
        return loaded[position]

    return input_at


def blobs_of(parcel: Parcel) -> List[Any]:
    return [*parcel.segments, *(blob for blob, offset, _ in parcel.buffers if offset == 0), *parcel.files]


def weigh(parcel: Parcel) -> Tuple[int, int]:
    """Returns how many bytes a parcel adds to an envelope, and how many files."""
    size = files = 0
    for blob in blobs_of(parcel):
        if type(blob) is bytes:
            size += len(blob)
        else:
            files += 1
    return size, files


# ---- Loggers and their records; runner/adapters/executor.py is the worker's side ----

RECORD = 0  # in the output of a task, stands in the place of a file descriptor
REPORT = -1  # the same in an item, whose bytes are then the pickle of an envelope


class Logger(NamedTuple):
    level: int = logging.NOTSET
    propagate: bool = True
    disabled: bool = False
    has_handlers: bool = False


def configured_loggers() -> Dict[str, Any]:
    """Returns the loggers that are configured, by name. The root is "", and "*" has the level of logging.disable."""
    found: Dict[str, Any] = {"*": Logger(logging.root.manager.disable)}
    # A worker takes a logger with the script's name for __main__, unless it is listed.
    script = os.path.splitext(os.path.basename(getattr(sys.modules["__main__"], "__file__", None) or ""))[0]
    for name, logger in [("", logging.root), *logging.root.manager.loggerDict.copy().items()]:
        if isinstance(logger, logging.Logger):
            if logger.level or logger.handlers or logger.disabled or not logger.propagate or name in ("", script):
                has_handlers = any(type(handler) is not logging.NullHandler for handler in logger.handlers)
                found[name] = Logger(int(logger.level), bool(logger.propagate), bool(logger.disabled), has_handlers)
    return found


def handle_record(data: bytes) -> None:
    """Gives a record to the handlers of one logger. The worker has followed the way up to the root."""
    name, is_printed, attributes = pickle.loads(data)
    record = logging.makeLogRecord(attributes)
    if logging.getLogger(record.name).filter(record):
        for handler in list(logging.getLogger(name).handlers):
            if record.levelno >= handler.level and not (is_printed and type(handler) is logging.StreamHandler):
                handler.handle(record)


# ---- The umask, and the numbers of threads ----

# The workers of a local pool inherit these. A node sets the variables for threads from the option cpu. Those of the
# caller's shell describe the caller's machine, so only the ones that the program has set replace the node's.

THREADS = re.compile(r"[A-Z_]+_(NUM|MAX|MAXIMUM|INTRAOP|INTEROP)_THREADS|GOMAXPROCS")
# Without these, libraries obey OMP_NUM_THREADS. On a node, they are always set.
BLAS = ("OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS")
# The variables that libraries read only when they are loaded.
LIBRARIES = {
    "numpy": ("OMP_NUM_THREADS", *BLAS, "VECLIB_MAXIMUM_THREADS"), "torch": ("OMP_NUM_THREADS",),
    "numba": ("NUMBA_NUM_THREADS",), "numexpr": ("NUMEXPR_NUM_THREADS",), "polars": ("POLARS_MAX_THREADS",),
}


class Inherited:
    """The caller's side. It keeps what it has read first, as processes do that have started."""

    def __init__(self) -> None:
        self.settings: Optional[Dict[str, Any]] = None

    def read(self) -> Dict[str, Any]:
        if self.settings is None:
            self.settings = {"umask": current_umask(), "threads": own_thread_variables()}
        return self.settings


def own_thread_variables() -> Dict[str, str]:
    """Returns the variables for threads that the program has set."""
    found = {name: os.environ[name] for name in list(os.environ) if THREADS.fullmatch(name)}
    if not found:
        return found
    try:
        with open("/proc/self/environ", "rb") as file:
            at_start = file.read().split(b"\0")
        found = {name: value for name, value in found.items() if os.fsencode(name + "=" + value) not in at_start}
    except OSError:  # only Linux keeps the environment that a process has started with
        from .._source.sources import file_of, read

        main = file_of(vars(sys.modules["__main__"]))
        found = {name: value for name, value in found.items() if not main or name.encode() in read(main)}
    if "OMP_NUM_THREADS" in found:
        found.update({name: found["OMP_NUM_THREADS"] for name in BLAS if name not in os.environ})
    return found


class Applied:
    """The worker's side. It sets only what the caller has changed, so that an initializer has the last word."""

    def __init__(self) -> None:
        self.umask: Optional[int] = None
        self.threads: Dict[str, str] = {}
        self.own: Dict[str, Optional[str]] = {}  # the values that threads has replaced

    def apply(self, settings: Dict[str, Any]) -> List[str]:
        """Takes what Inherited.read has returned. Returns a warning for each library that it is too late for."""
        umask, threads = settings.get("umask"), settings.get("threads", {})
        if umask is not None and umask != self.umask:
            os.umask(umask)
        self.umask = umask
        if threads == self.threads:
            return []
        for name in threads.keys() - self.own.keys():
            self.own[name] = os.environ.get(name)
        for name, own in self.own.items():
            if threads.get(name) != self.threads.get(name):
                value = threads.get(name, own)
                os.environ.pop(name, None)
                os.environ.update({} if value is None else {name: value})
        self.threads = threads
        return [
            "a worker has imported %s with %s=%s, before it got this program's value %s, so it uses another number of"
            " threads, and results may be rounded differently: set the number with the option cpu"
            % (library, name, self.own[name], threads[name])
            for library, names in LIBRARIES.items() if library in sys.modules
            for name in [name for name in names if name in threads and threads[name] != self.own[name]][:1]
        ]
