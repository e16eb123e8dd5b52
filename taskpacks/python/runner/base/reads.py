"""Notices that this process loads a model, and notes what else it reads and writes: see models/keeper.py."""

from __future__ import annotations

import os
import sys

from pytasks._base.on_import import after_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, Optional, Set

WEIGHTS = (".safetensors", ".pt", ".pth", ".bin", ".ckpt", ".onnx", ".ort", ".gguf", ".keras", ".h5", ".msgpack")
# Such a file counts as a model only if one of these is imported. Most other libraries for models build on one.
LIBRARIES = ("torch", "onnxruntime", "huggingface_hub", "safetensors", "keras", "llama_cpp")
HINTS = (*map(str.encode, LIBRARIES), b"transformers", b"timm", b"whisper", b"pretrained", b"diffusers", b"ultralytics")
# These open a file in native code, where nobody sees it.
NATIVE = {"safetensors": "safe_open", "onnxruntime": "InferenceSession"}
HUBS = ("huggingface_hub.", "torch.hub")  # what they download are weights
INSTALLED = ("/site-packages/", "/dist-packages/", "/lib/python")
MAX_PATHS = 10_000


class Reads:
    def __init__(self) -> None:
        self.paths: Optional[Dict[str, bool]] = None  # whether each was listed; None while nobody asks for them
        # The hosts that were looked up during that time, and the files that were changed; see running for the values.
        self.hosts: Dict[str, Set[object]] = {}
        self.writers: Dict[str, Set[object]] = {}
        self.opened: Any = None  # a models.opened.Opened, until the end of the first call
        self.filled: Any = {}  # the modules of torch whose own weights are all from a state_dict or a pickle, by id
        self.has_model = self.is_news = False  # the node has yet to hear of it
        self.on_weights: Optional[Callable[[], None]] = None

    def install(self) -> None:
        after_import("socket", self.watch_network)
        for name in NATIVE:
            after_import(name, self.watch_native)
        after_import("torch.nn.modules.module", self.watch_filling)

    def begin(self, is_asked: bool) -> None:
        self.paths, self.hosts, self.writers = {} if is_asked else None, {}, {}

    def note_write(self, path: Any) -> None:
        """Takes a file that the code is about to write or remove."""
        if self.paths is not None and len(self.writers) <= MAX_PATHS and isinstance(path, (str, bytes, os.PathLike)):
            try:
                self.writers.setdefault(os.path.abspath(os.fsdecode(path)), set()).update(running())
            except OSError:
                pass  # the working directory is gone

    def note(self, path: Any, is_listing: bool = False) -> None:
        """Takes a path that the code is about to read, or to ask about."""
        try:
            path = os.fsdecode(path)
            paths = self.paths
            if paths is not None and len(paths) <= MAX_PATHS and not any(map(path.__contains__, INSTALLED)):
                full = os.path.abspath(path)
                paths[full] = is_listing or paths.get(full, False)
        except (TypeError, OSError):
            return  # a descriptor, or the working directory is gone
        if path.endswith(WEIGHTS) and not sys.modules.keys().isdisjoint(LIBRARIES):
            self.has_model, self.is_news = True, self.is_news or not self.has_model
            if self.on_weights is not None:
                self.on_weights()

    def expects_model(self, pack: Any) -> bool:
        """Reports whether a script has loaded a model, or looks as if a call might."""
        files = (os.path.join(pack.folder, path) for path in pack.modules.imported() - {""})
        return not sys.modules.keys().isdisjoint(LIBRARIES) or mentions_model(files)

    def report(self) -> str:
        """Returns the frame for the node."""
        self.is_news = False
        return '{"model":true}'

    def watch_network(self, socket: Any) -> None:
        original = socket.getaddrinfo

        def getaddrinfo(host: Any, *args: Any, **kwargs: Any) -> Any:
            frame: Any = sys._getframe() if self.paths is not None else None
            while frame is not None and not str(frame.f_globals.get("__name__")).startswith(HUBS):
                frame = frame.f_back
                if frame is None and len(self.hosts) <= MAX_PATHS:
                    self.hosts.setdefault(str(host), set()).update(running())
            return original(host, *args, **kwargs)

        getaddrinfo.__module__, getaddrinfo.__qualname__ = "socket", "getaddrinfo"  # for pickle
        socket.getaddrinfo = getaddrinfo

    def watch_native(self, module: Any) -> None:
        import functools

        name = NATIVE[module.__name__]
        found = getattr(module, name, None)
        owner, name, position = (module, name, 0) if name.islower() else (found, "__init__", 1)
        original = getattr(owner, name, None)

        def watched(*args: Any, **kwargs: Any) -> Any:
            self.note(args[position] if len(args) > position else kwargs.get("filename", kwargs.get("path_or_bytes")))
            return original(*args, **kwargs)  # type: ignore[misc]

        if found is not None:
            setattr(owner, name, functools.wraps(original, updated=())(watched))  # type: ignore[arg-type]

    def watch_filling(self, module: Any) -> None:
        import copy
        import functools
        import weakref

        original, set_state = module.Module.load_state_dict, module.Module.__setstate__
        self.filled = weakref.WeakValueDictionary()

        @functools.wraps(set_state)
        def __setstate__(model: Any, state: Any) -> None:
            set_state(model, state)
            if self.paths is not None and copy.deepcopy.__code__ not in running():
                self.filled[id(model)] = model

        @functools.wraps(original)
        def load_state_dict(model: Any, *args: Any, **kwargs: Any) -> Any:
            result = original(model, *args, **kwargs)
            if self.paths is not None:
                missing = {key.rpartition(".")[0] for key in result.missing_keys}
                self.filled.update({id(part): part for name, part in model.named_modules() if name not in missing})
            return result

        module.Module.load_state_dict, module.Module.__setstate__ = load_state_dict, __setstate__


def running() -> Set[object]:
    """Returns the code of the callers. Another thread may work for any code, so there the result also has None."""
    frame: Any = sys._getframe()
    found: Set[object] = set()
    while frame is not None:
        found.add(frame.f_code)
        name, frame = frame.f_globals.get("__name__"), frame.f_back
    return found if name == "__main__" else {None, *found}


def mentions_model(files: Iterable[str]) -> bool:
    for path in files:
        with open(path, "rb") as file:
            if any(map(file.read().__contains__, HINTS)):
                return True
    return False


def opens_to_write(args: Any, kwargs: Dict[str, Any]) -> bool:
    mode = args[1] if len(args) > 1 else kwargs.get("mode", kwargs.get("flags"))
    return bool(mode & os.O_CREAT if isinstance(mode, int) else isinstance(mode, str) and set(mode) & set("wax"))


reads = Reads()
