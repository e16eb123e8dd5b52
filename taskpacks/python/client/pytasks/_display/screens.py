"""Draws meters. One thread does that while there is work, and only if somebody can see it."""

from __future__ import annotations

import builtins
import contextlib
import html
import os
import re
import stat
import sys
import threading
import time
from typing import Any, Callable, Iterable, Iterator, List, Optional, Tuple

from .._base import patches, runtime
from .meter import Meter, Uploads, fit, preparing, printable, uploading

DELAY = 1.0  # shorter work shows nothing, and a shorter pause does not end the work, in seconds
INTERVAL = 0.1  # between two updates, in seconds
NOTEBOOK_INTERVAL = 0.5


def shell() -> Any:
    """Returns IPython's shell if this program runs in a notebook, otherwise None."""
    found = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    return found if hasattr(found, "kernel") else None


def is_terminal(stream: Any) -> bool:
    try:
        return bool(stream.isatty())
    except (AttributeError, OSError, ValueError):
        return False


def is_pipe(stream: Any) -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(stream.fileno()).st_mode)
    except (AttributeError, OSError, ValueError):
        return False


def is_watched(is_wanted: Optional[bool] = None) -> bool:
    """Reports whether a meter with this option is shown."""
    if is_wanted is not None:
        return is_wanted
    if runtime.current().id or os.environ.get("PYTASKS_PROGRESS", "").lower() in ("0", "false", "no", "off"):
        return False
    return shell() is not None or is_terminal(sys.stderr) and os.environ.get("TERM") != "dumb"


