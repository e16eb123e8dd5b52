"""What the decorator @task does. Every process that runs tasks loads this file when it starts, so it imports
little."""

import re

from .._base import runtime
from .._base.errors import REASONS, failure_names, not_celery

client_of = None  # imported by the first call; repeating the statement would slow down each one


def decorate(fn, unknown, options):
    """Does the work of @task. options has the kind and the value of each option by its name, and its range if any."""
    if unknown:
        from .._calls.options import replacement

        hints = ["%s (%s)" % (key, replacement(key, list(options))) for key in unknown]
        raise TypeError("@task does not take " + ", or ".join(hints))

    def define(fn):
        if isinstance(fn, type) or not callable(fn) or not hasattr(fn, "__name__"):
            raise TypeError("@task is for functions, not for %r" % (fn,))
        if "." in getattr(fn, "__qualname__", "").rpartition("<locals>.")[2]:
            raise TypeError("@task is for functions, not for the method %s" % fn.__qualname__)
        task = Task(fn, options)
        not_python = TypeError("@task is for functions written in Python, not for %r: write one that calls it" % (fn,))
        try:
            runtime.runtime.add_task(task)
        except AttributeError:
            if hasattr(runtime.original(fn), "__globals__"):
                raise
            raise not_python from None
        try:
            fn.__dict__ = Attributes({**vars(fn), **task.methods()})
        except (AttributeError, TypeError):
            raise not_python from None
        return fn

    return define if fn is None else define(fn)


def make_task(fn, name, spec):
    """Does what task(fn) has done in a notebook of release 0.3.0, whose script has the converted options."""
    task = Task(fn, {})
    task.name, task._spec = name, spec
    runtime.runtime.add_task(task)
    fn.__dict__ = Attributes({**vars(fn), **task.methods()})


class Attributes(dict):
    """The __dict__ of a function with @task. functools.wraps copies it to the wrapper of a decorator above @task. The
    copies of the methods belong to another Task, which makes sure that the cluster runs the wrapper, too."""

    def __iter__(self):  # with this method, dict.update calls __getitem__
        return super().__iter__()

    def __getitem__(self, name):
        value = super().__getitem__(name)
        task = getattr(value, "__self__", None)
        return getattr(task.of_wrapper(), value.__name__) if isinstance(task, Task) else value


class Task:
    """A function with the decorator @task, and the options of the decorator."""

    def __init__(self, fn, options):
        self.fn = fn
        self.type = ""  # the task's name in the cluster; only the node's runner knows it now
        self.release = ""  # of the pack, for calls from the same pack
        self.copy = None  # see of_wrapper
        self.is_copy = False
        self._client = None
        self._spec = {}
        for option, (kind, value, *limits) in options.items():
            if value is None and kind != "list":  # the default of a list is ()
                continue
            try:
                converted = within(kind, value, *limits) if limits else (READERS.get(option) or READERS[kind])(value)
            except ValueError as err:
                raise ValueError("task %s: %s=%r: %s" % (fn.__name__, option, value, err)) from None
            if converted or kind == "failures" or option in ("exact", "priority"):  # otherwise, empty means the default
                self._spec[option] = converted
        self.name = self._spec.pop("name", None)
        if self._spec.get("retry_on"):
            self._spec.setdefault("max_attempts", 3)

    def spec(self):
        """Returns the options that the node needs to know, as JSON values."""
        spec = dict(self._spec)
        if spec.get("gpu", 0) % 1:
            spec.update(gpu=1, gpu_share=spec["gpu"])
        if isinstance(spec.get("on_abort"), Task):  # only the node's runner knows its type
            spec["on_abort"] = spec["on_abort"].type or spec["on_abort"].fn.__name__
        return spec

    def is_exact(self, default):
        """Reports whether all values of the task are exact. default is the setting of its pack or script."""
        return self._spec.get("exact", default)

    def methods(self):
        """Returns the methods that the function gets, by name."""
        names = "remote", "submit", "stream", "map", "options", "delay"
        return {**{name: getattr(self, name) for name in names}, "apply_async": self.delay}

    def of_wrapper(self):
        """Returns the Task for calls through a wrapper of the function."""
        if self.copy is None:
            copy = Task.__new__(Task)
            vars(copy).update(vars(self), is_copy=True, _client=None)
            self.copy = copy.copy = copy
        return self.copy

    @property
    def client(self):
        """The pytasks._api.function.RemoteTask, which calls the task on the cluster."""
        global client_of
        if client_of is None:
            from .imported import client_of

        self._client = client_of(self, self._client)
        return self._client

    def remote(self, /, *args, **kwargs):
        """Runs the function on the cluster and returns its result."""
        return self.client.remote(*args, **kwargs)

    def submit(self, /, *args, **kwargs):
        """Starts the function on the cluster and returns a TaskFuture."""
        return self.client.submit(*args, **kwargs)

    def stream(self, /, *args, **kwargs):
        """Runs a generator function on the cluster, and yields its items as they come."""
        return self.client.stream(*args, **kwargs)

    def delay(self, /, *args, **kwargs):
        """Raises an error that says what to use instead of Celery's delay and apply_async."""
        raise not_celery(self.fn.__name__)

    def map(self, /, *iterables, **options):
        """Runs the function on the cluster for every item, and yields the results."""
        return self.client.map(*iterables, **options)

    def options(self, **options):
        """Returns the function with other options for its calls, such as timeout="5m"."""
        return self.client.options(**options)


# ---- Options ----

