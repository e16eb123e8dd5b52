"""Says why a module is missing in an environment that a caller has sent. Code often catches an ImportError and goes on
in another way, so without this, a result could differ from the caller's and nobody would know."""

from __future__ import annotations

import os
from importlib.machinery import ExtensionFileLoader

from pytasks._base import notices, patches

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

REASONS = {  # by the variable that lists the modules, with commas between them
    "_PYTASKS_UNSENT": "it was not sent; to send it, import it in your program",
    "_PYTASKS_UNUSABLE": "this node cannot use or install your version",
    "_PYTASKS_EXCLUDED": "it is excluded; if results depend on it, remove its package from exclude-packages",
}
for_caller: set[str] = set()  # the Watcher puts these into the notes of a result


def tell(text: str) -> None:
    notices.tell(text)
    if "_PYTASKS_CALLS" not in os.environ:  # only pools show the output of their workers
        for_caller.add(text)


def install() -> None:
    patches.add_finder(LeftOutModules())
    patches.wrap(ExtensionFileLoader, "create_module", create_module)
    if os.environ.get("CUDA_VISIBLE_DEVICES"):
        patches.after_import("torch", check_cuda)


def create_module(original: Any, loader: ExtensionFileLoader, spec: Any) -> Any:
    try:
        return original(loader, spec)
    except ImportError as err:
        library, is_missing, _ = str(err).partition(": cannot open shared object file")
        if is_missing and library in os.environ.get("_PYTASKS_LACKING", "").split(","):
            tell("the code imports %s, which needs %s; if your machine has that, install it on the node, too" % (
                spec.name, library))
        raise


def check_cuda(torch: Any) -> None:
    if not any(getattr(getattr(torch, "version", None), kind, None) for kind in ("cuda", "hip", "xpu")):
        from pytasks._environment.versions import NO_GPU

        tell(NO_GPU)


class LeftOutModules:
    """The last entry of sys.meta_path. It finds nothing."""

    def __init__(self) -> None:
        self.reasons = {name: why for key, why in REASONS.items() for name in os.environ.get(key, "").split(",")}

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        reason = self.reasons.pop(name, "")
        if reason:
            tell("the code looks for the module %s, which your machine has, but %s" % (name, reason))
