"""Starts a long task, prints the process id of the node, and waits for the end of its input."""

import os
import select
import signal
import sys

import pytasks
import work

if "local" in sys.argv:
    pytasks.local()
node = work.node_process.remote()
next(work.sleep.submit().logs(follow=True))

# The pipe gets a byte for each signal, even if two arrive before Python runs a handler. Without it, select
# would also miss a Ctrl-C that comes just before the call.
signals, wake = os.pipe()
os.set_blocking(wake, False)
signal.set_wakeup_fd(wake)
if "catch" in sys.argv:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: None)
else:
    signal.signal(signal.SIGINT, signal.default_int_handler)
print(node, flush=True)
while signals in select.select([signals, 0], [], [])[0]:
    print(work.double.remote(os.read(signals, 1)[0]), flush=True)
