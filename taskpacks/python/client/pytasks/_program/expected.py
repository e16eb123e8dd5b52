"""Stands for a variable whose value is better made by the worker's import than sent: a model, a decorated function, or
an object that cannot be pickled. The worker keeps its own only if a digest shows that it equals the caller's."""

from __future__ import annotations

import hashlib
import os
import sys
import types
from typing import Any, Callable, List, NamedTuple, Optional, Sequence

from .._base import runtime
from .._base.conventions import is_inside
from . import pickling
from .comparison import MAX_PATHS, MODELS, Description
from .loader import Missing

SLOW_HASH = 50_000  # rounds for a value with a secret; others can read the digest, and try to guess


class Expected(NamedTuple):
    """It consists of plain data. Never change the order of its fields: stored tasks have it."""

    name: str
    digest: str  # "" if no value of a worker will do
    python: str  # the caller's
    lambdas: str
    paths: List[str]
    is_loose: bool
    is_secret: bool
    machine: str  # the result of describe_machine, if the value is meant to differ with that
    why: str  # what keeps the value from being sent
    is_warning: bool  # a difference may well be harmless, so the worker goes on with its own
    doubt: str  # a warning even if the digests are equal
    copy: Optional[List[Any]]  # the Parcel that replaces a value which differs

    def settle(self, own: Any, change: Callable[[object, Sequence[str], object], object]) -> object:
        """Runs on a worker, and returns the value for the variable. change sets a member of an object."""
        if self.matches(own):
            runtime.notices.update([self.doubt] if self.doubt else [])
            return own
        why, is_other_machine = self.why, self.machine not in ("", describe_machine())
        if self.copy is not None and not is_other_machine:
            try:
                return take_over(own, self.load(self.copy), change)
            except Exception as err:
                why = "it cannot be unpickled there (%s)" % err
        if type(own) is Missing and self.copy is None and self.digest:
            return own  # it says why the import has failed
        if is_other_machine:
            why = "it has %s, and you have %s" % (describe_machine(), self.machine)
        text = "%s differs on a worker, and %s" % (self.name, why) if self.digest else why
        if self.is_warning or is_other_machine:
            runtime.notices.add(text + ". The worker has used its own")
            return own
        if isinstance(own, (type, types.FunctionType)):  # other places still have it
            raise pickling.Incompatible(text)
        return Missing(text, is_told=True)

    def matches(self, own: object) -> bool:
        if not self.digest or type(own) is Missing:
            return False
        found = Description(own, self.is_loose, 0 if self.is_secret else MAX_PATHS)
        if self.python == pickling.PYTHON and self.lambdas != found.lambdas.hexdigest():
            return False
        return digest_of(found, self.is_secret) == self.digest and all(map(is_same_place, found.paths, self.paths))

    def load(self, copy: List[Any]) -> object:
        segments, buffers, versions = copy
        inward = getattr(getattr(runtime.runtime, "pack").folder_copy, "inward", None)
        segments = [inward.of_pickle(segment) for segment in segments] if inward else segments
        return pickling.load(pickling.Parcel(segments, buffers, [], versions), is_worker=True)[0]


def digest_of(found: Description, is_secret: bool) -> str:
    digest = found.hash.digest()
    return (hashlib.pbkdf2_hmac("sha256", digest, b"pytasks", SLOW_HASH) if is_secret else digest).hex()


def describe_machine() -> str:
    torch = sys.modules.get("torch")
    has_mps = hasattr(getattr(torch, "backends", None), "mps") and getattr(torch, "backends").mps.is_available()
    card = "CUDA" if torch and torch.cuda.is_available() else "MPS" if has_mps else "no GPU"
    names = [name for name in (*MODELS, "torch") if pickling.version_of(name)]
    return ", ".join([card, *(name + " " + pickling.version_of(name).partition("+")[0] for name in names)])


def is_same_place(own: str, callers: str) -> bool:
    """Reports whether a path of this worker means what one of the caller does. The program, its packages and its caches
    are in other folders here, so there only the rest counts."""
    pack = getattr(runtime.runtime, "pack")
    copy, home = pack.folder_copy, os.path.expanduser("~")
    if own == callers or copy is not None and copy.to_caller(own) == callers:
        return True
    roots = [pack.folder, os.environ.get("HF_HUB_CACHE"), home + "/.cache", home, os.getcwd(), *sys.path]
    tails = (own[len(root):] for root in roots if root and root != "/" and is_inside(own, root))
    return any(map(callers.endswith, tails)) and not (copy is not None and copy.contains(own))


def take_over(own: Any, new: Any, change: Callable[[object, Sequence[str], object], object]) -> object:
    """Returns new. But other places may hold a function, as its task does, so that becomes like new instead."""
    if type(own) is type(new) is types.FunctionType and own.__qualname__ == new.__qualname__:
        if own.__code__.co_freevars != new.__code__.co_freevars:
            raise ValueError("the worker's import defines another function with its name")
        for name in "__code__", "__defaults__", "__kwdefaults__":
            change(own, [name], getattr(new, name))
        for index, inside in pickling.cells_of(new).items():
            change(own, ["__closure__", str(index), "cell_contents"], inside)
        return own
    return new
