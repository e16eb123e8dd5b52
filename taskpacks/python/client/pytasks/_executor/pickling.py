"""Pickles values for a process that may have another Python, and other names for the modules of the program.

Functions, classes and modules go by name. Large parts stay outside the pickle, so that they can travel as files."""

from __future__ import annotations

import functools
import importlib
import io
import itertools
import pickle
import sys
import types
import zlib
from typing import Any, Callable, Dict, Iterable, List, NamedTuple, Optional, Sequence, Tuple

from .. import stored
from .._base.module_names import module_for
from .._base.stdlib import is_library_file
from .._program.state import marker
from .._program.views import is_array
from .._values.files import File
from . import arrays, shared_memory

PROTOCOL = 5
LARGE_BUFFER = 64 << 10  # smaller ones stay in the pickle, in bytes
MAX_APART = 16  # how many values of a parcel, and how many buffers, can have a file of their own
MAX_BUNDLE = 256 << 20  # of a file that has several buffers, in bytes
ALIGNMENT = 64  # of the buffers in such a file, in bytes
SHORT = 256  # the longest text that is_atom accepts
SHORT_TUPLE = 8
ATOMS = frozenset([type(None), bool, int, float, complex])
SINGLETON_TYPES = (type(None), type(...), type(NotImplemented))  # pickle knows them, although they have no name
PYTHON = "%s %d.%d" % (sys.implementation.name, *sys.version_info[:2])
CLOUDPICKLES = ("cloudpickle", "joblib.externals.cloudpickle")
MOVED = {"pathlib._local": "pathlib", "numpy._core": "numpy.core"}  # new names of modules, and their old ones
TEXT_OPCODES = pickle.BINBYTES + pickle.BINBYTES8 + pickle.BINUNICODE + pickle.BINUNICODE8
KEPT_TEXT = pickle.PERSID + b"%s\n" + pickle.MEMOIZE + pickle.STOP  # replaces the pickle of a text: see load
LOCAL_MODULES = frozenset(
    "multiprocessing." + name
    for name in ("connection", "heap", "managers", "queues", "shared_memory", "sharedctypes", "synchronize")
)

without_source: set[str] = set()  # modules of this program whose functions can travel only as compiled code

Place = Callable[[List[Any]], Any]  # turns a list of buffers into bytes or a file
Inspect = Callable[[Any], object]  # may raise an error for an object, or return what its __reduce__ should


class Parcel(NamedTuple):
    """Some values, pickled together. A blob is bytes or a File."""

    segments: List[Any]  # blobs: a pickle for each value that is apart, then one with the list of all values
    buffers: List[Tuple[Any, int, int]]  # the blob, offset and size of each buffer
    files: List[Any]  # the Files among the values
    versions: Dict[str, str]  # of the libraries that it names; with "python" if it contains compiled code


NOTHING = Parcel([], [], [], {})


class Incompatible(pickle.UnpicklingError):
    """This process lacks something that a pickle needs."""


class NeedsCode(Exception):
    """A function or class cannot be found by its name."""


def is_atom(value: object) -> bool:
    """Reports whether a value is small, cannot change, and needs no code."""
    if type(value) is tuple:
        return len(value) <= SHORT_TUPLE and all(type(item) is not tuple and is_atom(item) for item in value)
    return type(value) in ATOMS or (type(value) is str or type(value) is bytes) and len(value) <= SHORT


def file_at(index: int) -> File:
    """Stands for a File in a pickle. Unpickler replaces this function."""
    raise pickle.UnpicklingError("only the Executor that made a call can read its files")


def has_name(obj: Any) -> bool:
    """Reports whether pickle can find a function or class by its name."""
    found: Any = sys.modules.get(getattr(obj, "__module__", None) or "")
    for name in getattr(obj, "__qualname__", "<>").split("."):
        found = getattr(found, name, None)
    return found is obj