class Terminal:
    """Keeps a line of standard error below the program's output.

    It sees what the program writes to the terminal, and removes its line first. It draws only while the cursor is at
    the start of a line, so it leaves alone the bars of others, and prompts."""

    def __init__(self, lock: Any) -> None:
        self.lock = lock
        self.width = 0  # of the line on the screen
        self.is_mid_line = self.is_drawing = False
        self.stream: Any = None  # that has the line
        self.wrapped: List[Tuple[Any, str]] = []  # the owners and names of the functions that have our hooks
        self.paused_until = 0.0

    def attach(self) -> None:
        self.stream, self.is_mid_line = sys.stderr, False
        for stream in {id(one): one for one in (sys.stdout, sys.stderr)}.values():
            is_direct = stream is sys.stderr or is_terminal(stream)
            if (is_direct or is_pipe(stream)) and "write" not in getattr(stream, "__dict__", ["write"]):
                with contextlib.suppress(AttributeError):
                    patches.wrap(stream, "write", self.write_above, is_direct)
                    self.wrapped.append((stream, "write"))
        patches.wrap(builtins, "input", self.prompt)
        self.wrapped.append((builtins, "input"))

    def detach(self) -> None:
        for owner, name in self.wrapped:
            patches.unwrap(owner, name)
        self.wrapped, self.stream = [], None

    def write_above(self, is_direct: bool, write: Callable[[str], int], text: str) -> int:
        """Without is_direct, the text goes to a program such as tee, which may show it a moment later."""
        # A signal handler may run while this thread has the lock, and wait for a thread that wants to print.
        has_lock = self.lock.acquire(timeout=INTERVAL)
        try:
            if has_lock and text and isinstance(text, str) and not self.is_drawing:
                self.clear()
                if is_direct:
                    self.is_mid_line = not text.endswith("\n")
                else:
                    self.paused_until = time.monotonic() + 3 * INTERVAL
            return write(text)
        finally:
            if has_lock:
                self.lock.release()

    def prompt(self, read: Callable[..., str], *args: object) -> str:
        with self.lock:
            self.clear()
            self.paused_until = float("inf")
        try:
            return read(*args)
        finally:
            self.paused_until, self.is_mid_line = 0.0, False

    def put(self, text: str) -> None:
        self.is_drawing = True
        try:
            stream = self.stream or sys.stderr
            stream.write(text)
            stream.flush()
        except (AttributeError, OSError, ValueError):
            pass  # the program has closed it
        finally:
            self.is_drawing = False

    def clear(self) -> None:
        if self.width:
            width, self.width = self.width, 0
            self.put("\r" + " " * width + "\r")

    def columns(self) -> int:
        """One less than the terminal has: if the line wrapped, a return would only go to the start of its end."""
        try:
            return (os.get_terminal_size(sys.stderr.fileno()).columns or 80) - 1
        except (AttributeError, OSError, ValueError):
            return 79

    def is_free(self) -> bool:
        """Reports whether nothing else uses the last line: tqdm, rich, a prompt, or a job in the foreground."""
        bars = getattr(getattr(sys.modules.get("tqdm.std"), "tqdm", None), "_instances", ())
        if self.is_mid_line or bars or sys.stderr is not self.stream or time.monotonic() < self.paused_until:
            return False
        with contextlib.suppress(Exception):  # there is no termios, or this is not the program's own terminal
            import termios

            fd = sys.stderr.fileno()
            return bool(termios.tcgetattr(fd)[3] & termios.ECHO) and os.tcgetpgrp(fd) == os.getpgrp()
        return True

    def start_line(self) -> None:
        """Moves to a new line unless the cursor is at the start of one, whoever has written last: a full line of spaces
        wraps only if something is before it."""
        with contextlib.suppress(AttributeError, OSError, ValueError):
            if not self.width:
                self.put(" " * os.get_terminal_size(sys.stderr.fileno()).columns + "\r")

    def say(self, text: str) -> None:
        """Writes lines that stay."""
        self.start_line()
        self.clear()
        self.put(printable(text) + "\n")

    def draw(self, meter: Meter, others: int) -> None:
        if not self.is_free():
            self.clear()
            return
        if not meter.was_shown and meter.url:
            self.say("pytasks: " + meter.url)
        meter.was_shown, reason = True, re.sub(r"\d+", "", meter.why)
        if reason and reason != meter.said:  # it may be longer than a line
            meter.said = reason
            self.say("%s waits: %s" % (meter.name, meter.why))
        more = " (and %d more)" % others if others else ""
        line, width = fit(printable(meter.text(self.columns() - len(more))) + more, self.columns())
        self.start_line()
        self.put("\r" + line + " " * (self.width - width))
        self.width = width

    def finish(self, meter: Meter) -> None:
        self.clear()
        text = meter.text(self.columns(), is_last=True)
        if text and not self.is_mid_line:
            self.say(text)


def draw_in_notebook(meter: Meter, is_last: bool) -> None:
    """Each meter has an output of its own, so what the cell prints stays as it is."""
    display = sys.modules["IPython"].display.display
    text = printable(meter.text(0, is_last))
    text += "\nIt waits: " + printable(meter.why) if meter.why and not is_last else ""
    bar = '<progress max="%d" value="%d"></progress> ' % (meter.total, meter.counts()[0]) if meter.total else ""
    link = ' <a href="%s" target="_blank" rel="noopener">dashboard</a>' % html.escape(meter.url) if meter.url else ""
    data = {
        "text/plain": (text + " " + meter.url).strip(),
        "text/html": '<div style="white-space:pre-wrap">%s%s%s</div>' % (bar, html.escape(text), link),
    }
    place: Any = meter.place
    if place is None:
        meter.place = display(data, raw=True, display_id=True)
    else:
        place.update(data, raw=True)
    meter.was_shown = True


