"""The exceptions that tasks raise and get, and their names in the option retry_on."""

# The remedy for every file that a call misses or loses.
SEND_FOLDER = (
    'pass folder="." to Pool, Executor, joblib, dask_get, f.options or pytasks.connect, so that your folder goes along'
    " and new files come back"
)
SEND_DATA = 'name a folder that has it in data=, as in data="../images" or `pytasks exec --data ../images`, or '
READ_ONLY_DATA = "%s is in data=, so calls may only read it. Write to another path in your folder"


class Permanent(Exception):
    """Raise this if the task failed and another attempt would not help."""


class Retry(Exception):
    """Raise this if this attempt failed and the task should be tried again. That only happens if it
    has attempts left.

    after is how long to wait before the next attempt: seconds, a timedelta, or text such as "30s".
    Without it, each wait is longer than the one before."""

    after = None  # in seconds

    def __init__(self, *args, after=None):
        super().__init__(*args)
        if after is not None:
            from .forms import parse_nanoseconds

            try:
                self.after = parse_nanoseconds(after, least=0) / 1e9
            except ValueError as err:
                raise ValueError("Retry: after=%r: %s" % (after, err)) from None


class TaskStopped(BaseException):
    """Raised in the main thread when the task times out or is cancelled. Clean up and let it
    propagate: the process is killed soon afterwards. TaskTimeout and TaskCancelled are other names
    for this class; it does not say which of the two happened."""


def is_failure(err):
    """Reports whether the exception of a task is worth a report to an error tracker. A stop and a Retry are not.
    Those with a frame come from Celery, which has its own reports, or go back to an Executor."""
    return isinstance(err, (Exception, SystemExit)) and not isinstance(err, Retry) and not hasattr(err, "_pytasks_frame")


REASONS = ("error", "timeout", "memory", "crash", "worker_lost")  # why an attempt can fail


def failure_names(failures):
    """Returns the names of exception classes and reasons, as the cluster knows them. Returns None if failures has
    anything else."""
    failures = failures if isinstance(failures, (list, tuple, set)) else [failures]
    names = [failure_name(item) for item in failures]
    return names if None not in names else None


def failure_name(failure):
    if isinstance(failure, type) and issubclass(failure, BaseException):
        name = failure.__name__
        return "%s.%s" % (failure.__module__, name) if name in REASONS else name  # such as zlib.error
    return failure if failure in REASONS else None


def not_celery(name):
    return TypeError("use %s.submit(...), and its result() instead of get(); or %s.remote(...) to wait" % (name, name))


for _class in (Permanent, Retry, TaskStopped):
    _class.__module__ = "pytasks"
