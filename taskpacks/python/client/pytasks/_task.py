"""The decorator @task. Every process that runs tasks loads this file when it starts, so it imports
little."""

import re

from . import _runtime
from ._errors import REASONS, failure_names, not_celery

OPTIONS = (
    "timeout", "max_attempts", "protected", "name", "secrets", "cpu", "memory", "gpu", "where", "retry_on", "expires",
    "deadline", "schedule", "cache", "version",
)


def task(
    fn=None, *, timeout=None, max_attempts=None, protected=False, name=None, secrets=(),
    cpu=None, memory=None, gpu=None, where=None, retry_on=None, expires=None, deadline=None,
    schedule=None, cache=None, version=None, **unknown
):
    """Makes a function a task. Use it as @task or @task(...).

    You can still call the function as before. f.remote(...) runs it on the cluster and returns the
    result, f.submit(...) does not wait, and f.map(...) runs it for many items.

    timeout limits each attempt: seconds, a timedelta, or text such as "30s" or "1m30s".
    expires is how long a task may wait for its first attempt. After that, it is revoked.
    deadline limits the whole task, with all attempts and the time that it waits.
    max_attempts limits how often the task is tried.
    retry_on lists the exceptions after which it is tried again, up to 3 attempts in total unless
    max_attempts says otherwise. It can also have the reasons "error", "timeout", "memory", "crash" and
    "worker_lost". With [], the task never runs twice. The default is all failures.
    protected requires callers to have a token that allows this task.
    name replaces the name of the function.
    secrets lists the environment variables that the task needs. Set them with "pytasks env set".
    cpu is the number of CPUs that it needs, such as 2 or 0.5. The default is 1.
    memory is how much memory it needs: bytes, or text such as "4GB".
    gpu is the number of GPUs that it needs.
    where are the labels that a node must have to run it, such as {"zone": "eu"}.
    schedule says when it runs by itself, while the pack is installed: "0 3 * * *", "@daily" or "@every 10m".
    Times are in UTC. For others, use {"cron": "0 3 * * *", "timezone": "Europe/Berlin"}.
    cache=True lets equal calls share one result: a call with the same arguments does not run again while the
    code is the same. cache="7d" does that for results of the last seven days.
    version is a number or a text, such as 2. With it, the cache ignores changes of the code: results stay valid
    until you change the version.
    """
    if unknown:
        from ._options import replacement

        hints = ["%s (%s)" % (key, replacement(key, OPTIONS)) for key in unknown]
        raise TypeError("@task does not take " + ", or ".join(hints))

    def define(fn):
        if isinstance(fn, type) or not callable(fn) or not hasattr(fn, "__name__"):
            raise TypeError("@task is for functions, not for %r" % (fn,))
        if "." in getattr(fn, "__qualname__", "").rpartition("<locals>.")[2]:
            raise TypeError("@task is for functions, not for the method %s" % fn.__qualname__)
        task = Task(fn, timeout, max_attempts, protected, name, secrets, cpu, memory, gpu, where, retry_on, expires,
                    deadline, schedule, cache, version)
        _runtime.runtime.add_task(task)
        try:
            fn.__dict__ = Attributes({**vars(fn), **task.methods()})
        except (AttributeError, TypeError):
            raise TypeError("@task is for functions written in Python, not for %r" % (fn,)) from None
        return fn

    return define if fn is None else define(fn)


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

    def __init__(
        self, fn, timeout, max_attempts, protected, name, secrets, cpu, memory, gpu, where, retry_on, expires, deadline,
        schedule, cache, version
    ):
        self.fn, self.protected = fn, is_true(protected)
        self.type = ""  # the task's name in the cluster; only the node's runner knows it now
        self.release = ""  # of the pack, for calls from the same pack
        self.copy = None  # see of_wrapper
        self.is_copy = False
        self._client = None

        def refuse(option, value, use):
            raise ValueError("task %s: %s=%r: use %s" % (fn.__name__, option, value, use))

        def read(option, value, convert, default=None):
            try:
                return default if value is None else convert(value)
            except ValueError as err:
                raise ValueError("task %s: %s=%r: %s" % (fn.__name__, option, value, err)) from None

        if name is not None and not re.fullmatch(r"[^\W\d]\w*(\.[^\W\d]\w*)*", name):
            refuse("name", name, "letters, digits and underscores")
        self.name = name
        for option, value in ("timeout", timeout), ("expires", expires), ("deadline", deadline):
            setattr(self, option, read(option, value, nanoseconds, 0))  # 0 means the default
        self.cache = read("cache", cache or None, cache_age, 0)
        if version is not None and (type(version) not in (int, str) or version == ""):
            refuse("version", version, "a number or a text, such as 2")
        self.version = "" if version is None else str(version)
        if max_attempts is not None and (type(max_attempts) is not int or max_attempts < 1):
            refuse("max_attempts", max_attempts, "a whole number, 1 or more")
        self.max_attempts = max_attempts or (3 if retry_on else 0)  # 0 means the node's default
        if not isinstance(secrets, (list, tuple)) or not all(isinstance(item, str) for item in secrets):
            refuse("secrets", secrets, 'a list of names, such as ["API_KEY"]')
        self.secrets = list(secrets)

        self.cpu = read("cpu", cpu, cpus)
        self.memory = read("memory", memory, size_in_bytes)
        if gpu is not None and (type(gpu) is not int or not 0 <= gpu <= 1000):
            refuse("gpu", gpu, "a whole number")
        self.gpu = gpu
        if where is not None and not is_labels(where):
            refuse("where", where, 'a dict of at most 8 labels, such as {"zone": "eu"}')
        self.where = where
        self.retry_on = None if retry_on is None else failure_names(retry_on)
        if retry_on is not None and self.retry_on is None:
            refuse("retry_on", retry_on, "a list of exceptions, such as [TimeoutError], or of " + ", ".join(REASONS))
        if not isinstance(schedule, (str, type(None))) and not (
            isinstance(schedule, dict) and "cron" in schedule and set(schedule) <= {"cron", "timezone", "missed", "overlap"}
        ):
            refuse("schedule", schedule, 'a text such as "0 3 * * *", or a dict with cron, timezone, missed and overlap')
        self.schedule = schedule  # the node checks what is in it

    def spec(self):
        """Returns the options that the node needs to know, as JSON values."""
        options = {name: getattr(self, name) for name in (
            "protected", "timeout", "expires", "deadline", "max_attempts", "secrets", "cpu", "memory", "gpu", "where",
            "schedule", "cache", "version",
        )}
        options = {name: value for name, value in options.items() if value}
        if self.retry_on is not None:
            options["retry_on"] = self.retry_on
        return options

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
        """The pytasks._function.RemoteTask, which calls the task on the cluster."""
        from ._cluster import cluster
        from ._function import of_task

        self._client = of_task(self, cluster, self._client)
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

