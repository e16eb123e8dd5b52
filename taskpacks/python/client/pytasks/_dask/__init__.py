"""A scheduler for Dask. get.py is its interface, graph.py plans the tasks, computation.py sends and follows them, and
steps.py runs them on a worker."""
