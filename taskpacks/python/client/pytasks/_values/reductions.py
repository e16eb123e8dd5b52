"""Pickles the values of PyTorch, pyarrow and Polars. Their own pickles have all the memory behind a view, and those of
tensors differ between equal values. Ours name only these libraries, so every release can load them."""

from __future__ import annotations

import copyreg
import pickle
import sys
from functools import partial
from operator import methodcaller
from typing import Any, Dict

from .tensors import bytes_of, core_of, identity_of, is_dense, is_tensor

SMALL = 64 << 10  # a smaller tensor gets memory from PyTorch, so that it can be resized; in bytes
LIBRARIES = ("torch", "pyarrow", "polars")
# A pickle calls this for each storage that is on a GPU or in shared memory. Our Unpickler replaces it.
RESTORE = "torch.serialization", "default_restore_location"

Storages = Dict[Any, Any]  # what one pickler has written, by identity_of; each with its tensor, which keeps the address


class Call:
    """Is pickled as the result of a call."""

    def __init__(self, function: Any, *args: Any) -> None:
        self.reduced = function, args

    def __reduce__(self) -> Any:
        return self.reduced


def is_reduced(value: object) -> bool:
    """Reports whether reduce may know the instances of a value's class."""
    return is_tensor(value) or str(type(value).__module__).startswith(("pyarrow.", "polars."))


def reduce(value: Any, storages: Storages) -> Any:
    """Returns what __reduce__ should, or NotImplemented."""
    cls, polars = type(value), sys.modules.get("polars")
    if not is_reduced(value) or cls in copyreg.dispatch_table:
        return NotImplemented
    if is_dense(value):
        return reduce_tensor(value, storages)
    from . import tables

    if isinstance(value, getattr(sys.modules.get("pyarrow"), "Array", ())):  # tables are pickled as their arrays
        return tables.compact(value).__reduce__()
    if polars is not None and cls in (polars.DataFrame, polars.Series) and hasattr(polars, "CompatLevel"):
        frame = value if cls is polars.DataFrame else value.to_frame()
        if not tables.opaque_column(frame):
            read = Call(methodcaller("rechunk"), Call(polars.read_ipc_stream, tables.stream_of(frame)))
            return read.reduced if frame is value else (methodcaller("to_series"), (read,))
    return NotImplemented


def reduce_tensor(tensor: Any, storages: Storages) -> Any:
    torch, key = sys.modules["torch"], identity_of(tensor)
    if type(tensor).__reduce_ex__ not in (torch.Tensor.__reduce_ex__, torch.nn.Parameter.__reduce_ex__):
        return NotImplemented
    if key not in storages:
        storages[key] = *own_storage(tensor), tensor
    return tensor_in(tensor, *storages[key][:2])


def own_storage(tensor: Any) -> tuple[Call, list[int]]:
    """Returns a storage with only the items of a tensor, and their strides there."""
    torch, (core, order) = sys.modules["torch"], core_of(tensor)
    data, strides, step = bytes_of(core.permute(order)), [0] * core.ndim, 1
    for axis in reversed(order):
        strides[axis] = step if core.shape[axis] == tensor.shape[axis] else 0
        step *= core.shape[axis] or 1
    if len(data) >= SMALL:
        storage = storage_in(buffer_of(data))
    else:
        storage = Call(methodcaller("clone"), storage_in(bytearray(data))) if data else Call(torch.UntypedStorage)
    return restored(tensor, storage), strides


def restored(tensor: Any, storage: Call) -> Call:
    if tensor.is_cpu and not tensor.is_shared():
        return storage
    return Call(sys.modules["torch"].serialization.default_restore_location, storage, str(tensor.device))


def buffer_of(view: Any) -> pickle.PickleBuffer:
    return pickle.PickleBuffer(view.obj)  # one of the view itself upsets the garbage collector


def storage_in(buffer: object, offset: int = 0) -> Call:
    torch = sys.modules["torch"]
    flat = Call(partial(torch.frombuffer, dtype=torch.uint8, offset=offset), buffer)
    return Call(methodcaller("untyped_storage"), flat)


def tensor_in(tensor: Any, storage: Call, strides: list[int]) -> Any:
    """Reduces a tensor whose items are in a storage. It names the functions that the files of torch.save do."""
    torch, cls = sys.modules["torch"], type(tensor)
    torch.utils.hooks.warn_if_has_hooks(tensor)
    typed = Call(partial(torch.TypedStorage, wrap_storage=storage, dtype=tensor.dtype, _internal=True))
    args = typed, 0, tuple(tensor.shape), tuple(strides), tensor.requires_grad, None
    reduced: Any = torch._utils._rebuild_tensor_v2, args
    state = torch._utils._get_obj_state(tensor)
    if cls.__reduce_ex__ is torch.nn.Parameter.__reduce_ex__:
        rebuild, (_, *rest) = tensor.__reduce_ex__(5)
        reduced = rebuild, (Call(reduced[0], *args), *rest)
    elif cls is not torch.Tensor or state:
        reduced = torch._tensor._rebuild_from_type_v2, (reduced[0], cls, args, state)
    if tensor.is_leaf and tensor.grad is not None:  # PyTorch's own pickle drops it
        return *reduced, {"grad": tensor.grad}, None, None, torch._utils._set_obj_state
    return reduced


class Pickler(pickle.Pickler):
    """Is for digests of values."""

    def reducer_override(self, obj: Any) -> Any:
        return reduce(obj, vars(self).setdefault("storages", {}))


def pickler_class() -> type[pickle.Pickler]:
    """Returns the faster class if no value can need the other."""
    return pickle.Pickler if sys.modules.keys().isdisjoint(LIBRARIES) else Pickler