# These functions import _forms only when a task has such an option. They raise a ValueError that says what to use.


def nanoseconds(duration):
    from ._forms import parse_nanoseconds

    return parse_nanoseconds(duration)


def cache_age(cache):
    """Converts the option cache to nanoseconds. -1 means results of any age, and 0 no cache."""
    if cache is True:
        return -1
    from ._forms import parse_bool, parse_nanoseconds

    try:
        return parse_nanoseconds(cache, least=0)
    except ValueError as no_duration:
        try:
            return -1 if parse_bool(cache) else 0
        except ValueError:
            raise ValueError('use True, or how old a result may be, such as "7d": %s' % no_duration) from None


def size_in_bytes(size):
    """Converts a size: bytes, or text such as "4GB" or "512MiB"."""
    from ._forms import parse_size

    value = parse_size(size)
    if not 1 <= value < 2**63:
        raise ValueError('use a text such as "4GB" or "512MiB", or a number of bytes')
    return value


def cpus(cpu):
    """Converts a number of CPUs, or text such as "500m"."""
    from ._forms import parse_cpu

    value = cpu if type(cpu) in (int, float) else parse_cpu(cpu)
    if not 0.001 <= value <= 1e6:
        raise ValueError("use a number of CPUs, such as 2 or 0.5")
    return value


def is_true(value):
    """Converts the option protected. A text that is no boolean protects the task, which is the safe side."""
    if not value or not isinstance(value, str):
        return bool(value)
    from ._forms import parse_bool

    try:
        return parse_bool(value)
    except ValueError:
        return True


def is_labels(where):
    """Reports whether where is a dict of valid labels."""
    return isinstance(where, dict) and len(where) <= 8 and all(
        isinstance(text, str) and re.fullmatch(r"[A-Za-z0-9._/-]{1,63}", text) for pair in where.items() for text in pair
    )


task.__module__ = "pytasks"
