"""Notes from which generators of random numbers a call draws. Only the caller can tell whether local calls would get
other numbers: see check_streams in pytasks._checks.process_state."""

from __future__ import annotations

import contextlib
import os
import sys
from itertools import islice
from operator import attrgetter
from typing import Any, Dict, Iterator, List, Tuple

from pytasks._base.patches import after_import

MAX_ITEMS, MAX_DEPTH = 20, 2  # of the containers and objects that are searched
GLOBAL = {"random": "_inst", "numpy.random": "mtrand._rand", "torch": "default_generator"}  # by module
CLASSES = (("Random", "random"), ("RandomState", "numpy"), ("Generator", "numpy"), ("Generator", "torch"))
PROCESS = os.urandom(4).hex()  # forks have the same


class Generators:
    """The global generators, and those in the variables of the program, before a call."""

    def __init__(self, pack: Any) -> None:
        self.before: Dict[str, Tuple[Any, object]] = {}  # each generator with its state
        for name in GLOBAL:  # numpy imports numpy.random at its first use
            after_import(name, self.add_global)
        for names in list(pack.modules.names.values()):
            for scope in (vars(sys.modules[name]) for name in names if name in sys.modules):
                found = (pair for item in list(scope.items()) for pair in generators_in(*item))
                self.before.update({name: (generator, state_of(generator)) for name, generator in found})

    def add_global(self, module: Any) -> None:
        with contextlib.suppress(AttributeError, KeyError):  # the program has a module with that name
            generator = attrgetter(GLOBAL[module.__name__])(module)
            self.before[module.__name__] = generator, state_of(generator)

    def used(self) -> List[str]:
        """Returns the name of each generator that has changed, a digest of its earlier state, and this worker."""
        used = {name: state for name, (generator, state) in self.before.items() if state_of(generator) != state}
        if not used:
            return []
        from hashlib import sha256

        worker = "%s-%d" % (PROCESS, os.getpid())
        return ["%s %s@%s" % (name, sha256(repr(used[name]).encode()).hexdigest(), worker) for name in used]


def generators_in(name: str, value: Any, depth: int = MAX_DEPTH) -> Iterator[Tuple[str, Any]]:
    kind = type(value)
    if (kind.__name__, str(kind.__module__).partition(".")[0]) in CLASSES:
        yield name, value
    elif depth and not name.startswith("__") and not issubclass(kind, (type, type(sys))):
        try:  # a proxy would run code for vars
            parts = value if kind in (list, tuple, dict) else object.__getattribute__(value, "__dict__")
        except (AttributeError, TypeError):
            return
        for part in list(islice(parts.values() if type(parts) is dict else parts, MAX_ITEMS)):
            yield from generators_in(name, part, depth - 1)


def state_of(generator: Any) -> object:
    if type(generator).__module__ == "torch._C":
        return generator.get_state().tolist()
    if type(generator).__module__ == "random":
        return generator.getstate()
    state = dict(getattr(generator, "_bit_generator").state["state"])
    return {name: part.tobytes() if hasattr(part, "tobytes") else part for name, part in state.items()}
