"""Pickles values for a process that may have another Python, and other names for the modules of the program.

Functions, classes and modules go by name. Large parts stay outside the pickle, so that they can travel as files."""

from __future__ import annotations

import abc
import builtins
import contextlib
import copyreg
import functools
import importlib
import io
import itertools
import marshal
import operator
import os
import pickle
import re
import sys
import types
import weakref
import zlib
from typing import Any, Callable, Dict, Iterable, List, NamedTuple, Optional, Sequence, Tuple

from .. import stored
from .._base import runtime
from .._base.module_names import module_for
from .._base.notices import tell
from .._base.signature import sendable_annotations
from .._base.stdlib import is_library_file
from .._environment.versions import SEND_YOURS
from .._values import reductions
from .._values.buffers import Segments
from .._values.files import File
from .._values.reductions import Call
from .._values.tensors import bytes_at, device_for, is_dense
from .views import address_of, bounds_of, is_array, owner_of, view_of

SHARING = frozenset(
    library + "." + name for library in ("multiprocessing", "multiprocess")
    for name in ("connection", "heap", "managers", "queues", "shared_memory", "sharedctypes", "synchronize")
)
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
WITH_PATHS = frozenset(["PosixPath", "PurePosixPath", "ndarray", "str_", "StringArray", "LargeStringArray"])
ON_WINDOWS = os.name == "nt"
FOREIGN, FOREIGN_PATH = (("posix",), "PosixPath") if ON_WINDOWS else (("nt", "ntpath"), "WindowsPath")
if ON_WINDOWS:
    from .._values import paths

without_source: set[str] = set()  # modules of this program whose functions can travel only as compiled code

Place = Callable[[List[Any]], Any]  # turns a list of buffers into bytes or a file
Inspect = Callable[[Any], object]  # may raise an error for an object, or return what its __reduce__ should
Inputs = Callable[[int], Any]  # returns the value of the Input with a position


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


class Input:
    """Stands for the result of another task, anywhere in the values of a call: see envelope.py. An Inspect may return
    Input(position).__reduce__() for an object of its own."""

    __slots__ = ("position",)

    def __init__(self, position: int) -> None:
        self.position = position

    def __reduce__(self) -> Tuple[Any, ...]:
        return input_at, (self.position,)


def input_at(position: int) -> Any:
    """Stands for an Input in a pickle. On a worker, Unpickler replaces this function."""
    raise Incompatible("the result of another call can only be in the arguments of a call")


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
        self.inspect = inspect or (as_result if protected else None)
        self.named: List[Any] = []  # functions and classes
        self.files: List[File] = []
        self.ordinary: set[type] = set()  # classes whose instances need no attention
        self.storages: reductions.Storages = {}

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
        if ON_WINDOWS and (reduced := paths.reduce(obj)):
            return reduced
        if runtime.folders and cls.__name__ in WITH_PATHS and (reduced := with_plain_paths(obj)):
            return reduced
        if is_array(obj):
            return reduce_array(obj) if obj.nbytes >= LARGE_BUFFER else NotImplemented
        if reductions.is_reduced(obj) and (reduced := reductions.reduce(obj, self.storages)) is not NotImplemented:
            return reduced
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
        elif cls.__module__ in SHARING and cls.__name__ != "Namespace":
            raise pickle.PicklingError(
                "a %s of multiprocessing connects the processes of one machine, so it cannot go to the cluster: pass"
                " values as arguments, and return the results" % cls.__name__
            )
        elif not callable(obj) and not issubclass(cls, types.ModuleType):
            is_special = cls.__name__ in WITH_PATHS and runtime.folders or reductions.is_reduced(obj)
            self.ordinary.update(() if is_special else [cls])
        elif has_name(obj):  # for example, a function with lru_cache
            self.named.append(obj)
        return NotImplemented


class Pickler(Recorder, pickle.Pickler):
    pass


