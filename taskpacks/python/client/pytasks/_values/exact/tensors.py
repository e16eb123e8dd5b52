"""The tensors, dtypes, devices and sizes of PyTorch. The data of a tensor is a .npy file with only its own items."""

from __future__ import annotations

import math
import re
import sys

from .. import tensors
from .arrays import shape_of
from .tags import Library, expect, npy_data, npy_header, refuse, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

torch: Any = Library("torch")

OF_NUMPY = re.compile(r"torch\.(bool|u?int(8|16|32|64)|float(16|32|64)|complex(64|128))")
# For the tensors that are more than their items: the attribute that shows it, and a method that returns a plain one.
ADVICE = {"is_quantized": "dequantize", "is_nested": "unbind", "_backward_hooks": "detach"}
NO_GRAPH = (
    b"this tensor comes from another process, so gradients cannot flow back through it: use its detach(), or call"
    b" backward() where it was computed"
)


def dtype_of(name: Any) -> Any:
    dtype = vars(__import__("torch")).get(expect(name, str))
    if not isinstance(dtype, torch.dtype):
        raise ValueError("this PyTorch has no dtype %s; use the same version on both sides" % short(name))
    return dtype


def name_of(dtype: Any) -> str:
    return str(dtype).partition(".")[2]


def header_of(dtype: Any, shape: tuple[int, ...]) -> bytes:
    """NumPy opens the items of a dtype that it lacks, such as bfloat16, as raw bytes."""
    kind = name_of(dtype)[0] if OF_NUMPY.fullmatch(str(dtype)) else "V"
    order = "|" if kind == "V" or dtype.itemsize == 1 else "<" if sys.byteorder == "little" else ">"
    return npy_header("%s%s%d" % (order, kind, dtype.itemsize), shape)


def check(tensor: Any) -> None:
    for name, method in ADVICE.items():
        if getattr(tensor, name):
            raise refuse(tensor, " with %s: use its %s()" % (name, method))
    if tensor.layout is not torch.strided:
        raise refuse(tensor, " with the layout %s: use its to_dense()" % tensor.layout)
    if not tensors.is_dense(tensor):
        raise refuse(tensor, " without data: pass its shape and dtype")


def write_data(writer: Writer, tensor: Any) -> Tag:
    core, order = tensors.core_of(tensor)
    json_kind = "list" if core.ndim else "any"
    made = stand_in("tensor", json_kind, None)
    has_numbers = OF_NUMPY.fullmatch(str(core.dtype)) or core.dtype is torch.bfloat16
    if has_numbers and writer.fits(max(4, core.element_size()) * math.prod(length or 1 for length in tensor.shape)):
        made = writer.readable("tensor", json_kind, tensor.tolist())
        if made["value"] is None:  # nan
            made = stand_in("tensor", json_kind, None)
    made.update(dtype=name_of(core.dtype), shape=list(core.shape))
    if order != sorted(order):
        made["order"] = order
    if core.shape != tensor.shape:
        made["expand"] = list(tensor.shape)
    if not core.is_cpu:
        made["device"] = str(core.device)
    parts = [header_of(core.dtype, tuple(core.shape)), tensors.bytes_of(core)]
    return writer.store(made, parts, "tensor.npy", "tensor of %s with shape %s" % (made["dtype"], tuple(tensor.shape)))


def read_data(reader: Reader, made: Tag) -> Any:
    dtype, shape = dtype_of(made["dtype"]), shape_of(made["shape"])
    if name_of(dtype).startswith("q"):
        raise ValueError("its dtype is quantized")
    data = npy_data(reader.content(made), header_of(dtype, shape), math.prod(shape) * dtype.itemsize)
    tensor = torch.frombuffer(data, dtype=dtype) if data else torch.empty(0, dtype=dtype, device="cpu")
    tensor = tensor.view(shape)
    if "order" in made:
        order = shape_of(made["order"])
        tensor = tensor.permute(order).contiguous().permute([order.index(axis) for axis in range(len(shape))])
    elif "data" in made or tensor.data_ptr() % 16:
        tensor = tensor.clone()
    if "device" in made:
        tensor = tensor.to(tensors.device_for(expect(made["device"], str)))
    return (tensor.expand(shape_of(made["expand"])) if "expand" in made else tensor).detach()


def write_tensor(writer: Writer, tensor: Any) -> Tag:
    check(tensor)
    first = writer.tensors.setdefault(tensors.identity_of(tensor), tensor)
    made = write_data(writer, tensor) if first is tensor else tag("tensor", writer.write(first), tied=True)
    if tensor.numel() == 1 and OF_NUMPY.fullmatch(str(tensor.dtype)):
        made["truth"] = bool(tensor)
    if type(tensor) is not torch.Tensor:
        made["parameter"] = True
    if tensor.requires_grad:
        made["autograd"] = "leaf" if tensor.is_leaf else "result"
    if tensor.is_leaf and tensor.grad is not None:
        made["grad"] = writer.child(tensor.grad, ".grad")
    if vars(tensor):
        made["state"] = writer.child(dict(vars(tensor)), ".__dict__")
    return made


def read_tensor(reader: Reader, made: Tag) -> Any:
    tensor = torch.Tensor.detach(reader.read(made["value"])) if "tied" in made else read_data(reader, made)
    tensor = (torch.nn.Parameter(tensor, False) if "parameter" in made else tensor).requires_grad_("autograd" in made)
    if made.get("autograd") == "result":  # as a leaf, it would swallow the gradients
        with torch.enable_grad():
            tensor = torch._C._functions.DelayedError(NO_GRAPH, 1)(tensor)
    if "grad" in made:
        tensor.grad = reader.read(made["grad"])
    for name, value in expect(reader.read(made.get("state", {})), dict).items():
        if hasattr(type(tensor), name):
            raise ValueError("its attribute %s would hide one of the class" % short(name))
        setattr(tensor, name, value)
    return tensor


def writer_for(cls: type) -> Callable[[Writer, Any], Any] | None:
    if cls in (torch.Tensor, torch.nn.Parameter):
        return lambda writer, tensor: writer.mutable(tensor, write_tensor)
    if cls is torch.Size:
        return lambda writer, size: tag("torch", list(size), type="Size")
    if cls in (torch.dtype, torch.device):
        return lambda writer, value: stand_in("torch", "any", str(value).rpartition(".")[2], type=cls.__name__)
    return None


def read_other(reader: Reader, made: Tag) -> Any:
    return {"Size": torch.Size, "dtype": dtype_of, "device": torch.device}[made["type"]](made["value"])


READERS: dict[str, Callable[[Reader, Tag], Any]] = {"tensor": read_tensor, "torch": read_other}
