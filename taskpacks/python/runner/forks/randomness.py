"""Makes sure that forks draw the numbers that a fresh process would: their own, unless the program has chosen a seed."""

from __future__ import annotations

import gc
import sys
from operator import attrgetter
from typing import Any, Callable, Dict

from pytasks._base.patches import after_import
from pytasks._program.state import seed_again

from ..checks.generators import GLOBAL, Generators, state_of

CHOSEN = 1 << 64  # programs choose smaller seeds, and numpy takes 128 bits from the system
# These seed themselves at their first use, and have no function that seeds them again.
HIDDEN: Dict[str, Callable[[Any], object]] = {
    "pyarrow.compute": lambda module: module.random(2).to_pylist(),
    "sqlite3": lambda module: module.connect(":memory:").execute("select random()").fetchone(),
}


class Randomness:
    def __init__(self, pack: Any) -> None:
        self.pack = pack
        self.first: Dict[str, object] = {}  # what fingerprint has returned after the import of each module
        for name in GLOBAL:
            after_import(name, self.note)

    def note(self, module: Any) -> None:
        if not self.pack.modules.contains(module.__file__):
            self.first[module.__name__] = fingerprint(module.__name__)

    def find(self) -> str:
        """Returns why forks might repeat numbers that fresh workers would not, or "". The workers of a pool may repeat
        those of a seed, as in a local one. For a @task, nobody knows whether a seed is the same in each process."""
        is_pool = self.pack.has_calls and self.pack.is_loaded
        for name, first in self.first.items():
            now: Any = fingerprint(name)
            if now != first and not (is_pool and (name != "torch" or now < 1 << 32)):
                return "it has used the generator of " + name
        own = {id(attrgetter(GLOBAL[name])(sys.modules[name])) for name in self.first}
        own.add(id(getattr(getattr(sys.modules.get("tempfile"), "_name_sequence", None), "_rng", None)))  # sees forks
        if "numpy.random" in self.first:
            own.add(id(sys.modules["numpy.random"].mtrand._rand._bit_generator))
        python, system = (getattr(sys.modules.get("random"), name, ()) for name in ("Random", "SystemRandom"))
        numpy = getattr(sys.modules.get("numpy.random"), "BitGenerator", ())
        objects = gc.get_objects()
        kinds = {kind for kind in set(map(type, objects)) if issubclass(kind, (python, numpy))}
        for one in (one for one in objects if type(one) in kinds) if kinds else ():
            is_repeatable = is_pool and isinstance(one, numpy) and has_chosen_seed(one)
            if id(one) not in own and not isinstance(one, system) and not is_repeatable:
                return "it has made a generator of random numbers"
        if self.pack.is_loaded and not is_pool and Generators(self.pack).before.keys() - GLOBAL.keys():
            return "it has made a generator of random numbers"  # gc does not know those of PyTorch
        return ""

    def renew(self) -> None:
        """Runs in a fork."""
        seed_again()
        if "torch" in self.first and fingerprint("torch") == self.first["torch"]:
            sys.modules["torch"].default_generator.seed()


def fingerprint(name: str) -> object:
    """Returns something that changes when a global generator gets a seed."""
    generator = attrgetter(GLOBAL[name])(sys.modules[name])
    return generator.initial_seed() if name == "torch" else state_of(generator)


def has_chosen_seed(generator: Any) -> bool:
    entropy = getattr(generator._seed_seq, "entropy", 0)  # RandomState(0) has no sequence
    return type(entropy) is int and entropy < CHOSEN


def draw_hidden() -> str:
    """Returns a line with numbers for each library of HIDDEN. It uses them, so it is only for a trial fork."""
    return "".join("%s %r\n" % (name, draw(sys.modules[name])) for name, draw in HIDDEN.items() if name in sys.modules)
