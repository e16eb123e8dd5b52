"""The options of calls: their names, and how their values become what the API expects.

The client sends durations, sizes and times as numbers or in UTC. So a time without an offset is the caller's local
time, and every spelling works with every node."""

from __future__ import annotations

import datetime
import inspect
import math
import unicodedata
from typing import Any, Callable, Container, Mapping, Sequence

from .._base.errors import REASONS, failure_names
from .._base.forms import as_number, parse_bool, parse_cpu, parse_duration, parse_gpu, parse_moment, parse_size
from .._base.option_table import KINDS, PATHS, RANGES
from .._folder import option as folder_option
from .._values.failures import InvalidCall
from .future import TaskFuture

STEP_OPTIONS = ("name", "after", "when", "on_failure")  # only in workflows, except after
MAP_OPTIONS = ("ordered", "errors", "unpack", "window", "progress")  # only for map
FOREIGN_OPTIONS = {  # what to do about options of Celery and Airflow
    "bind": "remove it, and call current() for the task's id and attempt",
    "max_retries": "use max_attempts, which also counts the first attempt",
    "retries": "use max_attempts, which also counts the first attempt",
    "retry_delay": 'call f.options(retry={"initial": "30s"})',
    "environment": "it is for the whole program: pass it to pytasks.connect, or set it under [tool.pytasks]",
    "folder": 'call f.options(folder="."), pass it to pytasks.connect, or set it under [tool.pytasks]',
    "data": 'call f.options(data="../images"), pass it to pytasks.connect, or set it under [tool.pytasks]',
    "keep_workers": "it is for all calls of a task: write @task(keep_workers=True)",
    "countdown": "use delay",
    "execution_timeout": "use timeout",
    "trigger_rule": 'use when="failure" or when="always"',
    "depends_on": "use after",
    "cron": "use schedule",
    "schedule_interval": "use schedule",
    "autoretry_for": "use max_attempts, and retry_on to retry only after some exceptions",
    "time_limit": "use timeout",
    "soft_time_limit": "use timeout",
    "queue": "use where, with labels of the nodes that run it",
}
# A smaller number is a duration by mistake: as seconds since 1970, it would be before the year 2001.
FIRST_ETA = 10**9
MAX_RUN_NAME = 128  # characters


class InvalidOption(InvalidCall, ValueError):
    """The value of an option cannot be used."""


