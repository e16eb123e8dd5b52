"""Notices that a task has changed an argument in place. A local call would have changed the caller's object.

A snapshot copies no values, only the references in containers. It goes through them level by level, so that C code does
the work for each item. Its limits keep it cheaper than sending the argument."""

from __future__ import annotations

import collections
import operator
import os
import sys
from itertools import chain, compress, islice

from pytasks._values.converted import SCALARS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, Iterator, List

MAX_ITEMS = 100_000  # of the containers in one argument; of further ones, only the length counts
MAX_OBJECTS = 1000  # instances, sets, arrays and columns in one argument, which need Python code each
MAX_BYTES = 1 << 20  # of the arrays in one argument that are copied; further ones get a sample
SAMPLE = 1000  # items

SEQUENCES = frozenset((list, tuple, collections.deque))
MAPPINGS = frozenset((dict, collections.OrderedDict, collections.Counter, collections.defaultdict))
ATOMS = frozenset((*SCALARS, bytes))
OBJECTS = frozenset("set bytearray array tuple ndarray DataFrame Series ExtensionArray Tensor".split())
FIELDS = ("__dataclass_fields__", "__attrs_attrs__", "__fields_set__")  # the last is pydantic's
ARRAY_PARTS = ("_ndarray", "_data", "_mask", "_left", "_right")  # of the extension arrays of pandas
NO_FILE = os.stat_result((0,) * 10)  # Kept needs the file only to find a mapping again


class Arguments:
    """The mutable arguments of one call."""

    def __init__(self, values: Iterable[tuple[str, Any]]) -> None:
        """values has the name of each argument, and its value."""
        self.snapshots = [(name, value, Snapshot(value)) for name, value in values]
        self.writes = 0

    def changed(self, result: Any, continues: bool) -> str:
        """Returns the name of an argument that has changed, or "". One that the task returns does not count: the
        caller gets the changes. With continues, result is an item, and only the 1st, 2nd, 4th and so on are checked."""
        self.writes += 1
        if continues and self.writes & (self.writes - 1):
            return ""
        for name, value, snapshot in self.snapshots:
            if snapshot.differs() and not is_in(value, result):
                return name
        return ""


def is_in(value: Any, result: Any) -> bool:
    """Reports whether an object is a result, or one of its items or fields."""
    parts = result.values() if isinstance(result, dict) else result if isinstance(result, (list, tuple)) else ()
    if has_fields(type(result)):
        parts = attributes_of(result).values()
    return value is result or any(part is value for part in islice(parts, MAX_OBJECTS))


