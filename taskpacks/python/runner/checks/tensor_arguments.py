"""Notices when a call of a pool changes a tensor or a model among its arguments. A local pool moves those to shared
memory, so its program sees the change."""

from __future__ import annotations

import sys
from itertools import chain, islice
from typing import Any, Iterator, List, Optional, Tuple

from pytasks._base.notices import tell
from pytasks._program.pickling import LOST_WRITE
from pytasks._values.tensors import is_dense

MAX_ITEMS, MAX_DEPTH = 100, 3  # of the containers that are searched


def tensors_in(value: Any, most: Optional[int] = MAX_ITEMS, depth: int = MAX_DEPTH) -> Iterator[Any]:
    if is_dense(value):
        yield value
    elif issubclass(type(value), getattr(sys.modules.get("torch.nn"), "Module", ())):
        yield from filter(is_dense, chain(value.parameters(), value.buffers()))
    elif depth and isinstance(value, (list, tuple, dict)):
        for item in islice(value.values() if isinstance(value, dict) else value, most):
            yield from tensors_in(item, most, depth - 1)


def versions_in(arguments: Any) -> List[Tuple[Any, int]]:
    return [(tensor, tensor._version) for tensor in tensors_in(arguments) if not tensor.is_inference()]


def check(versions: List[Tuple[Any, int]], result: Any) -> None:
    """A call that returns the changed tensor gets no warning."""
    changed = {tensor.untyped_storage().data_ptr() for tensor, version in versions if tensor._version != version}
    if changed and changed - {tensor.untyped_storage().data_ptr() for tensor in tensors_in(result, None)}:
        tell(LOST_WRITE)
