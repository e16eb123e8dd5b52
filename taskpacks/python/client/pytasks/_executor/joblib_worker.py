"""Runs a batch of joblib's calls on a worker.

Without our backend, many of these calls would run in the caller's own process. So they get its settings, and the caller
gets their warnings."""

from __future__ import annotations

import contextlib
import importlib
import pickle
import sys
import types
import warnings
from typing import Any, Dict, Iterator, List, NamedTuple, Optional, Sequence, Tuple

from .._base.module_names import module_for
from .._program import pickling
from .display import note_failed

MAX_WARNINGS = 100  # of one batch
NUMPY_DEFAULTS = (("divide", "warn"), ("over", "warn"), ("under", "ignore"), ("invalid", "warn"))
NEED_HANDLER = ("call", "log")  # the function that numpy would call is in the caller's process

# These follow the name of a function.
LOST_CHANGES = (
    "returned None and changed its arguments or global variables, but on the cluster those are copies, so the changes "
    'are lost. Return the values, or use Parallel(require="sharedmem")'
)
LOST_SEED = (
    "drew from the global generator of numpy.random. Your seed does not reach the workers, so the results differ from "
    "start to start: pass a seed or a random_state"
)
SHARED_GENERATOR = (
    "gets the same random generator in several calls. On the cluster, each batch has a copy, so they draw the same "
    "numbers: pass a seed to each call, or set n_jobs=1"
)

ClassName = Tuple[str, str]  # a module and a qualified name; the other side may lack the class
Shape = Tuple[int, Tuple[str, ...]]  # of a call: the number of its positional arguments, and the names of the others


class Settings(NamedTuple):
    """The state of the caller's thread that changes what a call does."""

    filters: List[Tuple[str, Any, ClassName, Any, int]]  # as in warnings.filters
    sklearn: Dict[str, Any]  # its configuration, where that is not the default
    numpy: Dict[str, str]  # how it handles floating-point errors, where that is not the default
    nesting_level: int  # of a Parallel inside the call
    is_seeded: bool  # the program has called numpy.random.seed


class Caught(NamedTuple):
    """A warning."""

    text: str
    classes: List[ClassName]  # its class, then the base classes
    filename: str
    lineno: int
    module: Optional[str]


class Outcome(NamedTuple):
    values: List[Any]
    warnings: List[Caught]
    differences: List[str]  # why the calls may not have done what they do in the caller's process


def current_settings(nesting_level: int) -> Settings:
    filters = [(action, text, name_of(cls), module, line) for action, text, cls, module, line in warnings.filters]
    settings = Settings(filters, {}, {}, nesting_level, getattr(global_generator(), "_seed_seq", "") is None)
    if "sklearn" in sys.modules:
        config = sys.modules["sklearn"].get_config()
        defaults = getattr(sys.modules.get("sklearn._config"), "_global_config", {})
        settings.sklearn.update(item for item in config.items() if item not in defaults.items())
    if "numpy" in sys.modules:
        handling = sys.modules["numpy"].geterr().items()
        settings.numpy.update(item for item in handling if item not in NUMPY_DEFAULTS and item[1] not in NEED_HANDLER)
    return settings


def global_generator() -> Any:
    """Returns what numpy.random draws from, or None. numpy.random.seed sets its attribute _seed_seq to None."""
    return getattr(getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None), "_bit_generator", None)


@contextlib.contextmanager
def watch_draws(is_seeded: bool, differences: List[str]) -> Iterator[None]:
    """Notes if the calls depend on the seed of the caller: they draw numbers without setting a seed of their own."""
    if not is_seeded or not installed("numpy.random") or not hasattr(global_generator(), "_seed_seq"):
        yield
        return
    generator = global_generator()
    state = generator.state
    if generator._seed_seq is None:  # from an earlier call; only __init__ can set it again
        generator.__init__()
        generator.state = state
    yield
    if generator._seed_seq is not None and pickle.dumps(generator.state) != pickle.dumps(state):
        differences.append(LOST_SEED)


def installed(name: str) -> Any:
    """Returns a module, or None if the node lacks it. The calls cannot use it then, either."""
    try:
        return importlib.import_module(name)
    except ImportError:
        return None


def name_of(cls: type) -> ClassName:
    return cls.__module__, cls.__qualname__


