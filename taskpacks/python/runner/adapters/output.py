"""Collects what the calls of a pool print, for their caller.

Python's streams are noted as they are written, and go straight to the task's log. C code and child processes write to
descriptors 1 and 2. The node reads those, and hands their text back: see taskpacks/internal/workers/doc.go."""

from __future__ import annotations

import os
import sys
import threading
import time
from binascii import a2b_hex, b2a_base64
from fcntl import ioctl
from termios import FIONREAD
from typing import Any, Callable, List, Optional, Set, Tuple

from pytasks._base import patches
from pytasks._executor.envelope import RECORD

from ..base.alarm import Alarm
from ..base.streams import Output, flush

MAX_OUTPUT = 8 << 20  # of one task, in bytes
MAX_LIVE = 1 << 20  # so many of them are also sent while the task runs
QUIET = 0.25  # a request to an open task sends none for so many seconds, because that would end the task
BURST, PAUSE = 1000, 0.2  # after so many writes, they are sent only once in so many seconds


class Live:
    """Yields whole lines of output for a caller that shows them at once. What it cannot send now goes with the next."""

    def __init__(self, worker: Any, delay: float) -> None:
        self.worker, self.attempt, self.lock = worker, worker.call.attempt, threading.Lock()
        self.begins_at = time.monotonic() + delay
        self.index = self.offset = 0  # of the first byte that it has not sent
        self.times, self.sent_at = 0, 0.0

    def send(self, output: List[Tuple[int, bytearray]]) -> None:
        worker, now = self.worker, time.monotonic()
        if not output or now < self.begins_at or self.times >= BURST and now - self.sent_at < PAUSE:
            return
        # A signal handler may print while its thread is sending.
        if worker.writing or worker.is_leftover() or not self.lock.acquire(blocking=False):
            return
        try:
            self.times, self.sent_at = self.times + 1, now
            while True:
                is_last, (fd, data) = self.index == len(output) - 1, output[self.index]
                part = data[self.offset:data.rfind(b"\n") + 1 if is_last and fd != RECORD else None]
                if part:
                    worker.send('{"item":[%d,%d,"%s"]}' % (self.attempt, fd, b2a_base64(part, newline=False).decode()))
                if is_last:
                    self.offset += len(part)
                    return
                self.index, self.offset = self.index + 1, 0
        finally:
            self.lock.release()


def has_unread(pipe: int) -> bool:
    """Takes either end of a pipe."""
    return any(ioctl(pipe, FIONREAD, b"\0\0\0\0")) if sys.platform == "linux" else os.fstat(pipe).st_size > 0


class Observer:
    """Notes what the calls print and log, in the order in which they do it."""

    def __init__(self, worker: Any) -> None:
        self.worker, self.pipes, self.alarm = worker, worker.echo_pipes.fds, Alarm()  # a debugger has no pipes
        self.lock, self.asking = threading.RLock(), threading.Lock()  # a signal handler may print at any time
        self.output: List[Tuple[int, bytearray]] = []
        self.size, self.questions, self.answers, self.is_on = 0, 0, 0, False
        self.live: Optional[Live] = None

    def begin(self, outward: Any) -> None:
        """Takes over the streams before the first call. What the import has printed stays in the log."""
        self.outward = outward
        flush([sys.stdout, sys.stderr])
        for fd, stream, pipe in zip((1, 2), (sys.__stdout__, sys.__stderr__), self.pipes):
            log = Output(file := self.worker.process.files[fd], "w", closefd=False)
            setattr(log, "_worker", self.worker)
            if os.path.sameopenfile(fd, file):  # the import may have redirected it
                os.dup2(pipe, fd)
            # Handlers of logging keep the stream, so replacing sys.stderr would miss them.
            patches.wrap(stream.buffer, "write", self.write, fd, log, {os.fstat(end).st_ino for end in (pipe, file)})

    def start(self, live: Optional[Live]) -> None:
        self.is_on, self.output, self.size, self.live = bool(self.pipes), [], 0, live
        if live is not None:
            self.alarm.set(0.0, self.show)

    def stop(self) -> List[Tuple[int, bytes]]:
        """Returns the output with its file descriptors."""
        flush([sys.stdout, sys.stderr])
        if self.live is not None and not self.worker.forked:
            self.alarm.cancel()
        self.collect()
        self.is_on = False
        output = [(fd, bytes(data)) for fd, data in self.output]
        if self.size >= MAX_OUTPUT:
            output.append((2, b"\npytasks: the output of a task is cut off after %d MiB\n" % (MAX_OUTPUT >> 20)))
        return output

    def show(self) -> bool:
        """Sends the new lines to a caller that shows them at once. Reports whether it takes more."""
        self.collect()
        if self.live is not None and self.size < MAX_LIVE:
            self.live.send(self.output)
        return self.size < MAX_LIVE

    def collect(self) -> None:
        """Adds what has been written to descriptors 1 and 2. The node has then logged it, too."""
        if not self.is_on or self.worker.forked:
            return
        with self.lock:
            if self.asking.locked() or self.answers == self.questions and not any(map(has_unread, self.pipes[:3])):
                return
            bell, questions, answers = self.pipes[2:]
            with self.asking:
                self.questions += 1
                if has_unread(bell):
                    os.read(bell, 1 << 16)
                os.write(questions, b"%d\n" % self.questions)
                with os.fdopen(answers, "rb", closefd=False) as lines:
                    # An exception may have left earlier answers, or the rest of one.
                    while self.answers != self.questions:
                        if len(fields := next(lines)[:-1].split(b" ")) == 3:
                            self.answers = int(fields[0] or 0)
                            self.add(1, a2b_hex(fields[1]))
                            self.add(2, a2b_hex(fields[2]))

    def write(self, fd: int, log: Output, ours: Set[int], write: Callable[[Any], int], data: Any) -> int:
        if self.worker.forked or os.fstat(fd).st_ino not in ours:  # the call may have redirected the descriptor
            return write(data)
        self.collect()
        count: int = log.write(data)
        if self.is_on and count:
            self.add(fd, written := bytes(data)[:count])
            if self.live is not None and written.endswith(b"\n"):
                self.show()
        return count

    def add(self, fd: int, data: bytes) -> None:
        with self.lock:
            room = MAX_OUTPUT - self.size
            if data and room > 0:
                part = data[:room]
                if self.outward is not None and self.outward.encoded.search(part):
                    part = self.outward.of_bytes(part)
                if not self.output or self.output[-1][0] != fd:
                    self.output.append((fd, bytearray()))
                self.output[-1][1].extend(part)
                self.size += len(part) if len(data) < room else room

    def add_record(self, data: bytes) -> None:
        if self.is_on and not self.worker.forked and self.size < MAX_OUTPUT:
            data = data if self.outward is None else self.outward.of_pickle(data)
            with self.lock:
                self.output.append((RECORD, bytearray(data)))
                self.size += len(data)
            self.show()
