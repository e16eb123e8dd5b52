"""Waits in short steps, so that Ctrl-C can interrupt.

Python raises KeyboardInterrupt only when the main thread runs. On Windows, Ctrl-C does not wake it from a lock or a
socket. Elsewhere it does not either if another thread gets the signal, or if an IDE calls _thread.interrupt_main."""

from __future__ import annotations

import contextlib
import http.client
import io
import select
import socket
import threading
import time
from typing import Any, Callable, Iterator, Optional

STEP = 0.2  # seconds


def until(attempt: Callable[[Optional[float]], object], timeout: Optional[float] = None) -> bool:
    """Calls attempt(seconds) until it returns a true value. Returns False if the timeout comes first."""
    if threading.current_thread() is not threading.main_thread():
        return bool(attempt(timeout))
    end = time.monotonic() + (float("inf") if timeout is None else timeout)
    while not attempt(max(0, min(STEP, end - time.monotonic()))):
        if time.monotonic() >= end:
            return False
    return True


def wait_for(changed: threading.Condition, condition: Callable[[], object], timeout: Optional[float] = None) -> bool:
    """Is like Condition.wait_for, but takes the lock itself."""
    with changed:
        return bool(condition()) or until(lambda seconds: changed.wait_for(condition, seconds), timeout)


@contextlib.contextmanager
def holding(lock: Any) -> Iterator[None]:
    """Is like `with lock`, for a lock that another thread may hold for long."""
    until(lambda seconds: lock.acquire(timeout=-1 if seconds is None else seconds))
    try:
        yield
    finally:
        lock.release()


class SocketReader(io.RawIOBase):
    """Reads from a socket, within the socket's timeout."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.file = sock.makefile("rb", 0)  # keeps the socket open after its connection has closed it
        self.is_paused = False  # then it reads nothing

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> Any:
        if self.is_paused:
            return None
        if threading.current_thread() is not threading.main_thread():
            return self.file.readinto(buffer)
        timeout, count = self.sock.gettimeout(), 0

        def attempt(seconds: Optional[float]) -> bool:
            nonlocal count
            self.sock.settimeout(seconds or 0.001)  # 0 has another meaning
            try:
                count = self.sock.recv_into(buffer)
            except socket.timeout:
                return False
            return True

        try:
            if not until(attempt, timeout):
                raise socket.timeout("timed out")
            return count
        finally:
            with contextlib.suppress(OSError):  # another thread may have closed it
                self.sock.settimeout(timeout)

    def close(self) -> None:
        self.file.close()
        super().close()


class HTTPResponse(http.client.HTTPResponse):
    """An answer that is read in steps."""

    def __init__(self, sock: socket.socket, *args: Any, **kwargs: Any) -> None:
        super().__init__(sock, *args, **kwargs)
        self.reader = SocketReader(sock)
        plain, self.fp = self.fp, io.BufferedReader(self.reader)
        plain.close()

    def is_drained(self) -> bool:
        """Reports whether it is certain that reading more of the body would have to wait."""
        sock, self.reader.is_paused = self.reader.sock, True
        try:
            if len(self.fp.peek()) > len(b"\r\n") or getattr(sock, "pending", int)():  # the end of a chunk, and TLS
                return False
            poll = select.poll()
            poll.register(sock, select.POLLIN)
            return not poll.poll(0)
        except (OSError, ValueError, AttributeError):  # the answer is closed, or this is Windows, which has no poll
            return False
        finally:
            self.reader.is_paused = False
