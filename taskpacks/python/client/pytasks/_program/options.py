"""The options of libraries that change results, such as the precision of decimal, and the time zone.

They travel as JSON, by library and name. Only those travel that differ from the library's default, or that the program
names: the worker's import may have set what the program has set back since."""

from __future__ import annotations

import contextlib
import functools
import importlib
import itertools
import os
import sys
import time

from .._base.notices import tell

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import AbstractSet, Any, Callable, Dict, Iterator

    Values = Dict[str, Any]

DECIMAL = {"prec": 28, "rounding": "ROUND_HALF_EVEN", "Emin": -999999, "Emax": 999999, "capitals": 1, "clamp": 0}
TRAPS = ["DivisionByZero", "InvalidOperation", "Overflow"]
NUMPY_ERRORS: dict[str, object] = {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"}
NUMPY_PRINT = {
    "edgeitems": 3, "threshold": 1000, "floatmode": "maxprec", "precision": 8, "suppress": False, "linewidth": 75,
    "nanstr": "nan", "infstr": "inf", "sign": "-", "formatter": None, "legacy": False,
}
SKLEARN = {
    "assume_finite": False, "working_memory": 1024, "print_changed_only": True, "transform_output": "default",
    "pairwise_dist_chunk_size": 256, "enable_cython_pairwise_dist": True, "array_api_dispatch": False,
    "enable_metadata_routing": False, "skip_parameter_validation": False,
}
PLOTS_LEVEL = 4  # workers of releases without this cluster level ignore the settings of matplotlib
FORMATS = frozenset(("str", "repr", "format", "to_string", "to_html", "to_latex", "array2string", "array_str"))
SETTERS = {  # words without which a program has not set the options of a library
    "decimal": ("getcontext", "setcontext"), "numpy": ("set_printoptions", "seterr"), "sklearn": ("set_config",),
    "pandas": ("set_option", ".options."), "csv": ("field_size_limit",), "sys": ("setrecursionlimit",),
    "torch": ("set_default_dtype", "set_grad_enabled", "set_float32_matmul_precision", "use_deterministic_algorithms"),
}


def read_decimal(decimal: Any) -> Iterator[tuple[str, Any, Any]]:
    context = decimal.getcontext()
    yield from ((name, getattr(context, name), default) for name, default in DECIMAL.items())
    yield "traps", sorted(trap.__name__ for trap, is_on in context.traps.items() if is_on), TRAPS


def write_decimal(decimal: Any, name: str, value: Any) -> None:
    context = decimal.getcontext().copy()
    setattr(context, name, {trap: trap.__name__ in value for trap in context.traps} if name == "traps" else value)
    decimal.setcontext(context)


def read_numpy(numpy: Any) -> Iterator[tuple[str, Any, Any]]:
    now = {**numpy.geterr(), **numpy.get_printoptions()}
    return ((name, now[name], default) for name, default in {**NUMPY_ERRORS, **NUMPY_PRINT}.items())


def write_numpy(numpy: Any, name: str, value: Any) -> None:
    if name in NUMPY_ERRORS:
        numpy.seterr(**{name: value})
    else:  # without a formatter, the call would remove it
        numpy.set_printoptions(**{"formatter": numpy.get_printoptions()["formatter"], name: value})


def read_pandas(pandas: Any) -> Iterator[tuple[str, Any, Any]]:
    config = pandas._config.config  # get_option is slow, and warns about options that are deprecated
    for name, option in list(config._registered_options.items()):
        value = config._global_config
        for step in name.split("."):
            value = value[step]
        yield name, value, option.defval


def read_sklearn(sklearn: Any) -> Iterator[tuple[str, Any, Any]]:
    return ((name, value, SKLEARN[name]) for name, value in sklearn.get_config().items() if name in SKLEARN)


def read_torch(torch: Any) -> Iterator[tuple[str, Any, Any]]:
    """inference_mode arrives as no_grad. It gives the same numbers, and the worker's tensors stay usable after it."""
    yield "grad_enabled", torch.is_grad_enabled(), True
    yield "default_dtype", str(torch.get_default_dtype())[len("torch."):], "float32"
    yield "deterministic_algorithms", torch.get_deterministic_debug_mode(), 0
    with contextlib.suppress(RuntimeError):  # the program has set it for each backend
        yield "float32_matmul_precision", torch.get_float32_matmul_precision(), "highest"
    for device in ("cpu", "cuda") if hasattr(torch, "get_autocast_dtype") else ():
        is_on = torch.is_autocast_enabled(device)
        yield "autocast_" + device, str(torch.get_autocast_dtype(device))[len("torch."):] if is_on else None, None


def write_torch(torch: Any, name: str, value: Any) -> None:
    if name.startswith("autocast_"):
        device = name.partition("_")[2]
        torch.set_autocast_enabled(device, value is not None)
        torch.set_autocast_cache_enabled(value is None)  # only the end of a with block would empty it
        if value is not None:
            torch.set_autocast_dtype(device, getattr(torch, value))
    elif name == "deterministic_algorithms":
        torch.set_deterministic_debug_mode(value)
    else:
        getattr(torch, "set_" + name)(getattr(torch, value) if name == "default_dtype" else value)


def write_zone(_: Any, name: str, value: Any) -> None:
    """value has the name of a zone, its rule for machines that lack its file, and its offset."""
    for text in value[:2]:
        os.environ.pop("TZ", None)
        if text is not None:
            os.environ["TZ"] = text
        time.tzset()
        if time.timezone == value[2]:
            break
    if text != value[0]:
        print("pytasks: this node lacks the time zone %s, so past dates may differ: install tzdata" % value[0],
              file=sys.stderr)


# Each has a function that yields the name, the value and the default of its options, and one that sets an option.
LIBRARIES: dict[str, tuple[Callable[[Any], Any], Callable[[Any, str, Any], Any]]] = {
    "decimal": (read_decimal, write_decimal),
    "numpy": (read_numpy, write_numpy),
    "pandas": (read_pandas, lambda pandas, name, value: pandas.set_option(name, value)),
    "sklearn": (read_sklearn, lambda sklearn, name, value: sklearn.set_config(**{name: value})),
    "torch": (read_torch, write_torch),
    "csv": (lambda csv: [("field_size_limit", csv.field_size_limit(), 131072)],
            lambda csv, _, value: csv.field_size_limit(value)),
    "sys": (lambda _: [("setrecursionlimit", sys.getrecursionlimit(), sys.getrecursionlimit())],  # tools raise it
            lambda _, __, value: sys.setrecursionlimit(value)),
    "time": (lambda _: [("zone", [os.environ.get("TZ"), None, time.timezone], None)], write_zone),
}
# What changes whenever the options do, for the libraries whose options are slow to read.
STAMPS: dict[str, Callable[[Any], Any]] = {
    "decimal": lambda decimal: decimal.getcontext().__reduce__()[1],
    "numpy": lambda numpy: (numpy.geterr(), numpy.get_printoptions()),
    "pandas": lambda pandas: pandas._config.config._global_config,
    "sklearn": lambda sklearn: sklearn.get_config(),
    "time": lambda _: time.tzname,
    "torch": lambda torch: list(read_torch(torch)),
}


class Options:
    """Follows the options of the caller."""

    def __init__(self, source: str, with_zone: bool) -> None:
        """source is that of the program."""
        from .plots import Plots  # workers do not need it

        self.source = source
        self.libraries = [name for name in LIBRARIES if with_zone or name != "time"]
        if "setrecursionlimit" not in source:
            self.libraries.remove("sys")
        self.values: dict[str, Values] = {}  # another object whenever they change
        self.left_out: set[str] = set()  # the options that are no data
        self.stamps: dict[str, Any] = {}
        self.plots, self.is_checked_for_torch = Plots(source), False

    def read(self, is_own_thread: bool = True) -> dict[str, Values]:
        """Some libraries have other options in each thread."""
        self.update("matplotlib", self.plots.read())
        for library in self.libraries if is_own_thread else ():
            module = sys.modules.get(library)
            if module is not None:
                try:
                    stamp = (STAMPS.get(library) or LIBRARIES[library][0])(module)
                    if stamp != self.stamps.get(library):
                        self.read_library(library, module)
                        self.stamps[library] = copy_of(stamp)
                except (AttributeError, KeyError):
                    pass  # it is still being imported, or is a module of the program with this name
        return self.values

    def warn(self, user: str, names: AbstractSet[str]) -> None:
        """Tells about the options that are no data. names are those in the code that is sent."""
        for name in sorted(self.plots.left_out | (self.left_out if not FORMATS.isdisjoint(names) else set())):
            tell("%s does not get the option %s, which is no data: set it inside the function" % (user, name))

    def check_cluster(self, nodes: Any) -> None:
        """Warns if there are settings of a library, and nodes that would ignore them. It asks a cluster only once."""
        if self.values.get("torch") and not self.is_checked_for_torch:
            from .._transport.features import knows_tensors

            self.is_checked_for_torch = True
            if not knows_tensors(nodes):
                tell("nodes of release 0.4.0 ignore your settings of PyTorch, such as no_grad: make them inside the"
                     " function, or upgrade all nodes")
        if self.values.get("matplotlib") and not nodes.is_checked_for_plots:
            from .._transport.features import has_nodes_below

            nodes.is_checked_for_plots = True
            if has_nodes_below(nodes, PLOTS_LEVEL):
                tell("nodes of release 0.3.0 ignore your settings of matplotlib: make them inside the function, or"
                     " upgrade all nodes")

    def read_library(self, library: str, module: Any) -> None:
        found: Values = {}
        is_set = any(word in self.source for word in SETTERS.get(library, ()))
        for name, value, default in LIBRARIES[library][0](module):
            if value != default or is_set and name.rpartition(".")[2] in self.source:
                if library == "time":
                    found[name] = zone()
                elif name == "traps" or type(value) in (type(None), bool, int, float, str):
                    found[name] = sys.maxsize if name == "threshold" and value > sys.maxsize else value
                elif value != default:
                    self.left_out.add("%s of %s" % (name, library))
        self.update(library, found or None)

    def update(self, library: str, found: Values | None) -> None:
        if found != self.values.get(library):
            self.values = {name: new for name, new in {**self.values, library: found}.items() if new is not None}


def copy_of(stamp: Any) -> Any:
    if isinstance(stamp, dict):
        return {key: copy_of(value) for key, value in stamp.items()}
    return tuple(map(copy_of, stamp)) if type(stamp) is tuple else stamp


def zone() -> list[Any]:
    """Returns the time zone of this process, for write_zone."""
    if os.name == "nt":
        return [rule_of_year(), rule_of_year(), time.timezone]
    name = os.environ.get("TZ", "/etc/localtime").lstrip(":") or "UTC0"
    path = os.path.join("/usr/share/zoneinfo", name)
    try:
        with open(path, "rb") as file:
            rule = file.read().split(b"\n")[-2].decode("ascii")  # see RFC 8536, 3.3
    except (OSError, IndexError, ValueError):
        rule = "UTC0" if os.path.isabs(name) else name
    if os.path.isabs(name):
        name = os.path.realpath(path).partition("/zoneinfo/")[2] or rule
    return [name, rule, time.timezone]


@functools.lru_cache(maxsize=None)
def rule_of_year() -> str:
    """Returns a value of TZ with the changes of this year. Windows has no file for its zone."""
    import calendar

    def clock(seconds: int) -> str:
        return "%s%d:%02d" % ("-" * (seconds < 0), *divmod(abs(seconds) // 60, 60))

    start, day, changes = calendar.timegm((time.gmtime().tm_year, 1, 1, 0, 0, 0)), 24 * 3600, {}
    for at in range(start, start + 365 * day, day):
        before = time.localtime(at)
        if before.tm_isdst != time.localtime(at + day).tm_isdst:
            at = next(one for one in itertools.count(at, 900) if time.localtime(one).tm_isdst != before.tm_isdst)
            wall = time.gmtime(at - (time.altzone if before.tm_isdst else time.timezone))
            is_last = wall.tm_mday + 7 > calendar.monthrange(*wall[:2])[1]
            changes[before.tm_isdst] = ",M%d.%d.%d/%d:%02d" % (
                wall.tm_mon, 5 if is_last else (wall.tm_mday + 6) // 7, (wall.tm_wday + 1) % 7, *wall[3:5],
            )
    summer = "DST" + clock(time.altzone) + changes[0] + changes[1] if len(changes) == 2 else ""
    return "STD" + clock(time.timezone) + summer


def apply(options: dict[str, Values]) -> dict[str, Values]:
    """Sets options in a worker, and returns what they were."""
    before: dict[str, Values] = {}
    for library in options.keys() & LIBRARIES.keys():
        try:
            module = importlib.import_module(library)
        except ImportError:
            continue  # then the call does not use it
        read, write = LIBRARIES[library]
        now = {name: value for name, value, _ in read(module)}
        for name, value in options[library].items():
            if name not in now:
                print("pytasks: %s has no option %s on this node" % (library, name), file=sys.stderr)
            elif now[name] != value:
                write(module, name, value)
                before.setdefault(library, {})[name] = now[name]
    return before
