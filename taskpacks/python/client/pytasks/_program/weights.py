"""Recognises the code that draws from PyTorch's global generator, and the models that get their weights from it."""

from __future__ import annotations

import ast
import re
import sys
from typing import Any

from .._source.statements import called

DRAWS = re.compile(r"rand(n|int|perm)?(_like)?|random_|normal|bernoulli_?|multinomial|poisson|\w*(normal|uniform)_")
SEEDERS = frozenset(("manual_seed", "set_rng_state", "set_seed", "seed_everything"))
SEEDING_LIBRARIES = ("torch", "transformers", "accelerate", "lightning", "lightning_fabric", "pytorch_lightning")
FILES = (".pt", ".pth", ".ckpt", ".safetensors", ".bin")  # as in YOLO("yolo.pt")
LOADERS = frozenset(("load_state_dict", "load_checkpoint", "load_from_checkpoint", "load_model"))


def is_model_class(cls: Any) -> bool:
    return issubclass(type(cls), type) and issubclass(cls, getattr(sys.modules.get("torch.nn"), "Module", ()))


def is_layer(cls: Any) -> bool:
    """Reports whether a value is a class of torch.nn whose instances begin with random weights."""
    if not is_model_class(cls) or not cls.__module__.startswith("torch.") or re.search("Norm|PReLU", cls.__name__):
        return False
    return hasattr(cls, "reset_parameters") or cls.__name__.startswith(("Transformer", "Multihead"))


def uses_generator(value: Any, name: str) -> bool:
    """Reports whether calling a value with this name draws from the global generator, or seeds it."""
    if is_model_class(value):
        return is_layer(value) or not value.__module__.startswith("torch.")
    is_function = type(value).__name__ in ("function", "builtin_function_or_method")
    library = str(value.__module__).partition(".")[0] if is_function else ""
    return library in SEEDING_LIBRARIES and name in SEEDERS or library == "torch" and bool(DRAWS.fullmatch(name))


def asks_for_weights(call: ast.Call) -> bool:
    """Reports whether a call looks like from_pretrained(...) or resnet18(weights=...)."""
    values = [item.value for item in call.keywords if re.search("pretrained|weights|checkpoint", item.arg or "")]
    return "pretrained" in called(call) or any(not isinstance(one, ast.Constant) or one.value for one in values)


def may_be_untrained(value: Any) -> bool:
    """Reports whether a value is a model with weights that does not say where they are from."""
    if not is_model_class(type(value)) or any(vars(part).get("name_or_path") for part in value.modules()):
        return False
    return any(parameter.ndim > 1 for parameter in value.parameters() if type(parameter).__name__ == "Parameter")