class Recorder:
    """The part of a pickler that notes which code and which files the values need."""

    def begin(self, inspect: Optional[Inspect], format: int) -> None:
        self.format = format  # see stored.py
        self.inspect = inspect or (shared_memory.as_result if shared_memory.copies else None)
        self.named: List[Any] = []  # functions and classes
        self.files: List[File] = []
        self.ordinary: set[type] = set()  # classes whose instances need no attention

    def by_value(self, obj: Any) -> Any:
        """Reduces a function or class that has no name."""
        raise NeedsCode(obj)

    def reducer_override(self, obj: Any) -> Any:
        if self.inspect is not None:
            reduced = self.inspect(obj)
            if reduced is not None:
                return reduced
        cls = type(obj)
        if cls in self.ordinary:
            return NotImplemented
        if is_array(obj):
            return arrays.reduce(obj) if obj.nbytes >= LARGE_BUFFER else NotImplemented
        if issubclass(cls, (types.FunctionType, type)):
            if has_name(obj) and obj.__module__ not in without_source:
                self.named.append(obj)
                return stored.reduce(obj, self.format)
            elif obj not in SINGLETON_TYPES:
                return self.by_value(obj)
        elif issubclass(cls, types.ModuleType) and sys.modules.get(obj.__name__) is obj:
            self.named.append(types.SimpleNamespace(__module__=obj.__name__, __qualname__="<module>"))
            return import_module, (obj.__name__, "on the other side")
        elif cls is File:
            self.files.append(obj)
            return file_at, (len(self.files) - 1,)
        elif issubclass(cls, BaseException):
            return reduce_exception(obj)
        elif cls.__module__ in LOCAL_MODULES and cls.__name__ != "Namespace":
            raise pickle.PicklingError(
                "a %s of multiprocessing connects the processes of one machine, so it cannot go to the cluster: pass"
                " values as arguments, and return the results" % cls.__name__
            )
        elif not callable(obj) and not issubclass(cls, types.ModuleType):
            self.ordinary.add(cls)
        elif has_name(obj):  # for example, a function with lru_cache
            self.named.append(obj)
        return NotImplemented


class Pickler(Recorder, pickle.Pickler):
    pass


def reduce_exception(err: BaseException) -> Any:
    """Pickle would call the class with err.args, which fails or changes the message if the class has an __init__ of
    its own. This leaves that method out."""
    cls = type(err)
    if any(isinstance(getattr(cls, name), types.FunctionType) for name in ("__reduce__", "__reduce_ex__")):
        return NotImplemented
    if not isinstance(cls.__init__, types.FunctionType) or cls in sys.modules["copyreg"].dispatch_table:
        return NotImplemented
    reduced: Any = err.__reduce__()
    state = dict(*reduced[2:3])
    for base in cls.__mro__:
        for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
            if isinstance(slot, types.MemberDescriptorType) and hasattr(err, name):
                state[name] = getattr(err, name)
    return new_exception, (cls, reduced[1]), state or None


def new_exception(cls: Any, args: Tuple[Any, ...]) -> Any:
    def built_in(method: str) -> Any:
        found = (getattr(base, method) for base in cls.__mro__ if issubclass(base, BaseException))
        return next(function for function in found if not isinstance(function, types.FunctionType))

    err = built_in("__new__")(cls, *args)
    built_in("__init__")(err, *args)
    return err


