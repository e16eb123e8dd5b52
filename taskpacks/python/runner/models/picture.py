"""Describes the variables of a program, so that a later description shows whether calls have changed one.

Running a model changes a lot inside of it, such as caches and counters. So of the objects of libraries for models,
only the weights count, and what the program itself sets somewhere, by an attribute or a method such as add_tokens."""

from __future__ import annotations

import contextlib
import functools
import gc
import os
import pickle
import sys
import types
import weakref
import zlib
from typing import Any, Callable, Dict, List, Tuple

from .source import Source

ATOMS = (type(None), bool, int, str, bytes, range)
CODE = (types.ModuleType, types.BuiltinFunctionType, type, types.FunctionType)
MODELS = ("transformers", "tokenizers", "sentence_transformers", "diffusers")  # besides all modules of torch
OURS = ("pytasks", __name__.partition(".")[0])
STATELESS = ("lock", "RLock", "_Environ", "member_descriptor", "getset_descriptor", "_abc_data", "_tuplegetter")
CACHE = type(functools.lru_cache(print))
LAZY = functools.cached_property
MAX_ITEMS = 256  # a container with more has one checksum
PLACE_COST = 200  # in bytes, for the limit


class Unknown(Exception):
    """A variable has a state that cannot be compared."""


class Picture:
    def __init__(self, is_own: Callable[[object], bool], source: Source, limit: float) -> None:
        """is_own tells the files of the program. limit is in bytes."""
        self.is_own, self.source, self.room = is_own, source, limit
        self.setters: Dict[str, str] = {}  # those of source that may change what is not compared, each with a place
        self.places: Dict[str, object] = {}  # by an expression such as stats['calls']
        self.caches: List[Tuple[str, Any]] = []  # the functions with lru_cache, whose contents are left out
        self.modes: List[Tuple[Any, bool]] = []  # each module of torch, and whether it is in training mode
        self.seen: Dict[int, object] = {}
        self.checksum, self.place = 0, ""  # of the value that is being pickled

    def add(self, place: str, value: Any) -> None:
        kind, torch = type(value), sys.modules.get("torch")
        self.spend(place, PLACE_COST)
        self.places[place] = (kind, value) if kind in ATOMS else repr(value) if kind is float else id(value)
        if kind in ATOMS or kind is float or id(value) in self.seen or is_ours(value):
            return
        self.seen[id(value)] = value
        if kind is CACHE:
            self.caches.append((place, value))
            self.add(place + ".__wrapped__", value.__wrapped__)
        elif issubclass(kind, CODE):
            self.add_code(place, value)
        elif kind in (types.MethodType, staticmethod, classmethod, property, functools.partial, LAZY):
            parts = "__self__", "__func__", "fget", "func", "args", "keywords"
            self.add_items(place, [getattr(value, name, None) for name in parts])
        elif issubclass(kind, getattr(torch, "Tensor", ())):
            self.spend(place, value.numel() * value.element_size())
            self.places[place] = describe(torch, value)
        elif issubclass(kind, getattr(getattr(torch, "nn", None), "Module", ())):
            self.add_module(place, value)
        elif package_of(kind) in MODELS or any(map(is_model, variables_of(value).values())):
            self.add_parts(place, value)
        elif issubclass(kind, (dict, list, tuple)) and len(value) <= MAX_ITEMS:
            self.add_items(place, value)
        elif kind.__name__ not in STATELESS and id(value) not in map(id, (sys.stdin, sys.stdout, sys.stderr)):
            self.add_data(place, value)

    def add_all(self, form: str, values: Dict[str, Any]) -> None:
        before, _, after = form.rpartition("%s")
        for key, value in list(values.items()):
            if not key.startswith("__") or not key.endswith("__") or key == "__wrapped__":
                self.add(before + key + after, value)

    def add_code(self, place: str, code: Any) -> None:
        if isinstance(code, types.FunctionType):
            self.add_all(place + ".%s", {name: part for name, part in vars(code).items() if not is_ours(part)})
            if self.is_own(code.__globals__.get("__file__")):
                cells = [gc.get_referents(cell) for cell in code.__closure__ or ()]  # it may be empty
                self.add_items(place + ".__defaults__", [*(code.__defaults__ or ()), code.__kwdefaults__])
                self.add_items(place + ".__closure__", [value for cell in cells for value in cell])
        elif isinstance(code, type) and self.is_own_class(code):
            self.add_all(place + ".%s", dict(vars(code)))

    def add_module(self, place: str, module: Any) -> None:
        self.modes.append((weakref.ref(module), module.training))
        hooks = [*module._forward_hooks.values(), *module._forward_pre_hooks.values()]
        self.places[place + ".hooks"] = sum(package_of(hook) not in (*MODELS, "accelerate") for hook in hooks)
        weights = {**module._parameters, **module._buffers, **module._modules}
        for name in module._non_persistent_buffers_set:
            weights.pop(name, None)
        self.add_all(place + ".%s", weights)
        self.add_parts(place, module)

    def add_parts(self, place: str, value: Any) -> None:
        is_own = self.is_own_class(type(value))
        self.add_all(place + ".%s", {
            name: part for name, part in variables_of(value).items()
            if name in self.source.assigned or is_model(part) or is_own and name[:1] != "_" and name != "training"
        })
        for name in self.source.assigned - variables_of(value).keys():  # a library may keep it elsewhere
            with contextlib.suppress(Exception):
                if type(found := getattr(value, name)) in (*ATOMS, float):
                    self.places["%s.%s" % (place, name)] = repr(found)
        self.note_setters(place, value)

    def note_setters(self, place: str, value: Any) -> None:
        """What the methods of PyTorch's own modules change is compared."""
        for kind in type(value).__mro__:
            if package_of(kind) != "torch" and not self.is_own_class(kind):
                self.setters.update(dict.fromkeys(self.source.setters & vars(kind).keys(), place))

    def add_items(self, place: str, items: Any) -> None:
        self.places[place] = len(items)
        pairs = items.items() if isinstance(items, dict) else enumerate(items)
        self.add_all(place + "[%s]", {repr(key): item for key, item in list(pairs)})

    def add_data(self, place: str, value: Any) -> None:
        self.checksum, self.place = 0, place
        try:
            pickle.Pickler(self, 5, buffer_callback=lambda buffer: self.write(buffer.raw())).dump(value)
            self.places[place] = self.checksum
        except Unknown:
            raise
        except Exception:
            if isinstance(value, (dict, list, tuple)):
                self.add_items(place, value)
            elif is_standard(type(value)) and not isinstance(value, types.SimpleNamespace):
                raise Unknown("%s is a %s, whose state is not known" % (place, type(value).__name__)) from None
            else:  # such as the native code that runs a model
                self.add_all(place + ".%s", variables_of(value))
                self.note_setters(place, value)

    def write(self, data: Any) -> None:
        self.spend(self.place, len(data))
        self.checksum = zlib.crc32(data, self.checksum)

    def spend(self, place: str, size: int) -> None:
        self.room -= size
        if self.room < 0:
            raise Unknown("%s is too large to be watched: load the model in an initializer" % place)

    def is_own_class(self, kind: type) -> bool:
        return self.is_own(getattr(sys.modules.get(kind.__module__), "__file__", None))

    def restore_modes(self) -> None:
        for reference, is_training in self.modes:
            if (module := reference()) is not None:
                module.training = is_training

    def difference(self, later: Picture) -> str:
        """Returns a place that differs, or ""."""
        both = {**self.places, **later.places}
        return next((place for place in both if self.places.get(place) != later.places.get(place)), "")


