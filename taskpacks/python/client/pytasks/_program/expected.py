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
USED_OWN = ". The worker has used its own"

Change = Callable[[object, Sequence[str], object], object]  # sets a member of an object


class Expected(NamedTuple):
    """It consists of plain data. Never change the order of its fields: stored tasks have it."""

    name: str
    digest: str  # "" if no value of a worker will do
    python: str  # the caller's
    lambdas: str
    paths: List[str]
    detail: str  # of the Description
    modes: List[bool]  # whether each of its modules is in training mode
    is_secret: bool
    machine: str  # the result of describe_machine, if the value is meant to differ with that
    why: str  # what keeps the value from being sent
    is_warning: bool  # a difference may well be harmless, so the worker goes on with its own
    is_lazy: bool  # the function creates the value at its first call, so it can be compared only afterwards
    doubt: str  # a warning even if the digests are equal
    copy: Optional[List[Any]]  # the Parcel that replaces a value which differs

    def settle(self, read: Callable[[], Any], change: Change) -> object:
        """Runs on a worker, and returns the value for the variable. read returns the one that it has."""
        own = read()
        if (found := self.match(own)) is not None:
            for module, is_training in zip(found.modules, self.modes):
                change(module, ["training"], is_training)
            runtime.notices.update([self.doubt] if self.doubt else [])
            return own
        why, is_other_machine = self.why, self.machine not in ("", describe_machine())
        if self.copy is not None and not is_other_machine:
            try:
                return take_over(own, self.load(self.copy), change)
            except Exception as err:
                why = "it cannot be unpickled there (%s)" % err
        if is_other_machine:
            why = "it has %s, and you have %s" % (describe_machine(), self.machine)
        if type(own) is Missing and vars(own)["_cause"] and self.digest:
            return own  # it says why the import has failed
        is_absent = type(own) in (Missing, object) and not self.is_lazy
        text = "%s %s a worker, and %s" % (self.name, "is missing on" if is_absent else "differs on", why)
        if self.is_lazy:
            runtime.checks.append(lambda: self.check_later(own, read(), text))
            return own
        if self.is_warning or is_other_machine:
            runtime.notices.add(text + USED_OWN)
            return own
        if isinstance(own, (type, types.FunctionType)):  # other places still have it
            raise pickling.Incompatible(text)
        return Missing(text if self.digest else why, is_told=True)

    def check_later(self, before: Any, now: Any, text: str) -> bool:
        """Runs after a task. It returns False if no call has created the value yet."""
        is_created = bool(now) if type(now) in (dict, list) else now is not before
        if is_created and self.match(now) is None:
            runtime.notices.add(text + USED_OWN)
        return is_created

    def match(self, own: object) -> Description | None:
        """Returns the description of a value that is equal to the caller's."""
        if not self.digest or type(own) is Missing:
            return None
        found = Description(own, self.detail, 0 if self.is_secret else MAX_PATHS)
        is_equal = digest_of(found, self.is_secret) == self.digest and all(map(is_same_place, found.paths, self.paths))
        has_same_code = self.python != pickling.PYTHON or self.lambdas == found.lambdas.hexdigest()
        return found if is_equal and has_same_code else None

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
    roots += [pack.template_home + "/.cache", pack.template_home] if pack.template_home else []
    tails = (own[len(root):] for root in roots if root and root != "/" and is_inside(own, root))
    return any(map(callers.endswith, tails)) and not (copy is not None and copy.contains(own))


def forwarding_code(cells: tuple[str, ...]) -> types.CodeType:
    """Returns code that calls its argument _pytasks_target. A function only takes code with as many cells as it has."""
    names = "".join("cell%d, " % index for index in range(len(cells)))
    source = "lambda %s: lambda *args, _pytasks_target, **kwargs: (lambda: (%s), _pytasks_target(*args, **kwargs))[1]"
    code: types.CodeType = eval(source % (names, names))(*cells).__code__
    return code


def take_over(own: Any, new: Any, change: Change) -> object:
    """Returns new. But other places may hold a function, as its task does, so that becomes like new instead."""
    if type(own) is type(new) is types.FunctionType and own.__qualname__ == new.__qualname__:
        if own.__code__.co_freevars != new.__code__.co_freevars:
            change(own, ["__code__"], forwarding_code(own.__code__.co_freevars))
            change(own, ["__kwdefaults__"], {"_pytasks_target": new})
            return new
        for name in "__code__", "__defaults__", "__kwdefaults__":
            change(own, [name], getattr(new, name))
        for index, inside in runtime.cells_of(new).items():
            change(own, ["__closure__", str(index), "cell_contents"], inside)
        return own
    module = getattr(sys.modules.get("torch.nn"), "Module", ())
    if issubclass(type(own), module) and issubclass(type(new), module):  # the import has chosen a device for it
        return next((new.to(weight.device) for weight in own.parameters()), new)
    return new
