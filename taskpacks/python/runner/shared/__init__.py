"""The worker whose calls share a process. Start reading in worker.py."""
