"""The types that are passed as a dtype, and the distributions that the results of SciPy refer to.

They travel by name. A tree may come from anyone, so a name can only lead to the few things that are listed here."""

from __future__ import annotations

from .classes import refuse_other
from .stdlib import FACTORIES
from .tags import Library, expect, short, stand_in

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

TYPES = {**FACTORIES, "object": object}
DENSITIES = ("pdf", "pmf")


def find(package: str, name: str) -> Any:
    """Returns a built-in type, a scalar type of numpy, or a distribution of scipy.stats or its density, or None."""
    if package == "builtins":
        return TYPES.get(name)
    if package == "numpy":
        return Library("numpy").dtype(name).type if name in Library("numpy").sctypeDict else None
    stats, (name, _, method) = __import__("scipy.stats").stats, name.partition(".")
    found = vars(stats).get(name)
    if not isinstance(found, (stats.rv_continuous, stats.rv_discrete)):
        return None
    return getattr(found, method, None) if method in DENSITIES else None if method else found


def write_named(writer: Writer, value: Any) -> Tag:
    owner = getattr(value, "__self__", value)
    package = str((owner if isinstance(owner, type) else type(owner)).__module__).partition(".")[0]
    name = owner.__name__ if isinstance(owner, type) else str(getattr(owner, "name", ""))
    if owner is not value:
        name += "." + value.__name__
    if package not in ("builtins", "numpy", "scipy") or find(package, name) != value:
        return refuse_other(writer, value)
    return stand_in("named", "any", name, package=package)


def read_named(reader: Reader, made: Tag) -> Any:
    found = find(made["package"], expect(made["value"], str))
    if found is None:
        raise ValueError("%s is unknown here" % short(made["value"]))
    return found


READERS: dict[str, Callable[[Reader, Tag], Any]] = {"named": read_named}
