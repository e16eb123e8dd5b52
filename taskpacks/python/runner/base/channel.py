"""The pipes between this process and the node."""

import _signal
import _thread
import fcntl
import os
import threading

from pytasks._values.plain import message_of


class Channel:
    """Sends frames to the node and receives frames from it."""

    def __init__(self, *fds):
        """Takes the file descriptor to write to. To receive frames as well, pass the descriptor to
        read from first."""
        self.fds = [move_away(fd) for fd in fds]

    def close(self):
        for fd in self.fds:
            os.close(fd)
        self.fds = []

    def read(self):
        """Returns the next frame, or None if the node has closed the connection."""
        data = os.read(self.fds[0], 1 << 16)
        while len(data) < 4 + int.from_bytes(data[:4], "big"):
            data = bytearray(data) if type(data) is bytes else data  # grows in place
            more = os.read(self.fds[0], 1 << 20)
            if not more:
                return None
            data += more
        return data[4:]

    def write(self, text):
        data = text.encode()
        write_all(self.fds[-1], len(data).to_bytes(4, "big") + data)


def move_away(fd):
    """Moves fd to a high number, where the pack's code does not use it by accident, and keeps child
    processes from inheriting it."""
    high = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 100)
    os.close(fd)
    return high


def write_all(fd, data):
    done = os.write(fd, data)
    while done < len(data):
        done += os.write(fd, memoryview(data)[done:])


class StackThread:
    """A thread that sends the node a stack trace when it asks for one. A signal handler could not do
    this: it does not run while the main thread is in native code, and it would interrupt system calls."""

    def __init__(self, fds, read_stack):
        self.running, self.id = threading.Lock(), 0
        self.running.acquire()
        was = threading.stack_size(1 << 20)  # the default of 8 MiB would count as memory of the task
        try:
            _thread.start_new_thread(self.answer, (fds, read_stack))  # not a threading.Thread, which packs would find
        except RuntimeError:
            self.running.release()  # tasks can still run if the system allows no more threads
        threading.stack_size(was)

    def answer(self, fds, read_stack):
        _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())  # they are for the pack's threads
        while os.read(fds[0], 1).strip(b"\0"):
            try:
                text = read_stack()
            except BaseException as err:
                text = "The stack cannot be read: %s\n" % message_of(err)
            write_all(fds[1], text.replace("\0", "").encode(errors="replace") + b"\0")
        self.id = _thread.get_native_id()
        self.running.release()

    def join(self):
        """Waits until the node has sent a zero byte, and Linux has removed the thread."""
        self.running.acquire()
        while os.path.exists("/proc/self/task/%d" % self.id):
            os.sched_yield()