class Pickled:
    """Values that have been pickled. The buffers still point at their memory."""

    def __init__(
        self, values: Sequence[Any], apart: Sequence[Any], inspect: Optional[Inspect], pickler: Any,
        head: Optional[Pickled], format: int,
    ) -> None:
        """Each value in apart gets a pickle of its own, in that order. Its bytes do not depend on the values after it,
        so that it can be recognised in the next call. The pickles continue those of head, and refer to its objects."""
        parts: List[Any] = []
        self.head = head
        self.buffers: List[memoryview] = []
        self.segments: List[List[Any]] = []
        self.sizes: List[int] = []  # of each segment with its buffers, in bytes
        buffers = self.buffers

        def stays_inside(buffer: pickle.PickleBuffer) -> bool:
            view = buffer.raw()
            if view.nbytes >= LARGE_BUFFER:
                buffers.append(view)
            return view.nbytes < LARGE_BUFFER

        writer = pickler(types.SimpleNamespace(write=parts.append), PROTOCOL, buffer_callback=stays_inside)
        writer.begin(inspect, format)
        if head is not None:
            writer.memo = dict(head.memo) if type(head.memo) is dict else head.memo  # the C pickler makes a copy
            writer.named, writer.files = list(head.named), list(head.files)
        for value in (*apart, list(values)):
            start = len(buffers)
            writer.dump(value)  # remembers what it has written
            self.segments.append([part if type(part) is bytes else bytes(memoryview(part)) for part in parts])
            self.sizes.append(sum(map(len, self.segments[-1] + buffers[start:])))
            parts.clear()
        self.named: List[Any] = writer.named
        self.files: List[File] = writer.files
        self.memo: Any = writer.memo
        self.sent = NOTHING  # its parcel, once it is the head of another
        self.versions: Dict[str, str] = {
            **(head.versions if head else {}), **versions_of(self.named), **getattr(writer, "versions", {})
        }

    def checksum(self) -> int:
        """Returns a number that changes with the values. For the buffers, it counts what their memory has now."""
        total = 0
        for part in itertools.chain(*self.segments, self.buffers):
            total = zlib.crc32(part, total)
        return total

    def parcel(self, place: Place, apart: int = MAX_APART) -> Parcel:
        """apart is how many buffers get a blob of their own."""
        buffers = place_buffers(self.buffers, place, apart) if self.buffers else []
        head = self.head.sent if self.head else NOTHING
        return Parcel([*head.segments, *map(place, self.segments)], head.buffers + buffers, self.files, self.versions)


def place_buffers(buffers: List[memoryview], place: Place, apart: int) -> List[Tuple[Any, int, int]]:
    """Gives the largest buffers a blob each. The others share blobs, because a task has a limited number of files."""
    by_size = sorted(range(len(buffers)), key=lambda index: -buffers[index].nbytes)
    bundles = [[index] for index in by_size[:apart]]
    room = 0
    for index in sorted(by_size[apart:]):
        if buffers[index].nbytes > room:
            bundles.append([])
            room = MAX_BUNDLE
        bundles[-1].append(index)
        room -= buffers[index].nbytes + ALIGNMENT
    placed = {}
    for bundle in bundles:
        parts: List[Any] = []
        offsets, end = [], 0
        for index in bundle:
            gap = -end % ALIGNMENT
            parts += [bytes(gap), buffers[index]] if gap else [buffers[index]]
            offsets.append(end + gap)
            end += gap + buffers[index].nbytes
        blob = place(parts)
        placed.update({index: (blob, offset, buffers[index].nbytes) for index, offset in zip(bundle, offsets)})
    return [placed[index] for index in range(len(buffers))]


known_versions: Dict[str, str] = {}  # by the name of a top-level module; "" if it is no library with a version


def version_of(name: str) -> str:
    if name not in known_versions and name in sys.modules:
        module = sys.modules[name]
        version = getattr(module, "__dict__", {}).get("__version__")
        is_library = isinstance(version, str) and name not in ("__main__", "pytasks") and not is_library_file(module)
        known_versions[name] = str(version) if is_library else ""
    return known_versions.get(name, "")


def versions_of(objects: Iterable[Any]) -> Dict[str, str]:
    names = (str(obj.__module__).partition(".")[0] for obj in objects)
    return {name: known_versions[name] for name in names if version_of(name)}


def differences(versions: Dict[str, str], is_worker: bool) -> List[str]:
    """Returns a phrase for each library that is loaded here in another version than the one that wrote a pickle."""
    text = "{0} is {1} in your program, but {2} on the cluster"
    return [
        text.format(name, theirs, ours) if is_worker else text.format(name, ours, theirs)
        for name, theirs in versions.items() for ours in [version_of(name)] if ours and ours != theirs
    ]


def find_cloudpickle() -> Any:
    """Returns the module cloudpickle, or None."""
    for name in CLOUDPICKLES:
        try:
            return importlib.import_module(name)
        except ImportError:
            pass
    return None


class Segments(io.RawIOBase):
    """Reads blobs one after the other, without joining them."""

    def __init__(self, blobs: List[Any]) -> None:
        self.blobs, self.view = blobs[::-1], memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self.view and self.blobs:
            blob = self.blobs.pop()
            self.view = memoryview(blob if type(blob) is bytes else blob._buffer())
        count = min(len(buffer), len(self.view))
        buffer[:count], self.view = self.view[:count], self.view[count:]
        return count