def with_plain_paths(obj: Any) -> Any:
    """Returns a reduction that has each path as one str, so that a worker can translate it: see moved_paths.py in the
    runner. The result is None if the usual one will do."""
    cls, library = type(obj), type(obj).__module__.partition(".")[0]
    if library == "pathlib" or library == "numpy" and isinstance(obj, str) and "/" in obj:
        return cls, (str(obj),)
    if library == "numpy" and is_array(obj) and obj.dtype.kind == "U" and has_folder(obj.tobytes(), "utf-32-le"):
        numpy = sys.modules["numpy"]  # where makes the type wider only if a path has grown
        return numpy.where, (True, obj.tolist(), numpy.zeros((), obj.dtype))
    if library == "pyarrow" and has_folder(obj.buffers()[-1] or b"", "utf-8"):  # pandas keeps its texts in these
        return sys.modules["pyarrow"].array, (obj.to_pylist(), obj.type)
    return None


def has_folder(data: Any, encoding: str) -> bool:
    return any(re.search(re.escape(path.encode(encoding, "surrogatepass")), data) for path in list(runtime.folders))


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

    inputs: Dict[Any, int] = {}  # the futures that it has as an Input, and their positions
    summaries: Optional[Dict[int, Any]] = None  # if it is a head: see resume.summary_of
    placed: Sequence[Tuple[Any, int, int]] = ()  # where the method parcel has put its buffers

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

    def digest(self) -> str:
        """Returns a hash of the values. For the buffers, it counts what their memory has now."""
        from .._transport.checks import sha256_of  # few workers need it

        return sha256_of(itertools.chain(*self.segments, self.buffers))

    def parcel(self, place: Place, apart: int = MAX_APART) -> Parcel:
        """apart is how many buffers get a blob of their own."""
        buffers = self.placed = place_buffers(self.buffers, place, apart) if self.buffers else []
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
        with contextlib.suppress(ImportError):
            return importlib.import_module(name)
    return None


class Unpickler(pickle.Unpickler):
    files: List[File]
    texts: Dict[str, Any]
    inputs: Optional[Inputs] = None
    here = ""  # what errors call this side

    def persistent_load(self, name: Any) -> Any:
        return self.texts[name] if type(name) is str else stored.find("marker")(*name)

    def find_class(self, module: str, name: str) -> Any:
        if module == stored.__name__ and name == "find":
            return functools.partial(find_stored, self.files, self.inputs)
        if stored.is_old_name(module, name):
            return find_stored(self.files, self.inputs, name)
        if (module, name) == reductions.RESTORE:
            return functools.partial(restore_storage, self.here == "on the cluster")
        may_differ = name == FOREIGN_PATH or name == "PosixPath" and any(index.names for index in runtime.indexes)
        if module in FOREIGN or may_differ and module.startswith("pathlib"):
            from .._values.paths import find_foreign

            if found := find_foreign(module, name):
                return found
        found = import_module(module, self.here)
        try:
            for part in name.split("."):
                found = getattr(found, part)
        except AttributeError:
            raise Incompatible("the module %s has no %s %s" % (module, name, self.here)) from None
        return found


def find_stored(files: List[File], inputs: Optional[Inputs], name: str) -> Any:
    if name == "input_at" and inputs is not None:
        return inputs
    return files.__getitem__ if name == "file_at" else stored.find(name)


def import_module(name: str, here: str) -> Any:
    """Returns the module that the other side knows by a name."""
    try:
        found = module_for(name, load=True)
        return importlib.import_module(name) if found is None else found
    except ModuleNotFoundError as err:
        for new, old in (*MOVED.items(), CLOUDPICKLES, CLOUDPICKLES[::-1]):
            if (name + ".").startswith(new + "."):
                with contextlib.suppress(ImportError):
                    return importlib.import_module(old + name[len(new):])
        advice = ". " + SEND_YOURS if here == "on the cluster" else ""
        raise Incompatible("the module %s is not installed %s%s" % (err.name or name, here, advice)) from None


def load(
    parcel: Parcel, is_worker: bool, texts: Optional[Dict[str, Any]] = None, inputs: Optional[Inputs] = None
) -> List[Any]:
    """Returns new copies of the values in a parcel. This runs whatever code the sender has chosen. texts keeps large
    strings and bytes for the next parcel, by the SHA-256 of their segment: they need no copy."""
    here = "on the cluster" if is_worker else "in your program"
    check_python(parcel.versions.get("python", PYTHON), is_worker)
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
    reader.files, reader.texts, reader.inputs, reader.here = parcel.files, texts, inputs, here
    try:
        loaded: List[Any] = [reader.load() for _ in parcel.segments]
    except Exception as err:
        differing = differences(parcel.versions, is_worker)
        if not differing:
            raise
        text = "a value cannot be unpickled (%s: %s), and %s: use the same version on both sides. "
        raise Incompatible(text % (type(err).__name__, err, ", and ".join(differing)) + SEND_YOURS) from err
    for digest, blob, value in zip(digests, parcel.segments, loaded) if is_worker else ():
        if digest and digest not in texts and type(value) in (str, bytes) and blob._buffer()[2] in TEXT_OPCODES:
            texts[digest] = value
    values: List[Any] = loaded[-1]
    return values


