"""Makes forks draw the numbers that a fresh process would: their own, unless the program has chosen a seed."""

from __future__ import annotations

import gc
import sys
from operator import attrgetter
from typing import Any, Callable, Dict, Iterator, List, Set

from pytasks._base import patches
from pytasks._program.state import seed_again

from ..checks.generators import GLOBAL, Generators, state_of

CHOSEN = 1 << 64  # a larger seed may come from the system
# These seed themselves at their first use, and have no function that seeds them again.
HIDDEN: Dict[str, Callable[[Any], object]] = {
    "pyarrow.compute": lambda module: module.random(2).to_pylist(),
    "sqlite3": lambda module: module.connect(":memory:").execute("select random()").fetchone(),
}


class Randomness:
    def __init__(self, pack: Any) -> None:
        self.pack = pack
        self.first: Dict[str, object] = {}  # what fingerprint has returned after the import of each module
        self.from_system: Set[int] = set()  # the seeds that numpy has got from there
        self.unused: List[Any] = []  # the generators that have one of those, and have not drawn
        for name in GLOBAL:
            patches.after_import(name, self.note)

    def note(self, module: Any) -> None:
        if not self.pack.modules.contains(module.__file__):
            self.first[module.__name__] = fingerprint(module.__name__)
            patches.wrap(getattr(module, "bit_generator", None), "randbits", self.note_seed)

    def note_seed(self, randbits: Callable[[int], int], bits: int) -> int:
        seed = randbits(bits)
        self.from_system.add(seed)
        return seed

    def find(self) -> str:
        """Returns why forks might repeat numbers that fresh workers would not, or "". The workers of a pool may repeat
        those of a seed, as in a local one. A @task may have made its seed from the time or the id of its process."""
        is_loaded, is_pool = self.pack.is_loaded, self.pack.is_loaded and self.pack.has_calls
        for name, first in self.first.items():
            now: Any = fingerprint(name)
            if now != first and not (is_pool and (name != "torch" or now < 1 << 32)):
                return "it has used the generator of " + name
        for one in self.other_generators():
            sequence = getattr(one, "_seed_seq", one)  # RandomState(0) has None
            seed = 0 if sequence is None else getattr(sequence, "entropy", None)
            if type(seed) is int and seed in self.from_system and is_new(one):
                self.unused.append(one)
            elif type(seed) is not int or seed >= CHOSEN or is_loaded and not is_pool:
                return "it has made a generator of random numbers"
        made = Generators(self.pack).before if is_loaded and not is_pool and "torch" in self.first else {}
        is_of_torch = (type(one).__module__ == "torch._C" and name != "torch" for name, (one, _) in made.items())
        return "it has made a generator of PyTorch" if any(is_of_torch) else ""  # gc does not know those

    def other_generators(self) -> Iterator[Any]:
        """Yields those of Python and numpy that are neither global nor safe anyway."""
        python, system = (getattr(sys.modules.get("random"), name, ()) for name in ("Random", "SystemRandom"))
        numpy = getattr(sys.modules.get("numpy.random"), "BitGenerator", ())
        names = getattr(sys.modules.get("tempfile"), "_RandomNameSequence", ())  # it notices a fork itself
        objects = gc.get_objects()
        kinds = {kind for kind in set(map(type, objects)) if issubclass(kind, (python, numpy, names))}
        found = [one for one in objects if type(one) in kinds]
        safe = [attrgetter(GLOBAL[name])(sys.modules[name]) for name in self.first]
        safe += [getattr(one, "_bit_generator", None) for one in safe]
        safe += [getattr(one, "_rng", None) for one in found if isinstance(one, names)]
        return (one for one in found if not isinstance(one, (system, names)) and id(one) not in map(id, safe))

    def renew(self) -> None:
        """Runs in a fork."""
        seed_again()
        for one in self.unused:
            if is_new(one):  # global variables may have changed it since
                one.__init__()
        if "torch" in self.first and fingerprint("torch") == self.first["torch"]:
            sys.modules["torch"].default_generator.seed()

    def stop(self) -> None:
        patches.unwrap(sys.modules.get("numpy.random.bit_generator", sys), "randbits")


def fingerprint(name: str) -> object:
    """Returns something that changes when a global generator gets a seed."""
    generator = attrgetter(GLOBAL[name])(sys.modules[name])
    if name != "random":
        return generator.initial_seed() if name == "torch" else state_of(generator)
    copy = type(generator)(0)  # libraries draw a few numbers, which leaves the current block of 624 as it is
    copy.setstate(generator.getstate())
    copy.getrandbits(1)
    return copy.getstate()[1][:-1]


def is_new(generator: Any) -> bool:
    """Reports whether a BitGenerator of numpy is what its seed alone makes it."""
    import pickle

    sequence = generator._seed_seq
    if sequence is None or sequence.n_children_spawned:
        return False
    return pickle.dumps(generator.state) == pickle.dumps(type(generator)(sequence.entropy).state)


def draw_hidden() -> str:
    """Returns a line with numbers for each library of HIDDEN. It uses them, so it is only for a trial fork."""
    return "".join("%s %r\n" % (name, draw(sys.modules[name])) for name, draw in HIDDEN.items() if name in sys.modules)
