"""Notes what a program asks while it loads, if each fresh worker would have got an answer of its own."""

from __future__ import annotations

import contextlib
import os
import sys
from typing import Any, Iterator

from pytasks._base import patches

# These packages survive a fork, or hazards.py deals with them. Others may have a generator or a lock that nobody can
# see, as DuckDB and Polars do, or expect files in the HOME of their import, as NLTK does.
KNOWN = frozenset("""
    numpy scipy pandas pyarrow matplotlib kiwisolver contourpy pil pillow fonttools sklearn scikit_learn statsmodels
    skimage numba llvmlite numexpr bottleneck torch torchvision nvidia cuda h5py netcdf4 cftime astropy erfa bio
    shapely yaml markupsafe pydantic_core charset_normalizer psutil regex lxml msgpack orjson ujson simplejson wrapt
    sqlalchemy greenlet rpds zstandard lz4 _brotli _cffi_backend cryptography joblib threadpoolctl rich dask
    huggingface_hub tqdm
""".split())
STANDARD = os.path.dirname(os.__file__), "<frozen "
STAND_INS = "_pytasks_runner", "pytasks._base.patches", "pytasks._program."


class Questions:
    def __init__(self, pack: Any) -> None:
        self.pack = pack
        self.found = ""  # describes the latest one

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        variables, note = getattr(os.environ, "_data"), self.note
        usual, copy = type(variables), self.pack.folder_copy

        def look_up(own: Any, name: bytes) -> Any:
            if name in (b"HOME", b"TMPDIR"):
                note("asked for " + name.decode())
            return usual.__getitem__(own, name)

        variables.__class__ = type("Variables", (usual,), {"__getitem__": look_up})
        watched = [("os", "getpid", "asked for the id of its process"), ("tempfile", "gettempdir", "asked for TMPDIR")]
        watched += [("ctypes", "_dlopen", "loaded native code")] * ("ctypes" in sys.modules)
        watched += [("os", "getcwd", "asked for the working directory")] * (not copy or copy.has_own_paths())
        for module, name, what in watched:
            patches.wrap(__import__(module), name, self.watch, what)
        try:
            yield
        finally:
            variables.__class__ = usual
            for module, name, _ in watched:
                patches.unwrap(sys.modules.get(module, sys), name)

    def watch(self, what: str, original: Any, /, *args: Any, **options: Any) -> Any:
        self.note(what)
        return original(*args, **options)

    def note(self, what: str) -> None:
        frame: Any = sys._getframe()
        is_pid = "process" in what
        while frame.f_code.co_name != "<module>" and is_passing(frame) and frame.f_back:
            if is_pid and frame.f_globals.get("__name__") in ("logging", "tempfile"):
                return
            frame = frame.f_back
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if self.pack.modules.contains(frame.f_globals.get("__file__")):
            self.found = "line %d of %s has %s" % (frame.f_lineno, os.path.basename(frame.f_code.co_filename), what)
            return
        if is_passing(frame) or package.lower() in KNOWN or package in ("__main__", "" if is_pid else "pytasks"):
            return
        while frame.f_code.co_name != "<module>" and frame.f_back:
            frame = frame.f_back
        # A library that asks for the id while it is imported does so in order to notice a fork.
        if not is_pid or self.pack.modules.contains(frame.f_globals.get("__file__")):
            self.found = "%s has %s" % (package, what)


def is_passing(frame: Any) -> bool:
    """Reports whether some code only passes questions on."""
    file = frame.f_code.co_filename
    is_standard = file.startswith(STANDARD) and "-packages/" not in file
    return is_standard or str(frame.f_globals.get("__name__")).startswith(STAND_INS)
