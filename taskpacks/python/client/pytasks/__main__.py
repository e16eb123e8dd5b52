"""The command "python -m pytasks stubs" tells editors and type checkers which tasks are installed in
the cluster now."""

import os
import sys

FILE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "_tasks.pyi")


def main(arguments):
    if arguments != ["stubs"]:
        return "usage: python -m pytasks stubs\n\n" + __doc__
    from . import ClusterError, cluster

    try:
        text = cluster._queue.nodes.read("GET", "/simple/pytasks/tasks.pyi")
    except ClusterError as err:
        return str(err)
    try:
        with open(FILE + ".new", "wb") as file:
            file.write(text)
        os.replace(FILE + ".new", FILE)
    except OSError as err:
        return "cannot write %s: %s. Install pytasks into a virtual environment of your own." % (FILE, err.strerror)
    print("updated", FILE)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
