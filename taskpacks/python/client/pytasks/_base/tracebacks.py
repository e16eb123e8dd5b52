"""Keeps the traceback of an error that nothing catches short: it shows the program's lines, and each message once.

The frames of this package say nothing about a wrong token or argument. python -X dev shows them."""

from __future__ import annotations

import os
import sys
from types import TracebackType
from typing import Any, Callable

from . import patches, stdlib

OWN = os.path.dirname(os.path.dirname(__file__)) + os.sep
CALLERS = ("joblib", "sklearn")
RAISES_AGAIN = "_return_or_raise"  # here, joblib 1.3 and later raise the error of a call without its earlier frames
BUGS = (AssertionError, AttributeError, LookupError, NameError)  # if this package raises one, its frames matter


def shorten(err: BaseException | None) -> None:
    """Removes our frames from an exception and its causes."""
    seen = set()
    while err is not None and id(err) not in seen and not sys.flags.dev_mode:
        seen.add(id(err))
        drop_repeated_cause(err)
        kept, is_ours = frames_of(err)
        if not (is_ours and isinstance(err, BUGS) and not err.__suppress_context__):
            for entry, following in zip(kept, [*kept[1:], None]):
                entry.tb_next = following
            err.__traceback__ = kept[0] if kept else None
        err = err.__cause__ or err.__context__


def drop_repeated_cause(err: BaseException) -> None:
    """Removes the cause of an error that this package has raised, if it would add no lines of the program."""
    cause = err.__cause__
    if cause is not None and frames_of(err)[1] and len(frames_of(cause)[0]) <= 1:
        text = str(cause)
        if is_remote(cause) and len(text.strip().splitlines()) <= 4:  # quotes, message, address
            err.__cause__ = None
        elif not is_remote(cause) and text and text in str(err):
            err.__cause__ = cause.__cause__ if is_remote(cause.__cause__) else None  # such as that of an initializer
            drop_repeated_cause(err)


def is_remote(err: BaseException | None) -> bool:
    return type(err).__name__.endswith("RemoteTraceback")


def frames_of(err: BaseException) -> tuple[list[TracebackType], bool]:
    """Returns the frames that are not ours, and whether we have raised the error. What we call in the standard library
    counts as ours, and so do the libraries that pass on an error of our backend for joblib."""
    kept, is_ours, entry = [], False, err.__traceback__
    while entry is not None:
        file = entry.tb_frame.f_code.co_filename
        is_standard = file.startswith((stdlib.FOLDER + os.sep, "<frozen ")) and "-packages" not in file
        is_ours = file.startswith(OWN) or is_ours and is_standard or entry.tb_frame.f_code.co_name == RAISES_AGAIN
        kept += [] if is_ours else [entry]
        entry = entry.tb_next
    while is_ours and kept and str(kept[-1].tb_frame.f_globals.get("__name__")).partition(".")[0] in CALLERS:
        kept.pop()
    return kept, is_ours


def install() -> None:
    """Applies shorten to what Python and IPython print."""
    def show_shortened(find: Callable[..., Any], show: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
        try:
            shorten(find(*args))
        except Exception:
            pass  # the __str__ of an error has failed
        return show(*args, **options)

    patches.wrap(sys, "excepthook", show_shortened, lambda kind, err, traceback: err)
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    patches.wrap(shell, "showtraceback", show_shortened, lambda *_: sys.exc_info()[1])
