"""Digests of values that are the same in every start of a program, on every machine.

The pickle that travels will not do. It has the order of sets, the lines of lambdas and the place of the folder, and it
depends on which strings are the same object."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import math
import os
import pathlib
import pickle
import sys
import types
from typing import Any, Mapping

from .._base import runtime
from .._base.conventions import is_inside
from .._base.notices import tell
from .._engine.future import Future
from .._program.comparison import rank
from .._program.expected import Expected
from .._program.pickling import HEAP_TYPE
from .._program.reach import attributes_of, closure_of, read_code
from .._program.texts import sources_of
from .._program.values import is_shared_object, reference_to
from .._values import reductions
from .._values.files import File
from .._values.tensors import is_dense

LARGE = 2000  # a value with so many items has a digest of its own, which the calls that share it compute once
MAX_PATH = 4096
NUMBERS = frozenset((type(None), bool, int, float))
SIZED = frozenset((str, bytes, list, tuple, dict, set, frozenset))
OF_PYTHON = ("__dict__", "__firstlineno__", "__slotnames__", "__weakref__", "_abc_impl")  # in the __dict__ of a class


class Summary:
    """The digest of a value, and what else the value brings into a call."""

    def __init__(self, digest: bytes = b"") -> None:
        self.digest = digest  # without the compiled code, which counts as a part of the program
        self.named: dict[int, Any] = {}  # its functions, classes and modules, by id
        self.compiled: list[types.CodeType] = []  # of those that travel without source
        self.paths: set[str] = set()  # its absolute paths outside of the folder

    def take(self, *others: Summary) -> Summary:
        """Adds everything of other summaries but their digests."""
        for other in others:
            self.named.update(other.named)
            self.compiled += other.compiled
            self.paths |= other.paths
        return self


def summarize(
    value: Any, inputs: Mapping[Any, int] = {}, shared: dict[int, Any] | None = None, find_cloudpickle: Any = None,
    hashed: Mapping[tuple[int, int], str] = {},
) -> Summary:
    """inputs has the positions of the futures that are inputs. shared has the ids of objects that do not change, and
    keeps their summaries. hashed has the SHA-256 of some buffers, by the id of their object and their size."""
    for find in lambda: pickle.Pickler, lambda: find_cloudpickle().CloudPickler:
        with contextlib.suppress(Exception):
            return Reader(find(), inputs, shared or {}, hashed).read(value)
    tell("some calls cannot be resumed, because their values cannot be compared with those of another start")
    return Summary(os.urandom(16))


class Reader:
    """Pickles a value into a hash, with stand-ins for the objects whose pickles vary."""

    def __init__(self, pickler: Any, inputs: Mapping[Any, int], shared: dict[int, Any] | None, hashed: Any) -> None:
        """shared is None inside of a large value."""
        self.pickler, self.inputs, self.shared, self.summary = pickler, inputs, shared, Summary()
        self.hashed = hashed
        self.storages: reductions.Storages = {}
        self.texts: dict[Any, Any] = {}
        self.stand_ins: dict[int, tuple[Any, Any]] = {}  # by id; each after its object, so that the id stays taken

    def read(self, value: Any) -> Summary:
        def add(buffer: pickle.PickleBuffer) -> None:
            view = buffer.raw()
            sha256.update((self.hashed.get((id(view.obj), len(view))) or hashlib.sha256(view).hexdigest()).encode())

        sha256 = hashlib.sha256()
        writer = with_stand_ins(self.pickler)(types.SimpleNamespace(write=sha256.update), 5, buffer_callback=add)
        writer.reader = self
        writer.dump(value)
        self.summary.digest = sha256.digest()
        return self.summary

    def replace(self, obj: Any) -> Any:
        if type(obj) is str and len(obj) < MAX_PATH:
            return self.texts.get(obj) or self.texts.setdefault(obj, self.without_place(obj))
        if id(obj) not in self.stand_ins:
            stand_in = self.stand_in(obj)
            if stand_in is None:
                return None
            self.stand_ins[id(obj)] = obj, stand_in
        return self.stand_ins[id(obj)][1]

    def without_place(self, text: str) -> str:
        # The key has the content of data. Two such folders may have the same names, so their paths stay.
        if os.path.isabs(text) and not any(is_inside(text, root) for root in list(runtime.data)):
            for root in list(runtime.folders):
                if is_inside(text, root):
                    return "\0folder" + text[len(root):]
            self.summary.paths.add(text)
        return text

    def stand_in(self, obj: Any) -> list[Any] | None:
        cls = type(obj)
        if self.shared is not None and (len(obj) if cls in SIZED else items_in(obj)) >= LARGE:
            large = self.shared.get(id(obj)) or Reader(self.pickler, self.inputs, None, self.hashed).read(obj)
            if id(obj) in self.shared:
                self.shared[id(obj)] = large
            self.summary.take(large)
            return ["large", large.digest.hex()]
        if cls in (set, frozenset):
            return [cls.__name__, *sorted(obj, key=rank)]
        if (cls.__module__, cls.__name__) == ("sklearn.utils.parallel", "_FuncWrapper"):  # each import may add filters
            errors = [one for one in vars(obj).get("warning_filters", ()) if one[0] == "error"]
            return [cls, {**vars(obj), "warning_filters": errors}]
        if cls.__name__ == "CallbackContext" and cls.__module__.startswith("sklearn."):  # it has a UUID and the time
            return None if vars(obj).get("_callbacks", True) else [cls]
        if cls is Expected:  # its digest stands for the copy, whose bytes vary
            return ["expected", *obj._replace(copy=None)]
        if is_shared_object(obj):
            if cls.__name__ in ("Lock", "RLock"):
                return [cls.__name__]
            tell("calls that use a %s run again in each start, because their changes to it are not kept" % cls.__name__)
            return ["shared", os.urandom(16)]
        if cls is File:
            return ["file", obj.name, obj.sha256 or os.urandom(16)]
        if issubclass(cls, Future):
            return ["input", self.inputs[obj]] if obj in self.inputs else ["result", obj.result()]
        if issubclass(cls, pathlib.PurePath) and cls.__module__.startswith("pathlib"):
            return [cls.__name__, str(obj)]
        is_code = issubclass(cls, (type, types.FunctionType, types.ModuleType))
        if is_code or callable(obj) and reference_to(obj) and not hasattr(obj, "__self__"):
            self.summary.named[id(obj)] = obj
        return self.describe_code(obj) if is_code else None

    def describe_code(self, obj: Any) -> list[Any]:
        if isinstance(obj, types.ModuleType):
            return ["module", obj.__name__]
        name = ["code", obj.__module__, obj.__qualname__]
        is_typed = obj.__module__ == "__main__" and not any(sources_of(vars(sys.modules["__main__"])))  # python -c
        if reference_to(obj) and not is_typed or isinstance(obj, type) and not obj.__flags__ & HEAP_TYPE:
            return name
        if isinstance(obj, type):
            return [*name, type(obj), obj.__bases__, [item for item in vars(obj).items() if item[0] not in OF_PYTHON]]
        self.summary.compiled.append(obj.__code__)
        scope = obj.__globals__
        has_module = attributes_of(sys.modules.get(scope.get("__name__"))) is scope  # or its globals travel with it
        used = [] if has_module else [scope.get(chain[0]) for chain in read_code(obj.__code__)[0]]
        return [*name, obj.__defaults__, obj.__kwdefaults__, vars(obj), list(closure_of(obj)), used]


@functools.lru_cache(maxsize=None)
def with_stand_ins(pickler: type) -> Any:
    def persistent_id(self: Any, obj: Any) -> Any:
        return None if type(obj) in NUMBERS else self.reader.replace(obj)

    def reducer_override(self: Any, obj: Any) -> Any:
        reduced = reductions.reduce(obj, self.reader.storages)
        return inherited(self, obj) if reduced is NotImplemented and inherited else reduced

    inherited = getattr(pickler, "reducer_override", None)
    return type("Pickler", (pickler,), {"persistent_id": persistent_id, "reducer_override": reducer_override})


def items_in(obj: Any) -> int:
    """Returns the size of an array or a table, or 0 for other objects."""
    name, library = type(obj).__name__, str(type(obj).__module__).partition(".")[0]
    if name in ("ndarray", "DataFrame", "Table") and library in ("numpy", "pandas", "polars", "pyarrow"):
        return int(math.prod(obj.shape))
    return int(obj.numel()) if library == "torch" and is_dense(obj) else 0