# These functions import _base.forms only when a task has such an option. They raise a ValueError that says what to use.


def nanoseconds(duration):
    from .._base.forms import parse_nanoseconds

    return parse_nanoseconds(duration)


def within(kind, value, least, most):
    """Converts a whole number, or a duration whose range is in seconds."""
    if kind == "duration":
        if not least * 1e9 <= nanoseconds(value) <= most * 1e9:
            raise ValueError("use a time from %gs to %gh" % (least, most / 3600))
        return nanoseconds(value)
    if type(value) is not int or not least <= value <= most:
        raise ValueError("use a whole number from {:,} to {:,}".format(least, most))
    return value


def cache_age(cache):
    """Converts the option cache to nanoseconds. -1 means results of any age, and 0 no cache."""
    if cache is True or not cache:
        return -1 if cache else 0
    from .._base.forms import parse_bool, parse_nanoseconds

    try:
        return parse_nanoseconds(cache, least=0)
    except ValueError as no_duration:
        try:
            return -1 if parse_bool(cache) else 0
        except ValueError:
            raise ValueError('use True, or how old a result may be, such as "7d": %s' % no_duration) from None


def size_in_bytes(size):
    """Converts a size: bytes, or text such as "4GB" or "512MiB"."""
    from .._base.forms import parse_size

    value = parse_size(size)
    if not 1 <= value < 2**63:
        raise ValueError('use a text such as "4GB" or "512MiB", or a number of bytes')
    return value


def cpus(cpu):
    """Converts a number of CPUs, or text such as "500m"."""
    from .._base.forms import parse_cpu

    value = cpu if type(cpu) in (int, float) else parse_cpu(cpu)
    if not 0.001 <= value <= 1e6:
        raise ValueError("use a number of CPUs, such as 2 or 0.5")
    return value


def gpus(gpu):
    from .._base.forms import parse_gpu

    return parse_gpu(gpu)


def is_true(value):
    """Converts the option protected. A text that is no boolean protects the task, which is the safe side."""
    if not value or not isinstance(value, str):
        return bool(value)
    from .._base.forms import parse_bool

    try:
        return parse_bool(value)
    except ValueError:
        return True


def is_labels(where):
    """Reports whether where is a dict of valid labels."""
    return isinstance(where, dict) and len(where) <= 8 and all(
        isinstance(text, str) and re.fullmatch(r"[A-Za-z0-9._/-]{1,63}", text) for pair in where.items() for text in pair
    )


def is_schedule(schedule):
    """Reports whether schedule is a text, or a dict with the right keys. The node checks what is in it."""
    fields = {"cron", "timezone", "missed", "overlap"}
    return isinstance(schedule, str) or isinstance(schedule, dict) and "cron" in schedule and set(schedule) <= fields


def is_limit(limit):
    """Reports whether limit is a dict with the right keys. The node checks what is in it."""
    return isinstance(limit, dict) and "key" in limit and set(limit) <= {"key", "running", "rate"}


def task_of(function):
    """Returns the Task of a function with @task, or None."""
    task = getattr(getattr(function, "__dict__", {}).get("submit"), "__self__", None)
    return task if isinstance(task, Task) else None


def handler(on_abort):
    """Converts the option on_abort to a Task, or to the text of a type."""
    if isinstance(on_abort, str) and "." in on_abort:
        return on_abort
    if task_of(on_abort) is None:
        raise ValueError('use a function with @task from the same pack, or its type, such as "shop.main.clean_up"')
    return task_of(on_abort)


def failures(retry_on):
    names = failure_names(retry_on)
    if names is None:
        raise ValueError("use a list of exceptions, such as [TimeoutError], or of " + ", ".join(REASONS))
    return names


def checked(is_valid, use, convert=lambda value: value):
    """Returns a reader that refuses a value unless is_valid accepts it."""
    def read(value):
        if not is_valid(value):
            raise ValueError("use " + use)
        return convert(value)

    return read


READERS = {  # by the name of an option, or else by its kind
    "exact": checked(lambda value: type(value) is bool, "True or False"),
    "keep_workers": checked(lambda value: type(value) is bool, "True or False"),
    "max_attempts": checked(lambda n: type(n) is int and n >= 1, "a whole number, 1 or more"),
    "name": checked(lambda name: re.fullmatch(r"[^\W\d]\w*(\.[^\W\d]\w*)*", name), "letters, digits and underscores"),
    "on_abort": handler,
    "release": checked(lambda release: release == "latest", '"latest", or leave it out'),

    "age": cache_age,
    "bool": is_true,
    "cpu": cpus,
    "duration": nanoseconds,
    "failures": failures,
    "gpu": gpus,
    "int": checked(lambda n: type(n) is int, "a whole number"),
    "labels": checked(is_labels, 'a dict of at most 8 labels, such as {"zone": "eu"}'),
    "limit": checked(is_limit, 'a dict such as {"key": "mail", "running": 3, "rate": "10/m"}', dict),
    "list": checked(
        lambda names: isinstance(names, (list, tuple)) and all(isinstance(name, str) for name in names),
        'a list of names, such as ["API_KEY"]', list,
    ),
    "moment": nanoseconds,
    "schedule": checked(is_schedule, 'a text such as "0 3 * * *", or a dict with cron, timezone, missed and overlap'),
    "size": size_in_bytes,
    "text": checked(lambda text: isinstance(text, str), "a text"),
    "version": checked(lambda v: type(v) in (int, str) and v != "", "a number or a text, such as 2", str),
}