class Unpickler(pickle.Unpickler):
    files: List[File]
    texts: Dict[str, Any]
    here = ""  # what errors call this side

    def persistent_load(self, name: Any) -> Any:
        return self.texts[name] if type(name) is str else marker(*name)

    def find_class(self, module: str, name: str) -> Any:
        if module == stored.__name__ and name == "find":
            return functools.partial(find_stored, self.files)
        if stored.is_old_name(module, name):
            return find_stored(self.files, name)
        found = import_module(module, self.here)
        try:
            for part in name.split("."):
                found = getattr(found, part)
        except AttributeError:
            raise Incompatible("the module %s has no %s %s" % (module, name, self.here)) from None
        return found


def find_stored(files: List[File], name: str) -> Any:
    return files.__getitem__ if name == "file_at" else stored.find(name)


def import_module(name: str, here: str) -> Any:
    """Returns the module that the other side knows by a name."""
    try:
        found = module_for(name, load=True)
        return importlib.import_module(name) if found is None else found
    except ModuleNotFoundError as err:
        for new, old in (*MOVED.items(), CLOUDPICKLES, CLOUDPICKLES[::-1]):
            if (name + ".").startswith(new + "."):
                try:
                    return importlib.import_module(old + name[len(new):])
                except ImportError:
                    pass
        raise Incompatible("the module %s is not installed %s" % (err.name or name, here)) from None


def load(parcel: Parcel, is_worker: bool, texts: Optional[Dict[str, Any]] = None) -> List[Any]:
    """Returns new copies of the values in a parcel. This runs whatever code the sender has chosen. texts keeps large
    strings and bytes for the next parcel, by the SHA-256 of their segment: they need no copy."""
    here = "on the cluster" if is_worker else "in your program"
    if "python" in parcel.versions:
        check_code(parcel.versions["python"], is_worker, here)
    contents: Dict[Tuple[int, int], Any] = {}
    buffers, uses = [], dict.fromkeys((id(blob) for blob, _, _ in parcel.buffers), 0)
    for blob, offset, size in parcel.buffers:
        uses[id(blob)] += offset == 0  # two equal arrays may have the same blob, but must not share memory
        key = id(blob), uses[id(blob)]
        if key not in contents:
            contents[key] = memoryview(bytearray(blob) if type(blob) is bytes else blob._buffer())
        buffers.append(contents[key][offset:offset + size])
    source: Any
    texts, digests = {} if texts is None else texts, [getattr(blob, "sha256", "") for blob in parcel.segments]
    if all(type(blob) is bytes for blob in parcel.segments):
        source = io.BytesIO(b"".join(parcel.segments))
    else:
        for digest in texts.keys() - digests:
            del texts[digest]
        blobs = [KEPT_TEXT % key.encode() if key in texts else blob for key, blob in zip(digests, parcel.segments)]
        source = io.BufferedReader(Segments(blobs))
    reader = Unpickler(source, buffers=buffers)
    reader.files, reader.texts, reader.here = parcel.files, texts, here
    try:
        loaded: List[Any] = [reader.load() for _ in parcel.segments]
    except Exception as err:
        differing = differences(parcel.versions, is_worker)
        if not differing:
            raise
        text = "a value cannot be unpickled (%s: %s), and %s: use the same version on both sides"
        raise Incompatible(text % (type(err).__name__, err, ", and ".join(differing))) from err
    for digest, blob, value in zip(digests, parcel.segments, loaded):
        if digest and digest not in texts and type(value) in (str, bytes) and blob._buffer()[2] in TEXT_OPCODES:
            texts[digest] = value
    values: List[Any] = loaded[-1]
    return values


def check_code(python: str, is_worker: bool, here: str) -> None:
    """Makes sure that compiled code can be loaded. That of another Python would crash this process."""
    why: Optional[str] = None
    if python != PYTHON:
        why = "your program has %s, and the cluster has %s" % ((python, PYTHON) if is_worker else (PYTHON, python))
    elif find_cloudpickle() is None:
        why = "cloudpickle is not installed " + here
    if why:
        raise Incompatible(
            "lambdas, and functions or classes inside of functions, need cloudpickle and the same version of Python on"
            " both sides, but %s. Define them with def or class at the top level of a file instead" % why
        )
