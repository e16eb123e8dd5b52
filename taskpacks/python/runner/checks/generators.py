"""Notices when the workers of a pool draw the same random numbers."""

from __future__ import annotations

import hashlib
import pickle
import sys
import types
from typing import Any, List

from pytasks._values.tensors import bytes_of

SEEDERS = frozenset(("seed", "manual_seed", "set_seed", "seed_everything"))


class Generators:
    """The global generators of random numbers, before the first calls of a worker. If the program has seeded one, every
    worker has the same stream."""

    def __init__(self) -> None:
        found = {
            "random": getattr(sys.modules.get("random"), "_inst", None),
            "numpy.random": getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None),
            "torch": getattr(sys.modules.get("torch"), "default_generator", None),
        }
        self.generators = {name: value for name, value in found.items() if value is not None}
        self.before = {name: state_of(value) for name, value in self.generators.items()}

    def used(self, pack: Any) -> List[str]:
        """Returns the name and the first state of each generator that the calls have drawn from. It returns none if a
        function of the program sets a seed, because then each call may have its own stream."""
        used = [name for name, value in self.generators.items() if state_of(value) != self.before[name]]
        modules = [module for module in list(sys.modules.values()) if used and hasattr(module, "__dict__")]
        for module in [module for module in modules if pack.modules.contains(vars(module).get("__file__"))]:
            for value in list(vars(module).values()):
                for function in list(vars(value).values()) if isinstance(value, type) else [value]:
                    if isinstance(function, types.FunctionType) and not SEEDERS.isdisjoint(function.__code__.co_names):
                        return []
        return ["%s %s" % (name, self.before[name]) for name in used]


def state_of(generator: Any) -> str:
    is_torch = type(generator).__module__ == "torch._C"
    return hashlib.sha256(bytes_of(generator.get_state()) if is_torch else pickle.dumps(generator)).hexdigest()
