"""A fork does not happen while another thread may hold a lock of OpenSSL."""

import contextlib
import ctypes
import os
import socket
import threading
import unittest
import warnings

from pytasks._transport import forks
from pytasks._transport.connection import tls_context

at_fork = []
os.register_at_fork(after_in_parent=lambda: [look() for look in at_fork])


def fork():
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about the other threads
        child = os.fork()
    if child == 0:
        os._exit(len(forks.forking))
    return os.waitpid(child, 0)[1]


def shake_hands(sock):
    with sock, contextlib.suppress(OSError):
        tls_context().wrap_socket(sock, server_hostname="node").close()


def end_slowly():
    """Gives the thread something to do after its last line of Python, as OpenSSL does."""
    libc, key = ctypes.CDLL(None), ctypes.c_uint()
    libc.pthread_key_create(ctypes.byref(key), libc.usleep)
    libc.pthread_setspecific(key, ctypes.c_void_p(300_000))


@unittest.skipUnless(os.path.isdir("/proc/self/task"), "needs Linux")
class Forks(unittest.TestCase):
    def setUp(self):
        self.ours, self.peer = socket.socketpair()
        self.addCleanup(self.peer.close)
        self.addCleanup(at_fork.clear)
        self.addCleanup(setattr, forks, "PATIENCE", forks.PATIENCE)
        forks.PATIENCE = 60

    def start(self, function):
        thread = threading.Thread(target=function)
        thread.start()
        self.addCleanup(thread.join)
        return thread

    def test_waits_for_a_thread_that_ends(self):
        self.peer.shutdown(socket.SHUT_WR)
        thread, seen = self.start(lambda: (shake_hands(self.ours), end_slowly())), []
        thread.join()
        at_fork.append(lambda: seen.append(os.path.exists("/proc/self/task/%d" % thread.native_id)))
        self.assertEqual((fork(), seen), (0, [False]))

    def test_waits_for_a_handshake(self):
        self.start(lambda: shake_hands(self.ours))
        self.peer.recv(1)
        order = []
        threading.Timer(0.3, lambda: (order.append("answer"), self.peer.close())).start()
        at_fork.append(lambda: order.append("fork"))
        self.assertEqual((fork(), order), (0, ["answer", "fork"]))

    def test_does_not_wait_for_ever(self):
        forks.PATIENCE = 0.05
        thread = self.start(lambda: shake_hands(self.ours))
        self.addCleanup(self.peer.close)
        self.peer.recv(1)
        self.assertEqual((fork(), thread.is_alive()), (0, True))

    def test_handshake_waits_for_a_fork(self):
        forks.before_fork()
        self.start(lambda: shake_hands(self.ours))
        self.addCleanup(self.peer.close)
        self.addCleanup(forks.forking.clear)
        self.peer.settimeout(0.2)
        self.assertRaises(socket.timeout, self.peer.recv, 1)
        fork()
        self.peer.settimeout(30)
        self.assertEqual(self.peer.recv(1), b"\x16")  # a record of a handshake


if __name__ == "__main__":
    unittest.main()
