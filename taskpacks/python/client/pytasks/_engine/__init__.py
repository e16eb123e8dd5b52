"""Decides when calls go to the cluster, and which of them share a task.

state.py has all decisions, and no I/O: it takes the events in events.py, and returns instructions. engine.py has the
thread that owns a State, and has an Adapter carry the instructions out. The adapters are _runs/calls.py for @task, and
_executor/dispatch.py for Executor, Pool, joblib and Dask."""
