"""Follows the declared requirements of distributions. That chooses among the packages of a system's Python, and says
which ones a node must have. A worker says so if it misses a module that was left out."""

from __future__ import annotations

import re
from typing import Any, Callable, Iterable, Iterator, Sequence

from .conda import Conda
from .installed import Distribution, Installed, normalize

COMPUTED_IMPORT = re.compile(
    rb"""(import_module|__import__|find_spec|resolve_name|run_module)\((?!\s*["'][\w.]+["']\s*[,)])"""
    rb"|iter_modules\(\)|distributions\(\)|entry_points\("
)
EXTRA = re.compile(r"""extra *== *["']([\w.-]+)""")
FOR_DEVELOPERS = re.compile(r"""extra *== *["'](test|dev|doc|lint|typ|bench|example|check|cov|build|release)""")


def words_in(text: bytes) -> set[str]:
    """Returns the words of some code, outside of its comment lines. The py in sim.py is none."""
    return {word.decode() for word in set(re.findall(rb"(?m)^\s*#.*|(?<![\w.])([\w-]+)", text))}


class Selection:
    def __init__(self, installed: Installed, conda: Conda, read: Callable[[list[Distribution]], list[Any]]) -> None:
        """read returns the results of metadata.describe."""
        self.installed, self.conda, self.read = installed, conda, read
        self.from_conda: dict[str, list[Distribution]] = {}  # by the name of conda's package
        for found in installed.by_name.values() if conda.packages else ():
            self.from_conda.setdefault(conda.owner_of(found), []).append(found)

    def required_by(self, roots: Iterable[Distribution], everywhere: bool = False) -> dict[Distribution, Any]:
        """Returns some distributions and all that they require, with their facts. everywhere leaves out those that
        may be for this machine alone."""
        facts: dict[Distribution, Any] = {}
        todo = {(root, "") for root in roots}  # with an extra
        seen = set(todo)
        while todo:
            new = list({found for found, _ in todo} - facts.keys())
            facts.update(zip(new, self.read(new)))
            following = {(other, "") for found in new if not everywhere for other in self.beside(found, facts[found])}
            for found, extra in todo:
                for name, extras, marker in facts[found]["requires"]:
                    applies = extra in (list(map(normalize, EXTRA.findall(marker))) or [""])
                    if applies and name in self.installed.by_name and not (everywhere and marker):
                        following.update((self.installed.by_name[name], one) for one in ["", *extras])
            todo = following - seen
            seen |= todo
        return facts

    def beside(self, found: Distribution, facts: Any) -> Iterator[Distribution]:
        """Yields the plugins of a distribution, and what it requires outside of Python's metadata."""
        installed, owner = self.installed, self.conda.owner_of(found)
        for host in found.roots:
            yield from installed.plugins.get(host, ())
        for name in self.conda.needed_by([owner]):
            yield from self.from_conda.get(name, ())
        # Linux distributions remove the requirements from the metadata, and some modules have none, as _cffi_backend.
        yield from installed.of_modules(facts["imports"])
        if found.is_from_system() and "fits" in facts["entry"]:
            loose = installed.of_modules(module for module in installed.by_module if module.startswith("_"))
            yield from (other for other in loose if not other.info and other.has_only(".so"))

    def choose(self, used: Sequence[Distribution], text: bytes) -> set[Distribution]:
        """Returns the distributions for a program that uses some, and has a text as its source."""
        words, may_be_any = words_in(text), COMPUTED_IMPORT.search(text)
        names = set(map(normalize, words))
        chosen = self.required_by(used)
        for facts in chosen.values():  # libraries use their optional packages if those are installed
            names.update(name for name, _, marker in facts["requires"] if not FOR_DEVELOPERS.search(marker))
        return set(self.required_by([*chosen, *(
            found for found in self.installed.by_name.values()
            if found.info and (may_be_any or found.name in names or words & {*found.roots, *found.programs()})
            or found.runs_at_start()
        )]))
