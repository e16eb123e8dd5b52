"""Keeps a worker that has loaded a model for the next start of its program. Start reading in keeper.py."""
