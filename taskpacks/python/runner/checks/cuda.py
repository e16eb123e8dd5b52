"""Tells the caller that code has looked for a GPU in a task without one. Such code usually goes on with the CPU.

Only workers without a GPU import this module, and only if a node of the cluster has one."""

from __future__ import annotations

import functools
import sys

from pytasks._base.patches import after_import

from ..base import errors

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

WARNING = "code on the cluster looked for CUDA with %s, but its task has no GPU: %s"


def install(pack: Any) -> None:
    advice = errors.gpu_advice(pack)

    def adapt_torch(cuda: Any) -> None:
        for name in "is_available", "device_count":
            warning = WARNING % ("torch.cuda.%s()" % name, advice)
            watch(cuda, name, warning, lambda args, kwargs: is_choice(pack, sys._getframe(2)))

    def adapt_onnx(module: Any) -> None:
        def names_cuda(args: Any, kwargs: Any) -> bool:
            providers = kwargs.get("providers", args[3:4])
            return any(name + "ExecutionProvider" in repr(providers) for name in ("CUDA", "Tensorrt"))

        watch(module.InferenceSession, "__init__", WARNING % ("a provider of onnxruntime", advice), names_cuda)

    after_import("torch.cuda", adapt_torch)
    after_import("onnxruntime.capi.onnxruntime_inference_collection", adapt_onnx)


def watch(owner: Any, name: str, warning: str, counts: Callable[[Any, Any], bool]) -> None:
    function = getattr(owner, name)

    @functools.wraps(function)
    def watched(*args: Any, **kwargs: Any) -> Any:
        # The warning stays for all later calls, because they use the device or the model that this one has chosen.
        if not errors.gpu_warnings and counts(args, kwargs):
            errors.gpu_warnings.append(warning)
        return function(*args, **kwargs)

    setattr(owner, name, watched)


def is_choice(pack: Any, frame: Any) -> bool:
    """Reports whether a question about CUDA may choose a device. Those of PyTorch itself do not, nor those of a library
    that is being imported."""
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(("torch.cuda", "torch.accelerator")):
        frame = frame.f_back
    if frame.f_globals.get("__name__", "").partition(".")[0] == "torch":
        return False
    while frame and not pack.modules.contains(frame.f_globals.get("__file__")):
        if frame.f_code.co_name == "<module>" and getattr(frame.f_globals.get("__spec__"), "_initializing", False):
            return False
        frame = frame.f_back
    return True
