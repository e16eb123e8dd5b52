"""The memory of PyTorch's tensors, for pickles and for exact values. It needs no NumPy, which lacks some dtypes."""

from __future__ import annotations

import sys

from .._base.notices import tell

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def is_tensor(value: object) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("torch"), "Tensor", ()))


def is_dense(value: Any) -> bool:
    """Reports whether a value is a tensor that consists of a storage, a shape and strides. That needs PyTorch 2."""
    torch = sys.modules.get("torch")
    if torch is None or not is_tensor(value) or not hasattr(value, "untyped_storage"):
        return False
    if type(value).__torch_dispatch__ is not torch.Tensor.__torch_dispatch__ or torch.nn.parameter.is_lazy(value):
        return False
    return value.layout is torch.strided and not (value.is_quantized or value.is_nested or value.is_meta)


def identity_of(tensor: Any) -> tuple[Any, ...]:
    """Is equal for two tensors with the same items in the same memory, such as the tied weights in a state_dict."""
    place = tensor.device, tensor.data_ptr() or id(tensor), tensor.shape, tensor.stride()
    return *place, tensor.dtype, tensor.is_conj(), tensor.is_neg()


def core_of(tensor: Any) -> tuple[Any, list[int]]:
    """Returns the items of a dense tensor without those that expand has repeated, and its axes by falling stride."""
    core = tensor.as_subclass(sys.modules["torch"].Tensor).detach()
    axes = list(range(core.ndim))
    for axis in axes:
        if core.stride(axis) == 0 and core.shape[axis] > 1:
            core = core.narrow(axis, 0, 1)
    order = axes if core.is_contiguous() else sorted(axes, key=lambda axis: -int(core.stride(axis)))
    return core.resolve_conj().resolve_neg(), order


def bytes_of(tensor: Any) -> memoryview:
    """Returns the items of a core, row by row. If it can, it uses the tensor's own memory."""
    tensor = tensor.contiguous().cpu()
    return bytes_at(tensor.data_ptr(), tensor.numel() * tensor.element_size(), tensor.untyped_storage())


def bytes_at(address: int, size: int, owner: object) -> memoryview:
    """Returns a view of memory, which keeps its owner alive."""
    import ctypes

    memory: Any = (ctypes.c_ubyte * size).from_address(address)
    memory.owner = owner
    return memoryview(memory).cast("B") if size else memoryview(bytearray())


def device_for(name: str) -> Any:
    """Returns the device for a tensor that was on the sender's device with this name. Each worker numbers its own GPUs,
    and a laptop often has none."""
    torch = __import__("torch")
    wanted = torch.device(name)
    backend: Any = getattr(torch, wanted.type, None)
    count = backend.device_count() if hasattr(backend, "device_count") else 0
    if wanted.type in ("cpu", "meta") or (wanted.index or 0) < count:
        return wanted
    found = torch.device(wanted.type, 0) if count else torch.device("cpu")
    tell("a tensor from %s arrives on %s, because this process has no %s: send its cpu() to avoid this message"
         % (wanted, found, wanted))
    return found
