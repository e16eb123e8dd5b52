"""Sends the process pools of an unchanged program to the cluster, for `pytasks spread`.

    site/sitecustomize.py  runs at the start of each Python, and waits for its first pool
    settings.py            what the command line has chosen, and what it is told
    obstacles.py           finds out whether a pool must stay on this machine
    pools.py               the pools of multiprocessing, multiprocess and concurrent.futures
    snapshot.py            keeps the variables as a forked worker would have them
    loops.py               those of joblib

The classes stay, and only their methods change. So subclasses work, and a pool can still become local."""