def merge(earlier: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options after a call of options(**given). A later value replaces an earlier one, but the fields of
    retry add up. delay and eta replace each other."""
    later = read(given)
    merged = dict(earlier)
    if "delay" in later or "eta" in later:
        merged.pop("delay", None)
        merged.pop("eta", None)
    merged.update(later)
    if "retry" in earlier and "retry" in later:
        merged["retry"] = {**earlier["retry"], **later["retry"]}
    return merged


def read(given: Mapping[str, Any], unusable: Container[str] = (), others: Sequence[str] = ()) -> dict[str, Any]:
    """Checks options, and converts them to the fields of POST /task. Errors do not suggest the unusable options, but
    the others, which the caller reads itself."""
    known = tuple(dict.fromkeys((*KINDS, "folder", "data", *STEP_OPTIONS, *MAP_OPTIONS)))
    for name in given:
        if name not in known:
            usable = [option for option in known if option not in unusable]
            raise TypeError("there is no option %s: %s" % (name, replacement(name, [*others, *usable])))
    options = {name: convert(name, value) for name, value in given.items() if value is not None}
    for name, path in PATHS.items():
        if name in options:
            parent, field = path.split(".")
            options[parent] = {**options.get(parent, {}), field: options.pop(name)}
    if "delay" in options and "eta" in options:
        raise InvalidOption("the options delay and eta both say when the task starts: use one of them", "invalid_task")
    start = options.pop("delay", None) or options.pop("eta", None)
    if start is not None:
        is_time, seconds = start
        options["eta" if is_time else "delay"] = seconds
    return options


def check_ranges(options: dict[str, Any]) -> dict[str, Any]:
    """Checks the options in a result of read from which a pool computes its size. The cluster checks the others."""
    for name, least, most in ("cpu", 0.001, 1_000_000), ("memory", 0, 1 << 50), ("gpu", *RANGES["gpu"][1:]):
        number = as_number(options.get(name))
        if number is not None and not least <= number <= most:
            raise InvalidOption("the option %s: use %s to %s, not %g" % (name, least, most, number), "invalid_task")
    if 0 < options.get("memory", 0) < 64 << 10:  # as forms.CheckMemory
        message = "the option memory: {0} means {0} bytes; add a unit, as in {0}GB or {0}MB"
        raise InvalidOption(message.format(options["memory"]), "invalid_task")
    if not isinstance(options.get("where", {}), Mapping):
        raise InvalidOption('the option where: use a dict of labels, such as {"zone": "eu"}', "invalid_task")
    return options


def replacement(option: str, known: Sequence[str]) -> str:
    """Says what to use instead of an option that does not exist."""
    import difflib

    if option in FOREIGN_OPTIONS:
        return FOREIGN_OPTIONS[option]
    similar = difflib.get_close_matches(option, known, 1, 0.7)
    return "use %s" % (similar[0] if similar else ", ".join(known[:-1]) + " or " + known[-1])


def convert(name: str, value: Any) -> Any:
    """Converts the value of an option, or of a field such as retry.max."""
    try:
        if isinstance(value, float) and not math.isfinite(value):  # as JSON it would be null, which means the default
            raise ValueError("%r is not a finite number" % value)
        if KINDS.get(name) in ("object", "limit"):
            if not isinstance(value, Mapping):
                raise ValueError("%.80r is not a dict" % (value,))
            return {key: convert("%s.%s" % (name, key), inner) for key, inner in value.items() if inner is not None}
        converter = CONVERTERS.get(name) or KIND_CONVERTERS.get(KINDS.get(name, ""))
        if converter is None:
            return value
        if type(value).__name__ in ("timedelta64", "datetime64"):  # in finer units, numpy would return an integer
            value = value.astype(type(value).__name__ + "[us]").item()
        return converter(value)
    except InvalidOption:
        raise
    except ValueError as err:
        raise InvalidOption("the option %s: %s" % (name, err), "invalid_task") from None


def read_eta(value: Any) -> tuple[bool, float]:
    """Returns True and the seconds since 1970, or False and the seconds from now."""
    number = as_number(value)
    if number is None:
        is_time, seconds = parse_moment(value)
        if isinstance(value, str) and seconds >= FIRST_ETA:
            return True, seconds
        return is_time, max(seconds, 0)  # a task that is overdue starts at once
    if 0 < number < FIRST_ETA:
        raise ValueError("%r would be seconds since 1970; to start after so many seconds, use delay" % (value,))
    return True, number


def read_delay(value: Any) -> tuple[bool, float]:
    """Returns the same as read_eta."""
    return parse_moment(value) if isinstance(value, datetime.date) else (False, parse_duration(value))


def read_moment(value: Any) -> float | str:
    """Returns the seconds of a duration, or a point in time in RFC 3339."""
    is_time, seconds = parse_moment(value)
    return datetime.datetime.fromtimestamp(seconds, datetime.timezone.utc).isoformat() if is_time else seconds


def read_cache(value: Any) -> bool | float:
    try:
        return parse_duration(value) or False
    except ValueError as not_a_duration:
        try:
            return parse_bool(value)
        except ValueError:
            raise ValueError("use True, False, or how old a result may be. %s" % not_a_duration) from None


def read_retry_on(failures: Any) -> list[str]:
    names: list[str] | None = failure_names(failures)
    if names is None:
        raise TypeError("retry_on=%r: use a list of exceptions, or of %s" % (failures, ", ".join(REASONS)))
    return names


def read_failures(failures: Any) -> Any:
    """Converts the field "on" of retry, which also takes the names of exceptions."""
    if not isinstance(failures, (list, tuple, set)):
        failures = [failures]
    return [failure if isinstance(failure, str) else read_retry_on(failure)[0] for failure in failures]


def read_handler(handler: Any) -> str:
    """Converts the option on_abort: a type, a function with @task, or a task of the cluster."""
    if isinstance(handler, str):
        return handler
    if not callable(getattr(handler, "options", None)):
        raise ValueError('%.80r is not a task, or a type such as "shop.main.clean_up"' % (handler,))
    return str(handler.options().type)


def read_run(name: Any) -> str:
    if not isinstance(name, str):
        raise ValueError('%.80r is not a name, such as "nightly"' % (name,))
    is_refused = any(c in "/\ufffd" or unicodedata.category(c) in ("Cc", "Cs") for c in name)
    if is_refused or name in ("", ".", "..") or len(name) > MAX_RUN_NAME:
        raise ValueError("%.80r cannot be a name: use 1 to %d characters, without / and control characters" % (
            name, MAX_RUN_NAME,
        ))
    return name


def read_folder(name: str, value: Any) -> Any:
    try:
        return folder_option.CHECKS[name](value)
    except ValueError as err:
        raise InvalidOption(str(err), "invalid_task") from None


def ids_of(after: Any) -> list[str]:
    """Converts the option after outside of a workflow. It waits until the cluster has the tasks of futures."""
    tasks = tasks_in(after)
    if not all(isinstance(task, (str, TaskFuture)) for task in tasks):
        raise TypeError(
            "after=%.80r: use a TaskFuture, the id of a task, or a list of them. Steps work only inside their"
            " `with workflow(...)`, and the future of a pool only as an argument" % (after,)
        )
    return [task if isinstance(task, str) else task.id for task in tasks if not has_ended_here(task)]


def tasks_in(after: Any) -> list[Any]:
    return list(after) if isinstance(after, (list, tuple, set, frozenset)) else [after]


def has_ended_here(task: Any) -> bool:
    """Reports whether a call has ended without a task, because it has waited for an input in this program."""
    if isinstance(task, str) or task._engine is None:
        return False
    task._wait_until_queued()
    return not task._is_claimed


KIND_CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "age": read_cache,
    "cpu": parse_cpu,
    "duration": parse_duration,
    "failures": read_retry_on,
    "gpu": parse_gpu,
    "list": lambda items: [items] if isinstance(items, str) else items,
    "moment": read_moment,
    "size": parse_size,
}
CONVERTERS: dict[str, Callable[[Any], Any]] = {  # for what differs from its kind, or has none
    "after": lambda tasks: tasks,  # what it means depends on where the call is: see ids_of
    "data": lambda paths: read_folder("data", paths),
    "delay": read_delay,
    "eta": read_eta,
    "folder": lambda path: read_folder("folder", path),
    "on_abort": read_handler,
    "retry.initial": parse_duration,
    "retry.max": parse_duration,
    "retry.on": read_failures,
    "run": read_run,
}


def takes(signature: inspect.Signature, name: str, positional: int) -> bool:
    """Reports whether a function takes an argument with this name after so many positional ones."""
    parameters = list(signature.parameters.values())
    for index, parameter in enumerate(parameters):
        if parameter.name == name and parameter.kind is parameter.KEYWORD_ONLY:
            return True
        if parameter.name == name and parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            return index >= positional
    return any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters)
