"""Programs have pickled a TaskFailed with release 0.3.0, and pickle imports this module to load it: see stored.py."""

from ._values.failures import failure_of

__all__ = ["failure_of"]
