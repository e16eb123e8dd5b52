"""Finds the function that writes a type or reads a kind of tag."""

from __future__ import annotations

from types import MethodType

from . import builtin
from .tags import refuse
from .writer import Records

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

# The module for the classes of each package. Its function writer_for returns None for a class that it does not know.
PACKAGES = {
    **dict.fromkeys("array collections decimal fractions ipaddress pathlib types uuid".split(), "stdlib"),
    **dict.fromkeys("datetime dateutil pytz zoneinfo".split(), "times"),
    "numpy": "arrays",
    "pandas": "frames",
    "polars": "tables",
    "pyarrow": "tables",
    "torch": "tensors",
}
NEWER = ("polars", "pyarrow", "torch")  # the packages whose tags releases before cluster level 5 cannot read
# The kinds in the READERS of each module.
KINDS = {
    "stdlib": "array Counter decimal defaultdict deque fraction ip namespace OrderedDict path state_dict uuid",
    "times": "date datetime time timedelta zone",
    "classes": "attrs dataclass enum namedtuple pydantic records result url",
    "named": "named",
    "arrays": "dtype masked ndarray objects scalar",
    "frames": "column frame index pandas series",
    "tables": "arrow polars",
    "tensors": "tensor torch",
}
MODULES = {kind: module for module, kinds in KINDS.items() for kind in kinds.split()}
writers: dict[type, Callable[[Writer, Any], Any]] = dict(builtin.WRITERS)
readers: dict[str, Callable[[Reader, Tag], Any]] = dict(builtin.READERS)


def load(name: str) -> Any:
    return __import__(name, globals(), level=1)


def writer_for(cls: type) -> Callable[[Writer, Any], Any]:
    found = load("classes").write_records if cls is Records else writers.get(cls)
    if found is None:
        module = PACKAGES.get(str(cls.__module__).partition(".")[0])
        found = load(module).writer_for(cls) if module else None
        if found is not None:
            writers[cls] = found
    is_distribution = cls.__name__.endswith("_gen") and str(cls.__module__).startswith("scipy.")  # such as norm_gen
    if found is None and (cls is type or cls is MethodType or is_distribution):
        found = load("named").write_named
    # Other classes are not remembered, because programs create and replace them.
    write: Callable[[Writer, Any], Any] = found or load("classes").writer_for(cls)
    return write


def writer_for_older(is_current: Callable[[], bool], cls: type) -> Callable[[Writer, Any], Any]:
    """Is writer_for if the reader may be of an earlier release. It asks only if that matters."""
    found = writer_for(cls)
    is_newer = str(cls.__module__).partition(".")[0] in NEWER and cls in writers
    return refuse_newer if is_newer and not is_current() else found


def refuse_newer(writer: Writer, value: Any) -> Tag:
    raise refuse(value, ", which nodes of release 0.4.0 cannot read: upgrade all nodes")


def reader_for(kind: str) -> Callable[[Reader, Tag], Any]:
    if kind not in readers:
        if kind not in MODULES:
            raise ValueError("this version of pytasks does not know it; upgrade the client and the nodes")
        readers.update(load(MODULES[kind]).READERS)
    return readers[kind]
