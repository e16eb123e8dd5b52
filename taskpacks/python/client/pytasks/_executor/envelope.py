"""What an Executor and a worker send each other, and how that fits into the JSON of a task.

An envelope is {"format": 2, "pickle": BASE64 or a file, "files": [...]}. Its pickle has only plain data and Parcels, so
it always opens, and a value that cannot be unpickled fails only its own call. That of a request also has "worker", a
number. New fields belong there, because earlier releases cannot open a pickle with a longer Request. stored.py explains
the formats; an answer has that of its request."""

from __future__ import annotations

import binascii
import io
import pickle
import types
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple

from .. import stored
from .._values.files import File
from .pickling import PROTOCOL, Incompatible, Parcel, Unpickler, file_at

MAX_INLINE = 256 << 10  # a larger blob is a file, in bytes
MAX_FILES = 400  # no more calls join a task after so many; the cluster takes 1,000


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
    loggers: Dict[str, Any]  # see records.loggers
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
    output: List[Tuple[int, bytes]]  # what they have printed, with the file descriptor, or records.RECORD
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