class Snapshot:
    """The state of one value. It never raises an Exception, because the task must not fail for it."""

    def __init__(self, value: Any) -> None:
        self.checks: List[Callable[[], object]] = []  # each returns something true if its part is unchanged
        self.items, self.objects, self.bytes = MAX_ITEMS, MAX_OBJECTS, MAX_BYTES  # what is left of the limits
        self.mappings: Dict[int, bool] = {}  # whether a check covers it, by id; all columns of a frame are in one
        level = [value]
        try:
            while level:
                level = self.add_level(level)
        except Exception:
            pass  # the parts so far are still watched

    def differs(self) -> bool:
        try:
            return not all(check() for check in self.checks)
        except Exception:
            return False

    def add_level(self, level: List[Any]) -> List[Any]:
        """Adds values, and returns those inside them."""
        types = set(map(type, level)) - ATOMS
        inner: List[Any] = []
        for kinds, flatten in (SEQUENCES, chain.from_iterable), (MAPPINGS, keys_and_values):
            if not types.isdisjoint(kinds):
                inner += self.add_containers(list(compress(level, map(kinds.__contains__, map(type, level)))), flatten)
        others = set(filter(may_change, types - SEQUENCES - MAPPINGS))
        if others:
            for value in list(islice(compress(level, map(others.__contains__, map(type, level))), self.objects)):
                if self.objects:
                    self.objects -= 1
                    inner += self.add_object(value)
        return inner

    def add_containers(self, containers: List[Any], flatten: Callable[[Any], Iterator[Any]]) -> List[Any]:
        lengths, items = list(map(len, containers)), list(islice(flatten(containers), self.items))
        self.items -= len(items)
        self.checks.append(lambda: list(map(len, containers)) == lengths and are_same(items, flatten(containers)))
        return items

    def add_object(self, value: Any) -> Iterable[Any]:
        cls = type(value)
        library = cls.__module__.partition(".")[0]
        if cls is set:
            size, members = len(value), list(islice(value, self.items))
            self.items -= len(members)
            self.checks.append(lambda: len(value) == size and value.issuperset(members))
        elif cls is bytearray or library == "array":
            size, step = len(value), self.step_for(len(value), len(value) * getattr(value, "itemsize", 1))
            data = bytes(value[::step])
            self.checks.append(lambda: len(value) == size and bytes(value[::step]) == data)
        elif library == "numpy" and isinstance(value, sys.modules["numpy"].ndarray):
            return self.add_array(value)
        elif library == "pandas" and cls.__name__ in ("DataFrame", "Series"):
            return self.add_frame(value)
        elif library == "pandas" and hasattr(value, "dtype"):
            return self.add_columns(lambda: [value])
        elif library == "torch" and isinstance(value, sys.modules["torch"].Tensor):
            return self.add_tensor(value)
        elif library == "polars":
            self.add_polars(value)
        elif isinstance(value, tuple):
            return self.add_containers([value], chain.from_iterable)
        elif has_fields(cls):
            before = attributes_of(value)
            self.checks.append(lambda: has_attributes(value, before))
            return before.values()
        return ()

    def step_for(self, count: int, size: int) -> int:
        """Returns 1 if there is room to copy count items of size bytes together, or else the step of a sample."""
        if size > self.bytes:
            return max(1, count // SAMPLE) | 1  # an even step could miss every other column
        self.bytes -= size
        return 1

    def add_array(self, array: Any) -> Iterable[Any]:
        numpy = sys.modules["numpy"]
        layout, plain = (array.shape, array.dtype), numpy.asarray(array)
        self.checks.append(lambda: (array.shape, array.dtype) == layout)
        if isinstance(array, getattr(sys.modules.get("numpy.ma"), "MaskedArray", ())):
            mask = numpy.packbits(numpy.ma.getmask(array)).tobytes().rstrip(b"\0")  # it may be a single False
            self.checks.append(lambda: numpy.packbits(numpy.ma.getmask(array)).tobytes().rstrip(b"\0") == mask)
        if self.add_mapping(plain):
            return ()
        # An object costs as much as a few hundred bytes.
        step = self.step_for(plain.size, plain.size * 256 if plain.dtype.hasobject else plain.nbytes)
        before = sample_of(plain, step)
        self.checks.append(lambda: are_same(before, sample_of(plain, step)))
        return before if plain.dtype.hasobject else ()

    def add_mapping(self, array: Any) -> bool:
        """Watches the pages of an array that is mapped from a file, without reading them. Returns False for other
        arrays, or if the system cannot tell which pages were written."""
        while getattr(array, "base", None) is not None:
            array = array.base
        mapping = array.obj if type(array) is memoryview else array
        if type(mapping).__module__ == "mmap" and id(mapping) not in self.mappings:
            from pytasks._values.buffers import Kept

            is_unchanged = Kept(mapping, NO_FILE).is_unchanged
            self.mappings[id(mapping)] = is_unchanged()
            if self.mappings[id(mapping)]:
                self.checks.append(is_unchanged)
        return self.mappings.get(id(mapping), False)

    def add_tensor(self, tensor: Any) -> Iterable[Any]:
        """PyTorch counts the writes to a tensor, but not those through its data or its numpy()."""
        from pytasks._values.tensors import bytes_at

        def state() -> Any:
            storage, grad = tensor.untyped_storage(), tensor.grad if tensor.is_leaf else None
            sample = tensor.is_cpu and bytes(bytes_at(storage.data_ptr(), storage.nbytes(), storage)[::step])
            return tensor.is_inference() or tensor._version, tensor.shape, tensor.requires_grad, id(grad), sample

        size = tensor.untyped_storage().nbytes()
        step = self.step_for(size, size)
        before = state()
        self.checks.append(lambda: state() == before)
        return [tensor.grad] if tensor.is_leaf else ()

    def add_polars(self, value: Any) -> None:
        def state() -> Any:
            frame = value.to_frame() if hasattr(value, "to_frame") else value
            return (frame.height, frame.schema), frame.gather_every(step)

        step = self.step_for(len(value), value.estimated_size())
        layout, rows = state()
        self.checks.append(lambda: (now := state())[0] == layout and now[1].equals(rows))

    def add_frame(self, frame: Any) -> Iterable[Any]:
        axes, names = frame.axes, names_of(frame)
        self.checks.append(lambda: all(new is old or new.equals(old) for new, old in zip(frame.axes, axes)))
        self.checks.append(lambda: are_same(names, names_of(frame)))
        return self.add_columns(lambda: columns_of(frame))

    def add_columns(self, current: Callable[[], List[Any]]) -> Iterable[Any]:
        columns = current()
        arrows = list(map(arrow_of, columns))
        self.checks.append(lambda: all(map(is_same_column, columns, arrows, current())))
        return [array for column in columns for array in arrays_of(column)]


def keys_and_values(mappings: List[Any]) -> Iterator[Any]:
    return chain(chain.from_iterable(map(dict.values, mappings)), chain.from_iterable(mappings))


def are_same(before: List[Any], now: Iterable[Any]) -> bool:
    """Reports whether now begins with the same objects as before, or with equal numbers and texts."""
    now = list(islice(now, len(before)))
    for old, new in compress(zip(before, now), map(operator.is_not, before, now)):
        if type(old) is not type(new) or type(old) not in ATOMS or old != new and (old == old or new == new):
            return False
    return True


def may_change(cls: type) -> bool:
    """Reports whether add_object may know a class. Dates and the like must not use up MAX_OBJECTS."""
    names = {base.__name__ for base in cls.__mro__}
    return not names.isdisjoint(OBJECTS) or has_fields(cls)


def has_fields(cls: type) -> bool:
    """Reports whether the instances of a class consist of their attributes."""
    return cls.__name__ == "SimpleNamespace" or any(hasattr(cls, name) for name in FIELDS)


def attributes_of(value: Any) -> Dict[str, Any]:
    slots = [name for cls in type(value).__mro__ for name in vars(cls).get("__slots__", ()) if name[:2] != "__"]
    return {**{name: getattr(value, name, None) for name in slots}, **getattr(value, "__dict__", {})}


def has_attributes(value: Any, before: Dict[str, Any]) -> bool:
    now = attributes_of(value)
    # Reading a cached_property adds an attribute.
    if not all(hasattr(getattr(type(value), name, None), "__get__") for name in now.keys() - before.keys()):
        return False
    return before.keys() <= now.keys() and are_same(list(before.values()), map(now.get, before))


def sample_of(array: Any, step: int) -> List[Any]:
    items = array if step == 1 else array.flat[::step]
    return list(items.flat) if array.dtype.hasobject and not array.dtype.names else [items.tobytes()]


def names_of(frame: Any) -> List[Any]:
    return [frame.name if frame.ndim == 1 else None, *(name for axis in frame.axes for name in axis.names)]


def columns_of(frame: Any) -> List[Any]:
    """Returns the arrays of the first columns. The public ways take ten times as long, and fill a cache."""
    return [frame._values] if frame.ndim == 1 else list(islice(frame._iter_column_arrays(), MAX_OBJECTS))


def arrays_of(column: Any) -> List[Any]:
    """Returns the arrays of numpy that a column consists of."""
    ndarray = sys.modules["numpy"].ndarray
    parts = [column] if isinstance(column, ndarray) else [getattr(column, name, None) for name in ARRAY_PARTS]
    return list({id(part): part for part in parts if isinstance(part, ndarray)}.values())


def arrow_of(column: Any) -> Any:
    """Returns the array of Arrow that a column consists of, or None. It is immutable, so a change replaces it."""
    return getattr(column, "_pa_array", None)


def is_same_column(old: Any, arrow: Any, new: Any) -> bool:
    """Reports whether a column was not replaced with other values. pandas also copies columns by itself."""
    if old.dtype != new.dtype or arrow is not arrow_of(new) and not arrow.equals(arrow_of(new)):
        return False
    for first, second in zip(arrays_of(old), arrays_of(new)):
        if first is not second and first.__array_interface__ != second.__array_interface__:
            step = 1 if first.nbytes <= MAX_BYTES else first.size // SAMPLE
            if not are_same(sample_of(first, step), sample_of(second, step)):
                return False
    return True