def find_class(name: ClassName, load: bool = False) -> Any:
    """Returns a class of warnings, or None. With load, it imports the module."""
    found: Any = module_for(name[0]) or (installed(name[0]) if load else sys.modules.get(name[0]))
    for part in name[1].split("."):
        found = getattr(found, part, None)
    return found if isinstance(found, type) and issubclass(found, Warning) else None


@contextlib.contextmanager
def applied(settings: Settings) -> Iterator[List[warnings.WarningMessage]]:
    """Applies the caller's settings, and records warnings."""
    with contextlib.ExitStack() as stack:
        joblib = installed("joblib")
        if joblib:  # as with joblib's own backends, nested loops use threads, and those inside them are sequential
            nested = joblib.parallel.BACKENDS["threading" if settings.nesting_level == 1 else "sequential"]
            stack.enter_context(joblib.parallel_backend(nested(nesting_level=settings.nesting_level), n_jobs=None))
        if settings.sklearn and installed("sklearn"):
            stack.enter_context(sys.modules["sklearn"].config_context(**settings.sklearn))
        if settings.numpy and installed("numpy"):
            stack.enter_context(sys.modules["numpy"].errstate(**settings.numpy))
        # The caller applies all filters again, so only those that raise an exception are worth an import.
        filters = [
            (action, text, cls, module, line) for action, text, name, module, line in settings.filters
            for cls in [find_class(name, load=action == "error")] if cls
        ]
        caught = stack.enter_context(warnings.catch_warnings(record=True))
        warnings.resetwarnings()
        active: Any = getattr(warnings, "_get_filters", lambda: warnings.filters)()  # the function is new in 3.14
        active += filters
        yield caught


def run_batch(settings: Settings, shapes: Sequence[Shape], watch: bool, *values: Any) -> Outcome:
    """values has, for each call, the function and then all arguments. With watch, this checks whether the first call
    only works by changing its inputs."""
    results: List[Any] = []
    differences: List[str] = []
    at = 0
    call: Sequence[Any] = ()
    caught: List[warnings.WarningMessage] = []
    try:
        with applied(settings) as caught, watch_draws(settings.is_seeded, differences):
            for count, names in shapes:
                call = values[at:at + 1 + count + len(names)]
                at += len(call)
                before = fingerprint(call) if watch and not results else None
                results.append(call[0](*call[1:1 + count], **dict(zip(names, call[1 + count:]))))
                if before is not None and results[0] is None and fingerprint(call) != before:
                    differences.append(LOST_CHANGES)
    except BaseException:
        if call and len(results) < len(shapes):
            note_failed(len(results), call[0], call[1:], shapes[len(results)][1])
        for warning in caught[:MAX_WARNINGS]:  # they may explain the error
            warnings.showwarning(warning.message, warning.category, warning.filename, warning.lineno)
        raise
    return Outcome(results, describe(caught), differences)


def describe(caught: List[warnings.WarningMessage]) -> List[Caught]:
    """Returns the first MAX_WARNINGS warnings. If there are more, it leaves out repetitions first."""
    if not caught:
        return []
    if len(caught) > MAX_WARNINGS:
        caught = list({(str(one.message), one.category, one.filename, one.lineno): one for one in caught}.values())
    modules = {  # a lazy module would load itself if we asked it for an attribute
        object.__getattribute__(module, "__dict__").get("__file__"): name for name, module in list(sys.modules.items())
        if issubclass(type(module), types.ModuleType)
    }
    return [
        Caught(str(one.message), list(map(name_of, one.category.__mro__)), one.filename, one.lineno,
               modules.get(one.filename))
        for one in caught[:MAX_WARNINGS]
    ]


def fingerprint(call: Sequence[Any]) -> Optional[str]:
    """Returns a hash of a function's arguments and of the global containers that it names, or None."""
    function = getattr(call[0], "__wrapped__", call[0])
    variables = []
    if isinstance(function, types.FunctionType):
        named = (function.__globals__.get(name) for name in function.__code__.co_names)
        variables = [value for value in named if hasattr(type(value), "__setitem__") or isinstance(value, set)]
    try:
        return pickling.dump([call, variables], like_joblib=True).digest()
    except Exception:
        return None