def check_python(python: str, is_worker: bool) -> None:
    """Makes sure that compiled code can be loaded. That of another Python would crash this process."""
    if python != PYTHON:
        raise Incompatible(
            "lambdas, and functions or classes inside of functions, need the same version of Python on both sides, but"
            " your program has %s, and the cluster has %s. Define them with def or class at the top level of a file"
            " instead" % ((python, PYTHON) if is_worker else (PYTHON, python))
        )


# ---- Code that has no name ----

# Lambdas, closures and local classes travel as compiled code. cloudpickle alone would copy the global variables of a
# function for each call. Then a seeded generator would give every call the same number, and a cache would never be
# used. So a function of the program gets the variables of its real module, which CodeTracker keeps current. Nothing
# does that for a library, so its function takes a copy of those that it reads.
#
# If cloudpickle is there, it takes the classes, and the functions of libraries.

ATTRIBUTES = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__")
BUILT_IN_TYPES = {id(getattr(types, name)): name for name in ("CellType", "FunctionType", "MappingProxyType")}
HEAP_TYPE = 1 << 9  # the flag of classes that are not built in

# All copies of a class that reach one process are the same class there, and the original if that is its home.
class_keys: weakref.WeakKeyDictionary[type, str] = weakref.WeakKeyDictionary()
classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()
copied_classes: weakref.WeakSet[type] = weakref.WeakSet()  # those that came from another process


def dump(
    values: Sequence[Any], apart: Sequence[Any] = (), inspect: Optional[Inspect] = None,
    names: Optional[Dict[int, Tuple[str, str]]] = None, head: Optional[Pickled] = None, like_joblib: bool = False,
    format: int = stored.STABLE,
) -> Pickled:
    """Pickles values. It uses cloudpickle only if they need code. names has, by id, the numbers that go by their
    name. With like_joblib, it also takes what only cloudpickle does, such as the views of a dict."""
    def attempt(pickler: type) -> Pickled:
        return Pickled(values, apart, inspect, with_names(pickler, names) if names else pickler, head, format)

    try:
        return attempt(Pickler)
    except NeedsCode:
        pass
    except (pickle.PicklingError, TypeError):
        if not like_joblib or find_cloudpickle() is None:
            raise
    is_unreadable = bool(copied_classes) and hasattr(runtime.runtime, "pack")  # the caller has no cloudpickle
    cloudpickle = None if is_unreadable else find_cloudpickle()
    return attempt(with_code(cloudpickle.CloudPickler if cloudpickle else pickle.Pickler))


def with_names(pickler: type, names: Dict[int, Tuple[str, str]]) -> type:
    """Returns a slower class of pickler. Only persistent_id gets to see numbers."""
    return type("Pickler", (pickler,), {"persistent_id": lambda self, obj: names.get(id(obj))})


