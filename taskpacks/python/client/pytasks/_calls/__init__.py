"""Takes a call to the cluster, and its result back.

locate.py finds its code, arguments.py and options.py write the request, and submitter.py sends it. watcher.py waits for
the result, which received.py reads for the future in future.py."""
