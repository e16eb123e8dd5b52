# mypy: disable-error-code="import"
"""Raises SoftTimeLimitExceeded in a task that takes too long."""

import contextlib
import signal
import threading
from typing import Any, Callable, Iterator, Optional

from celery.exceptions import SoftTimeLimitExceeded


@contextlib.contextmanager
def soft_time_limit(seconds: Optional[float], on_exceeded: Optional[Callable[[], Any]] = None) -> Iterator[None]:
    """Raises SoftTimeLimitExceeded once in the block if it takes longer than seconds. None means no limit.

    In the main thread, a signal does that, as in Celery's prefork pool, so it also ends a sleep or a read. Another
    thread gets the exception when it next runs Python code. on_exceeded is called first, in another thread."""
    if not seconds:
        yield
        return
    thread, lock = threading.get_ident(), threading.Lock()
    is_main = threading.current_thread() is threading.main_thread()
    is_running, was_raised = True, False

    def on_signal(number: int, frame: Any) -> None:
        if is_running:
            raise SoftTimeLimitExceeded()

    def interrupt() -> None:
        nonlocal was_raised
        try:
            if on_exceeded and is_running:
                on_exceeded()
        finally:
            with lock:
                if is_running and is_main:
                    signal.pthread_kill(thread, signal.SIGUSR1)
                elif is_running:
                    was_raised = True
                    raise_in(thread, SoftTimeLimitExceeded)

    previous = signal.signal(signal.SIGUSR1, on_signal) if is_main else None
    timer = threading.Timer(min(float(seconds), threading.TIMEOUT_MAX), interrupt)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        try:
            with lock:
                is_running = False
                if was_raised:
                    raise_in(thread, None)
        finally:
            timer.cancel()
            if is_main:
                signal.signal(signal.SIGUSR1, previous or signal.SIG_DFL)


def raise_in(thread: int, exception: Optional[type]) -> None:
    """Makes a thread raise an exception. None takes back one that it has not raised yet."""
    import ctypes

    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), exception and ctypes.py_object(exception))