@functools.lru_cache(maxsize=None)
def with_code(base: Any) -> type:
    """Returns a class of pickler that also takes code without a name. base is that of pickle or cloudpickle."""
    from .._source.sources import is_tracked
    from .reach import reduce_singleton

    has_cloudpickle = base is not pickle.Pickler

    class CodePickler(Recorder, base):  # type: ignore[misc]
        versions: Dict[str, str] = {}

        def begin(self, inspect: Optional[Inspect], format: int) -> None:
            super().begin(inspect, format)
            self.stand_ins: Dict[int, Any] = {}  # by the id of a cell or of globals, which functions may share

        def reducer_override(self, obj: Any) -> Any:
            if isinstance(obj, types.CodeType):
                self.versions = {"python": PYTHON}
                return reduce_code(obj)
            reduced = super().reducer_override(obj)
            if reduced is NotImplemented and not has_cloudpickle and not isinstance(obj, (type, types.FunctionType)):
                return reduce_singleton(obj) or reduce_member(obj)  # globals_of may find a marker or a generator
            return reduced

        def by_value(self, obj: Any) -> Any:
            if id(obj) in BUILT_IN_TYPES:
                return getattr, (types, BUILT_IN_TYPES[id(obj)])
            self.named.append(obj)
            self.versions = {"python": PYTHON}
            if isinstance(obj, types.FunctionType):
                module = str(obj.__globals__.get("__name__"))
                has_module = getattr(sys.modules.get(module), "__dict__", None) is obj.__globals__
                if has_module and is_tracked(obj.__globals__):
                    return self.reduce_function(obj, Call(vars, Call(import_module, module, "on the other side")))
                if not has_cloudpickle:
                    scope = self.stand_ins.setdefault(id(obj.__globals__), {"__builtins__": builtins})
                    variables, modules = globals_of(obj)
                    return self.reduce_function(obj, scope, Call(dict.update, scope, variables), modules)
            return base.reducer_override(self, obj) if has_cloudpickle else reduce_class(obj)

        def reduce_function(self, fn: types.FunctionType, scope: Any, *later: Any) -> Any:
            """later is loaded when the function exists, so it may refer to the function."""
            cells = tuple(self.stand_ins.setdefault(id(cell), Call(types.CellType)) for cell in fn.__closure__ or ())
            state = *state_of(fn), *later
            return types.FunctionType, (fn.__code__, scope, None, None, cells), state, None, None, set_state

    return CodePickler


def reduce_code(code: types.CodeType) -> Any:
    """The constants and the file stay outside of marshal's bytes, so that a worker can translate their paths. Version 2
    of marshal is the last whose bytes do not depend on reference counts."""
    bare = marshal.dumps(code.replace(co_consts=(None,) * len(code.co_consts), co_filename=""), 2)
    complete = operator.methodcaller("replace", co_consts=code.co_consts, co_filename=code.co_filename)
    return complete, (Call(marshal.loads, bare),)


def reduce_class(cls: Any) -> Any:
    """The class starts empty, because its members may refer to it. Another metaclass may need to see them."""
    if type(cls) not in (type, abc.ABCMeta) or not cls.__flags__ & HEAP_TYPE:
        raise pickle.PicklingError(
            "%s cannot be sent by its name: define it with class at the top level of a file, or install cloudpickle."
            ' Without environment="local", the nodes need it, too' % cls.__qualname__
        )
    key = class_keys.setdefault(cls, os.urandom(16).hex())
    classes[key] = cls
    automatic = types.GetSetDescriptorType, types.MemberDescriptorType
    members = {name: item for name, item in vars(cls).items() if type(item) not in automatic and name != "_abc_impl"}
    if members.pop("__annotate_func__", None):  # from Python 3.14 on; its closure has the whole __dict__
        members["__annotations__"] = sendable_annotations(cls)
    body = {name: members.pop(name) for name in ("__module__", "__slots__", "__orig_bases__") if name in members}
    arguments = key, type(cls), cls.__name__, cls.__bases__, dict(body, __qualname__=cls.__qualname__)
    return new_class, arguments, members, None, None, fill_class


def new_class(key: str, metaclass: Any, *arguments: Any) -> type:
    if (cls := classes.get(key)) is None:
        cls = classes[key] = metaclass(*arguments)
        class_keys[cls] = key
        copied_classes.add(cls)
    return cls


def fill_class(cls: type, members: Dict[str, Any]) -> None:
    """A result must not change the program's own class."""
    if cls in copied_classes:
        set_state(cls, (members, {}))


def reduce_member(obj: Any) -> Any:
    """Reduces what classes contain, and pickle refuses or must not copy. The result may be NotImplemented."""
    kind = type(obj)
    if kind in (staticmethod, classmethod):
        return kind, (obj.__func__,)
    if kind is property:
        return kind, (obj.fget, obj.fset, obj.fdel, obj.__doc__)
    if issubclass(kind, types.MappingProxyType):
        return kind, (dict(obj),)
    markers = vars(sys.modules["dataclasses"]).items() if kind.__module__ == "dataclasses" else ()
    return next(((getattr, (sys.modules["dataclasses"], name)) for name, one in markers if one is obj), NotImplemented)


