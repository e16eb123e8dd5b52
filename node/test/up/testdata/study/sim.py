"""sim.py N: prints where a compiled package has run, when N nodes have answered or 15 minutes are over."""
import os
import socket
import sys
import time

import pytasks


def escape(text):
    from markupsafe import _speedups
    time.sleep(0.2)  # keeps a node busy, so that calls go to the others
    return socket.gethostname(), _speedups._escape_inner(text), os.path.basename(_speedups.__file__)


if __name__ == "__main__":
    seen, end = set(), time.monotonic() + 900
    with pytasks.Executor() as pool:
        while len(seen) < int(sys.argv[1]) and time.monotonic() < end:
            seen.update(pool.map(escape, ["<"] * 12))
    for answer in sorted(seen):
        print(*answer)
