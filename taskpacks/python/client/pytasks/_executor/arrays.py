"""Keeps the data of every large array outside its pickle, so that workers map it instead of copying it.

NumPy does that only for a contiguous array of its own class whose dtype has a format for buffers. The pickles here name
only NumPy, so every release can load them."""

from __future__ import annotations

import copyreg
import sys
import types
from typing import Any

from .._program.views import address_of

PICKLING = ("__reduce__", "__reduce_ex__", "__setstate__")


def reduce(array: Any) -> Any:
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