def globals_of(function: types.FunctionType) -> Tuple[Dict[str, Any], List[Any]]:
    """Returns the global variables that a function or its imports read, and the modules that it names, such as a.b."""
    from .reach import read_code

    scope, chains = function.__globals__, [("__name__",), ("__package__",), *read_code(function.__code__)[0]]
    paths = [[scope[name].__name__, *rest] for name, *rest in chains if isinstance(scope.get(name), types.ModuleType)]
    names = (".".join(path[:end + 1]) for path in paths for end in range(1, len(path)))
    modules = [module for module in map(sys.modules.get, names) if isinstance(module, types.ModuleType)]
    return {name: scope[name] for name, *_ in chains if name in scope}, modules


def state_of(function: types.FunctionType) -> Tuple[Dict[str, Any], Dict[int, Any]]:
    attributes = {name: getattr(function, name) for name in ATTRIBUTES}
    return dict(attributes, __annotations__=sendable_annotations(function)), runtime.cells_of(function)


def new_function(code: types.CodeType, module: str) -> Any:
    """Only the pickles of releases up to 0.5.0 name it."""
    cells = tuple(types.CellType() for _ in code.co_freevars)
    return types.FunctionType(code, vars(import_module(module, "on the other side")), closure=cells)


def set_state(function: Any, state: Sequence[Any]) -> None:
    for name, value in state[0].items():
        setattr(function, name, value)
    for index, value in state[1].items():
        function.__closure__[index].cell_contents = value


# ---- Large arrays ----

# Their data stays outside the pickle, so that workers map it instead of copying it. NumPy does that only for a
# contiguous array of its own class whose dtype has a format for buffers. The pickles here name only NumPy, so every
# release can load them.

PICKLING = ("__reduce__", "__reduce_ex__", "__setstate__")


def reduce_array(array: Any) -> Any:
    """Returns what __reduce__ should, or NotImplemented. The copy is the same as that of NumPy's own pickle."""
    numpy, cls = sys.modules["numpy"], type(array)
    if array.dtype.hasobject or not array.dtype.isnative or cls in copyreg.dispatch_table:
        return NotImplemented
    if cls is getattr(sys.modules.get("numpy.ma"), "MaskedArray", None):
        return cls, (array.data, numpy.ma.getmaskarray(array), None, False, True, 0, array._fill_value)
    if any(getattr(cls, name) is not getattr(numpy.ndarray, name) for name in PICKLING):
        return NotImplemented
    plain = numpy.asarray(array)
    by_stride = plain.transpose(sorted(range(plain.ndim), key=lambda axis: -int(plain.strides[axis])))
    if cls is numpy.ndarray and by_stride.flags.c_contiguous and has_buffer(plain):
        return NotImplemented
    plain = plain if plain.flags.forc else plain.copy("C")
    # This view is writable, and so is the worker's copy. Nothing writes through it here.
    interface = {"version": 3, "data": (address_of(plain), False), "shape": (plain.nbytes,), "typestr": "|u1"}
    data = numpy.asarray(types.SimpleNamespace(__array_interface__=interface, owner=plain))
    return numpy.ndarray.__new__, (cls, plain.shape, plain.dtype, data, 0, None, "F" if plain.flags.fnc else "C")


def has_buffer(array: Any) -> bool:
    try:
        memoryview(array).release()
    except (BufferError, ValueError):  # for example, dates
        return False
    return True


def reduce_views(arrays: List[Any]) -> Tuple[Any, Dict[int, Any]]:
    """Returns the memory of some overlapping arrays and tensors, and by id the reductions that make views of it."""
    start, end = bounds_of(arrays)
    start -= start % max(array.element_size() if is_dense(array) else 1 for array in arrays)  # keeps items aligned
    if any(map(is_array, arrays)):
        interface = {"version": 3, "data": (start, False), "shape": (end - start,), "typestr": "|u1"}
        memory = sys.modules["numpy"].asarray(types.SimpleNamespace(__array_interface__=interface, owners=arrays))
    else:  # a buffer by itself would be written again for each view
        memory = Call(memoryview, reductions.buffer_of(bytes_at(start, end - start, arrays)))
    reduced = {}
    for array in arrays:
        offset = address_of(array) - start
        if is_dense(array):
            storage = reductions.restored(array, reductions.storage_in(memory, offset))
            reduced[id(array)] = reductions.tensor_in(array, storage, array.stride())
        else:
            place = array.dtype, array.shape, offset, array.strides
            reduced[id(array)] = view_of, (memory, *place, array.flags.writeable)
    return memory, reduced