def describe(torch: Any, tensor: Any) -> object:
    """Returns a checksum that is the same on each device. Not all changes count in the version of a tensor."""
    try:
        data = tensor.detach().reshape(-1).contiguous().view(torch.uint8)
        data = data if len(data) % 4 or data.storage_offset() % 4 else data.view(torch.int32)
        total = data.sum(dtype=torch.int32).item(), data[1::61].sum(dtype=torch.int32).item()
    except RuntimeError:  # it is sparse, quantized or has no data
        total = id(tensor), 0 if tensor.is_inference() else tensor._version
    return total, tensor.shape, tensor.dtype, tensor.requires_grad, tensor.is_leaf and tensor.grad is not None


def variables_of(value: object) -> Dict[str, Any]:
    try:
        return dict(object.__getattribute__(value, "__dict__"))  # a proxy would look elsewhere
    except AttributeError:
        return {}


def package_of(code: object) -> str:
    return str(getattr(code, "__module__", "")).partition(".")[0]


def is_ours(value: object) -> bool:
    return package_of(value if type(value) in (types.FunctionType, types.MethodType) else type(value)) in OURS


def is_model(value: object) -> bool:
    kinds = type(value).__mro__
    return any(package_of(kind) in MODELS or kind.__module__ == "torch.nn.modules.module" for kind in kinds)


def is_standard(kind: type) -> bool:
    module = sys.modules.get(package_of(kind))
    file = getattr(module, "__file__", None) or os.__file__
    return module is not None and file.startswith(os.path.dirname(os.__file__)) and "-packages" not in file
