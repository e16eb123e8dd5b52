"""Finds the arrays and tensors that share memory, and makes their copies do so again. Workers import this file, too."""

from __future__ import annotations

import itertools
import sys
import types

from .._values.tensors import core_of, is_dense

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, Sequence

MAX_PAIRS = 2000  # how many pairs of neighbours are compared
MAX_WORK = 1000  # for one pair: see numpy.shares_memory


def is_array(value: object) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("numpy"), "ndarray", ()))


def is_plain_array(value: Any) -> bool:
    """Reports whether an array is nothing but its bytes."""
    return is_array(value) and type(value) is sys.modules["numpy"].ndarray and not value.dtype.hasobject


def owner_of(array: Any) -> Any:
    """Returns the object whose memory an array uses."""
    while True:
        is_indirect = is_array(array) or type(array).__name__ == "DummyArray"  # the second is from as_strided
        below = array.base if is_indirect else array.obj if type(array) is memoryview else None
        if below is None:
            return array
        array = below


def is_plain_tensor(value: Any) -> bool:
    """Reports whether a tensor has its items, as they are, in the memory of this process."""
    return is_dense(value) and value.is_cpu and not value.is_conj() and not value.is_neg()


def layout_of(value: Any) -> Any:
    """Returns an array as it is. For a tensor, it returns the attributes that an array with its memory would have."""
    if not is_dense(value):
        return value
    size, shape = value.element_size(), tuple(value.shape)
    layout = {"shape": shape, "strides": tuple(step * size for step in value.stride())}
    interface = {"version": 3, "data": (value.data_ptr(), False), "typestr": "|V%d" % size, **layout}
    return types.SimpleNamespace(__array_interface__=interface, itemsize=size, nbytes=value.numel() * size, **layout)


def address_of(array: Any) -> int:
    return int(layout_of(array).__array_interface__["data"][0])


def bounds_of(arrays: Iterable[Any]) -> tuple[int, int]:
    """Returns the first address that some arrays use, and that after the last."""
    starts, ends = [], []
    for array in map(layout_of, arrays):
        steps, address = [(count - 1) * step for count, step in zip(array.shape, array.strides)], address_of(array)
        starts.append(address + sum(step for step in steps if step < 0))
        ends.append(address + sum(step for step in steps if step > 0) + array.itemsize)
    return min(starts), max(ends)


def overlapping(values: Iterable[Any]) -> list[list[Any]]:
    """Returns the groups of plain arrays and tensors that have items in common. Two columns of a table have none."""
    arrays = [value for value in values if (is_plain_array(value) or is_plain_tensor(value)) and all(value.shape)]
    groups: list[list[Any]] = []
    reached = 0
    for (start, end), index in sorted((bounds_of([array]), index) for index, array in enumerate(arrays)):
        if start >= reached:
            groups.append([])
        groups[-1].append(arrays[index])
        reached = max(reached, end)
    return [group for group in groups if has_common_item(group)]


def has_common_item(arrays: list[Any]) -> bool:
    if not sys.modules.get("numpy"):
        return len(arrays) > 1
    pairs = itertools.combinations(sorted(map(layout_of, arrays), key=lambda array: -int(array.nbytes)), 2)
    try:
        return any(sys.modules["numpy"].shares_memory(*pair, MAX_WORK) for pair in itertools.islice(pairs, MAX_PAIRS))
    except RuntimeError:  # it is too hard to tell
        return True


def view_of(memory: Any, dtype: Any, shape: Sequence[int], offset: int, strides: Sequence[int], writable: bool) -> Any:
    """Returns an array that uses the memory of another. NumPy checks that it stays inside."""
    if dtype.hasobject:
        raise ValueError("an array of objects cannot share its memory")
    view = type(memory)(shape, dtype, memory, offset, strides)
    view.flags.writeable = writable
    return view


def joined(size: int, places: Sequence[tuple[Any, int, Sequence[int]]]) -> list[Any]:
    """Returns copies of arrays in one piece of memory. places has each array with its offset and strides there."""
    memory, views = sys.modules["numpy"].zeros(size, "u1") if sys.modules.get("numpy") else bytearray(size), []
    for array, offset, strides in places:
        if is_dense(array):
            torch, item = sys.modules["torch"], array.element_size()
            flat = torch.frombuffer(memory, dtype=array.dtype, offset=offset, count=(size - offset) // item)
            view = flat.as_strided(array.shape, [step // item for step in strides])
            core_of(view)[0].copy_(core_of(array)[0])
            array.data = view
            views.append(array)
            continue
        views.append(view_of(memory, array.dtype, array.shape, offset, strides, True))
        views[-1][...] = array
        views[-1].flags.writeable = array.flags.writeable
    return views