class Display:
    """Its thread exists only while meters are listed."""

    def __init__(self) -> None:
        self.lock = threading.RLock()  # guards all below, and the terminal
        self.meters: List[Meter] = []
        self.terminal = Terminal(self.lock)
        self.thread: Optional[threading.Thread] = None

    def watch(self, meter: Meter) -> None:
        """Shows a meter while it is busy. Call it again whenever it has become busy and is not listed."""
        if not is_watched(meter.is_wanted):
            return
        with self.lock:
            if meter.is_listed:
                return
            meter.shown_seconds += meter.busy_at - meter.since
            meter.since = meter.busy_at = time.monotonic()
            meter.is_listed, meter.before, meter.place = True, meter.counts()[0] - meter.reused, None
            if not self.meters and shell() is None:
                self.terminal.attach()
            self.meters.append(meter)
            if self.thread is None:
                thread = threading.Thread(target=self.run, name="pytasks progress", daemon=True)
                with contextlib.suppress(RuntimeError):  # the program ends
                    thread.start()
                    self.thread = thread

    @contextlib.contextmanager
    def showing(self, meter: Meter) -> Iterator[None]:
        self.watch(meter)
        try:
            yield
        finally:
            self.finish(meter)

    def finish(self, meter: Meter) -> None:
        """Leaves the last line of a meter that has been shown."""
        with self.lock:
            if meter.is_listed and time.monotonic() - meter.busy_at < 2 * NOTEBOOK_INTERVAL:
                meter.busy_at = time.monotonic()
            if shell() is None and (meter.was_shown or meter.is_wanted):
                self.terminal.finish(meter)
            elif meter.place is not None or meter.is_wanted:
                draw_in_notebook(meter, is_last=True)
            meter.was_shown = False
            self.remove(meter)

    def remove(self, meter: Meter) -> None:
        if meter.is_listed:
            meter.is_listed = False
            self.meters.remove(meter)
            if not self.meters:
                self.terminal.clear()
                self.terminal.detach()

    def say(self, text: str) -> None:
        """Writes lines to standard error, beside any bar."""
        bars = getattr(sys.modules.get("tqdm.std"), "tqdm", None)
        if bars is not None and bars._instances:
            bars.write(printable(text), file=sys.stderr)
            return
        with self.lock:
            self.terminal.say(text)

    def run(self) -> None:
        while True:
            time.sleep(INTERVAL if shell() is None else NOTEBOOK_INTERVAL)
            with self.lock:
                if not self.meters:
                    self.thread = None
                    return
                self.update()

    def update(self) -> None:
        now, due = time.monotonic(), []
        for meter in list(self.meters):
            if meter.is_busy():
                meter.busy_at = now
            if now - meter.busy_at > DELAY:
                self.remove(meter)
                if meter.place is not None:
                    draw_in_notebook(meter, is_last=True)
                if meter.is_busy():  # its owner has just found it listed
                    self.watch(meter)
            elif meter.busy_at - meter.since >= DELAY or meter.is_wanted:
                due.append(meter)
        due = [meter for meter in due if meter is not uploads] or due
        if shell() is not None:
            for meter in due:
                draw_in_notebook(meter, is_last=meter.busy_at < now)
        elif due and any(meter.busy_at == now for meter in due):
            self.terminal.draw(max(due, key=lambda meter: meter.busy_at), len(due) - 1)
        elif not due or due == [uploads]:
            self.terminal.clear()

    def after_fork(self) -> None:
        self.terminal.detach()
        Display.__init__(self)
        uploads.is_listed = False
        for activity in uploading, preparing:
            activity.lock, activity.threads = threading.RLock(), 0


display = Display()
uploads = Uploads("")
runtime.register_at_fork(after_in_child=display.after_fork)


class Counted:
    """The body of an upload, which may be sent several times."""

    def __init__(self, parts: Iterable[Any]) -> None:
        self.parts, self.sent = parts, 0

    def __iter__(self) -> Iterator[Any]:
        uploading.sent, self.sent = uploading.sent - self.sent, 0
        for part in self.parts:
            yield part
            uploading.sent, self.sent = uploading.sent + len(part), self.sent + len(part)


@contextlib.contextmanager
def upload_of(parts: Iterable[Any], size: int) -> Iterator[Counted]:
    """Shows the upload of a body, and returns what to send instead."""
    with uploading.during(size):
        display.watch(uploads)
        try:
            yield Counted(parts)
        finally:
            if uploading.threads == 1 and uploads.was_shown:
                display.finish(uploads)
