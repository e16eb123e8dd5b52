"""Runs the calls of an Executor, and the tasks of Celery and Django."""
