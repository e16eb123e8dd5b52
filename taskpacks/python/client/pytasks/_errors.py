"""The exceptions that tasks raise and get."""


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
            from ._task import nanoseconds

            try:
                self.after = nanoseconds(after, least=0) / 1e9
            except ValueError as err:
                raise ValueError("Retry: after=%r: %s" % (after, err)) from None


class TaskStopped(BaseException):
    """Raised in the main thread when the task times out or is cancelled. Clean up and let it
    propagate: the process is killed soon afterwards. TaskTimeout and TaskCancelled are other names
    for this class; it does not say which of the two happened."""


for _class in (Permanent, Retry, TaskStopped):
    _class.__module__ = "pytasks"
