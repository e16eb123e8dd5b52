"""Makes the calls of live.py, and checks that their pickles name no private module."""

import base64
import re

import live
import pytasks

if __name__ == "__main__":
    live.main()
    nodes = pytasks.cluster._queue.nodes
    records = b"".join(nodes.read("GET", "/task/" + task.id) for task in pytasks.cluster.tasks())
    pickles = b"".join(map(base64.b64decode, re.findall(rb'"pickle": ?"([^"]+)"', records)))
    live.check(set(re.findall(rb"pytasks\.(?:stored|_\w+)", pickles)), {b"pytasks.stored"})
