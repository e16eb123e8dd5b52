"""The end of the program, or of the task in which it runs."""

from __future__ import annotations

import atexit
import sys
import threading
from typing import Any, Dict, List, Optional, Tuple

from .._base import runtime
from .._base.unread_calls import Loss
from .._calls import cancel, submitter
from .._engine.engine import busy

MAX_UNSENT = 100

# Why tasks were not submitted, with the function's name and the Scope, by the id of the error. One that was raised has
# a traceback.
Unsent = Tuple[BaseException, str, Optional[runtime.Scope]]
unsent: Dict[int, Unsent] = {}
is_exiting = False


def take_unsent() -> List[Unsent]:
    """Removes the entries of the running code from unsent, and returns them."""
    return [unsent.pop(key, entry) for key, entry in unsent.copy().items() if entry[2] is runtime.scope()]


def own_dispatchers() -> List[Any]:
    adapters = [engine.adapter for engine in busy.copy() if engine.scope is runtime.scope()]
    return [adapter for adapter in adapters if hasattr(adapter, "wait_at_exit")]


def finish_all(is_interrupted: bool) -> None:
    """Waits for all calls, as Python does for local pools."""
    try:
        while own_dispatchers():
            for dispatcher in own_dispatchers():
                if is_interrupted or not dispatcher.wait_at_exit:
                    dispatcher.interrupt(is_interrupted)
                dispatcher.join()
    except BaseException:
        for dispatcher in own_dispatchers():
            dispatcher.interrupt()
        raise


def at_exit() -> None:
    global is_exiting
    is_exiting = True
    finish_all(isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1"))


def before_flush(has_failed: bool) -> None:
    """Runs at the end of the program or of a task. A local pool would have run the calls that the cluster has refused,
    so it reports those whose error the program has not looked at."""
    if runtime.current().id:  # the token of the next task in this process may belong to another user
        finish_all(has_failed)
        cancel.wait_for_cancelling()
    errors = take_unsent()
    if errors and all(error.__traceback__ is None for error, _, _ in errors):
        Loss("a call of " + errors[0][1], errors[0][0])


def wait_at_exit() -> None:
    """Makes at_exit run before the functions that atexit has so far, such as the one that stops pytasks.local."""
    atexit.unregister(at_exit)
    atexit.register(at_exit)


# Where concurrent.futures waits: before all functions of atexit, and also in a process of multiprocessing.
getattr(threading, "_register_atexit", lambda hook: None)(at_exit)  # Python 3.8 lacks it
submitter.before_flush.append(before_flush)
runtime.register_at_fork(after_in_child=unsent.clear)
