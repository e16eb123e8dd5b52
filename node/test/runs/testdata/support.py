"""Starts programs, and reads what the cluster says about their runs."""

import collections
import fcntl
import json
import os
import pathlib
import re
import select
import socketserver
import struct
import subprocess
import sys
import tempfile
import termios
import threading
import time
import unittest
from urllib.parse import quote

import pytasks

WORK = pathlib.Path(__file__).with_name("work.py").read_text()


def api(method, path, body=b""):
    return json.loads(pytasks.cluster._queue.nodes.read(method, path, None if method == "GET" else body))


def until(condition, seconds=60):
    end = time.monotonic() + seconds
    while not (found := condition()):
        if time.monotonic() > end:
            raise AssertionError("the condition was not met in time")
        time.sleep(0.05)
    return found


class Witness(socketserver.ThreadingTCPServer):
    """Counts how often each call runs. After limit calls, the next ones wait until go_on is set."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self):
        self.runs, self.lock = collections.Counter(), threading.Lock()
        self.count, self.limit, self.go_on = 0, float("inf"), threading.Event()
        super().__init__(("127.0.0.1", 0), None)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def finish_request(self, request, address):
        n = int(request.makefile().readline())
        with self.lock:
            self.runs[n] += 1
            self.count += 1
            waits = self.count > self.limit
        if waits:
            self.go_on.wait()


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder, self.name = pathlib.Path(folder.name), "p" + os.urandom(5).hex()
        self.write(WORK)

    def write(self, source):
        (self.folder / (self.name + ".py")).write_text(source)

    def witness(self):
        witness = Witness()
        for cleanup in witness.server_close, witness.shutdown, witness.go_on.set:
            self.addCleanup(cleanup)
        self.port = witness.server_address[1]
        return witness

    def start(self, *args, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **env):
        env = {**os.environ, "TERM": "xterm", "PORT": getattr(self, "port", 0), **env}
        program = subprocess.Popen(
            [sys.executable, "-B", self.name + ".py", *map(str, args)], cwd=self.folder, text=True,
            env={name: str(value) for name, value in env.items()}, stdout=stdout, stderr=stderr,
        )
        self.addCleanup(program.communicate)
        self.addCleanup(program.kill)
        return program

    def output(self, *args, **env):
        program = self.start(*args, **env)
        out, self.errors = program.communicate(timeout=120)
        self.assertEqual(program.returncode, 0, self.errors)
        return out.strip()

    def runs(self):
        """Returns the runs of this test's program, newest first."""
        items = api("GET", "/runs?limit=1000")["items"]
        return [run for run in items if run["types"] and run["types"][0].startswith(self.name + ".")]

    def path(self, rest=""):
        return "/runs/" + quote(until(self.runs)[0]["name"], safe="") + rest

    def assertCounts(self, status, **counts):
        """Waits until the newest run has a status and these counts, and all others are 0."""
        want = {"status": status, **dict.fromkeys(("done", "failed", "cancelled", "running", "waiting"), 0), **counts}
        path, end = self.path(), time.monotonic() + 30
        while True:
            run = api("GET", path)
            got = {"status": run["status"], **run["calls"]}
            if got == want or time.monotonic() > end:
                break
            time.sleep(0.05)
        self.assertEqual(got, want)
        return run

    def on_terminal(self, *args, piped=False, **env):
        master, slave = os.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))  # without a size, tqdm draws nothing
        self.addCleanup(os.close, master)
        program = self.start(*args, stdout=subprocess.PIPE if piped else slave, stderr=slave, **env)
        os.close(slave)
        return Screen(master, program)


class Screen:
    """What a terminal shows, as far as returns and new lines decide that."""

    def __init__(self, fd, program):
        self.fd, self.program, self.raw = fd, program, b""

    def read(self, seconds):
        try:
            if select.select([self.fd], [], [], seconds)[0]:
                self.raw += os.read(self.fd, 1 << 16)
            return True
        except OSError:  # the program has ended
            return False

    def lines(self):
        shown = []
        for written in self.raw.decode(errors="replace").split("\n"):
            line = ""
            for part in written.split("\r"):
                line = part + line[len(part):]
            shown.append(line.rstrip())
        return shown

    def wait_for(self, pattern):
        end = time.monotonic() + 60
        while not any(re.search(pattern, line) for line in self.lines()):
            if not self.read(0.1) or time.monotonic() > end:
                raise AssertionError("the terminal does not show %r, but %r" % (pattern, self.lines()))

    def finish(self):
        while self.read(1):
            pass
        self.program.wait()
        return [line for line in self.lines() if line]