# ---- Arrays in shared memory ----

# The workers of a local pool share these with the program. Ours get a copy, so a write must fail.

SHARED_ADVICE = (
    ". In your program, %s in shared memory or a memmap. Workers on the cluster have a copy, so what they write would"
    " be lost: return the values, and store them in your program"
)

# On a worker: the arrays that have arrived read-only, by id. Each has the name of its variable.
protected: dict[int, tuple[weakref.ref[Any], str]] = {}


def is_shared(array: Any) -> bool:
    """Reports whether a forked process could change an array for its parent."""
    if not is_array(array) or array.base is None or not array.flags.writeable:
        return False
    owner = owner_of(array)
    if hasattr(owner, "_b_base_"):  # from ctypes
        return type(getattr(owner, "_wrapper", None)).__module__ == "multiprocessing.heap"
    if not isinstance(owner, getattr(sys.modules.get("mmap"), "mmap", ())):
        return False
    while is_array(array.base):
        array = array.base
    if hasattr(array, "mode"):  # a memmap
        return array.mode in ("r+", "w+")
    return "ACCESS_DEFAULT" in repr(owner) or "ACCESS_WRITE" in repr(owner)  # Python 3.8 does not tell


def reduce_shared(array: Any, name: str) -> Any:
    view = array.view()
    view.flags.writeable = False
    return protect, (view, name)


def protect(array: Any, name: str) -> Any:
    array.flags.writeable = False
    key = id(array)
    protected[key] = weakref.ref(array, lambda _: protected.pop(key, None)), name
    return array


def as_result(value: Any) -> Any:
    """Is an Inspect for results. A part of a protected array is writable again for the caller."""
    if not is_array(value) or value.flags.writeable:
        return None
    owners = {id(owner_of(array())) for array, _ in list(protected.values())}
    return value.copy("K").__reduce_ex__(5) if id(owner_of(value)) in owners else None


# A tensor cannot be read-only, and a local pool or a DataLoader moves any tensor to shared memory. So a write is
# allowed, and noticed afterwards.

LOST_WRITE = (
    "a call has changed a tensor that a local pool would share with your program. Workers on the cluster have a copy,"
    " so the change is lost: return the values, and store them in your program"
)
ALWAYS_COMPARED = 1 << 20  # a larger storage is compared after the 1st, 2nd, 4th task and so on; in bytes

# On a worker: for each storage from shared memory, a function that returns it or None, its checksum, and its tasks.
watched: List[Tuple[Callable[[], Any], int, int]] = []


def restore_storage(is_worker: bool, storage: Any, device: str) -> Any:
    """Replaces reductions.RESTORE."""
    if device == "cpu" and is_worker:
        watched.append((lambda: storage, checksum_of(storage), 1))
    return sys.modules["torch"].serialization.default_restore_location(storage, str(device_for(device)))


def checksum_of(storage: Any) -> int:
    return zlib.crc32(bytes_at(storage.data_ptr(), storage.nbytes(), storage))


def check_shared_tensors() -> None:
    """Runs after the calls of a task."""
    known, watched[:] = watched[:], []
    for find, checksum, tasks in known:
        storage = find()
        if storage is None:
            continue
        if (storage.nbytes() <= ALWAYS_COMPARED or not tasks & (tasks - 1)) and checksum_of(storage) != checksum:
            return tell(LOST_WRITE)
        watched.append((weakref.ref(storage), checksum, tasks + 1))


def explain_read_only(err: BaseException) -> None:
    """Adds advice to an error that may come from writing to a protected array."""
    text = err.args[0] if isinstance(err, (ValueError, TypeError)) and len(err.args) == 1 else None
    if protected and isinstance(text, str) and any(word in text for word in ("read-only", "readonly", "writable")):
        names = sorted({name for _, name in list(protected.values())})
        err.args = (text.rstrip(".") + SHARED_ADVICE % (" and ".join(names) + (" is" if len(names) == 1 else " are")),)
