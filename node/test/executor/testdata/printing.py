"""What C code and child processes print in a call reaches the caller, and the task's log."""

import contextlib
import ctypes
import io
import logging
import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import unittest
import unittest.mock
import uuid
from concurrent.futures.process import BrokenProcessPool

import pytasks

if __name__ != "__main__":
    os.write(1, b"imported\n")


def libc():
    return ctypes.PyDLL(None)  # keeps the GIL


def mixed():
    print("1")
    os.system("echo 2")
    print("3", file=sys.stderr)
    os.system("echo 4 > /dev/stderr")
    logging.getLogger("call").warning("5")
    os.system("echo 6 > /dev/stdout")
    print("7")
    libc().printf(b"8")


def alternate(count):
    for n in range(count):
        os.write(1, b"%d " % n)
        print(n)


def flood(size):
    libc().write(1, b"x" * size, ctypes.c_size_t(size))


def fork():
    child = multiprocessing.get_context("fork").Process(target=print, args=("child",))
    print("before")
    child.start()
    child.join()
    print("after")


def redirect():
    with tempfile.TemporaryFile() as file:
        saved = os.dup(1)
        os.dup2(file.fileno(), 1)
        print("python")
        os.system("echo child")
        os.dup2(saved, 1)
        print("shown")
        file.seek(0)
        return file.read()


def interrupt():
    """Raises an exception between the question to the node and its answer."""
    os.write(1, b"early\n")
    with unittest.mock.patch("os.fdopen", side_effect=TimeoutError), contextlib.suppress(TimeoutError):
        print("never")
    os.write(1, b"late\n")


def crash():
    print("python")
    libc().printf(b"last words\n")
    os.kill(os.getpid(), signal.SIGSEGV)


class Printing(unittest.TestCase):
    def setUp(self):
        self.tag = uuid.uuid4().hex
        self.pool = pytasks.Executor(1, tags=[self.tag])
        self.addCleanup(self.pool.shutdown)

    def output(self, *call):
        with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(io.StringIO()) as err:
            self.result = self.pool.submit(*call).result()
        return out.getvalue(), err.getvalue()

    def log(self):
        return next(pytasks.cluster.tasks(tag=self.tag)).logs().replace("imported\n", "")

    def test_order(self):
        self.assertEqual(self.output(mixed), ("1\n2\n6\n7\n8", "3\n4\n5\n"))
        self.assertEqual(self.log(), "1\n2\n3\n4\n5\n6\n7\n8")
        self.assertEqual(self.output(alternate, 500), ("".join("%d %d\n" % (n, n) for n in range(500)), ""))
        self.assertEqual(self.output(fork), ("before\nchild\nafter\n", ""))
        self.assertEqual(self.output(abs, 1), ("", ""))

    def test_limit(self):
        out, err = self.output(flood, 20 << 20)
        self.assertEqual((len(out), err), (8 << 20, "\npytasks: the output of a task is cut off after 8 MiB\n"))
        self.assertEqual(self.output(flood, 3), ("xxx", ""))

    def test_a_call_may_redirect_or_be_interrupted(self):
        self.assertEqual((self.output(redirect), self.result), (("shown\n", ""), b"python\nchild\n"))
        self.assertEqual(self.output(interrupt)[0], "early\nlate\n")

    def test_the_log_has_the_last_words(self):
        self.assertRaises(BrokenProcessPool, self.output, crash)
        self.assertRegex(self.log(), "(?s)^python\n(?=.*last words\n).*Segmentation fault.* in crash\n")

    def test_a_terminal_shows_the_lines_of_a_running_child(self):
        shown = threading.Event()
        with unittest.mock.patch("sys.stdout") as stdout, unittest.mock.patch("pytasks._runs.run.is_watched"):
            stdout.write.side_effect = lambda text: text == "started\n" and shown.set()
            with unittest.mock.patch("pytasks._executor.live.is_terminal"):
                pool = pytasks.Executor(1)
                future = pool.submit(os.system, "echo started; sleep 100")
                self.assertTrue(shown.wait(60))
                self.assertFalse(future.done())
                pool.terminate_workers()


if __name__ == "__main__":
    unittest.main()
