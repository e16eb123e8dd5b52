"""Runs any function on the cluster, behind the interfaces that programs already use.

executor.py, pool.py and joblib_backend.py are those interfaces. They share a Session, which turns calls into tasks.
runner/adapters/executor.py is the other side; it imports only pickling, envelope and display."""
