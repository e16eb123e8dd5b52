"""Names the workers of a pool. Calls with the same name share workers: see workerGroup in pack.go."""

from __future__ import annotations

import hashlib
import os

from .._calls.options import InvalidOption
from .._runs.summary import without_lines
from .jobs import Code


def read_option(keep_workers: object) -> bool:
    if keep_workers is not None and type(keep_workers) is not bool:
        raise InvalidOption("the option keep_workers: use True or False, not %.80r" % (keep_workers,), "invalid_task")
    return bool(keep_workers)


def random_name() -> str:
    """Nodes of 0.5.0 may hand a worker over between two names that differ only before the first dash."""
    return "pool-" + os.urandom(16).hex()


def kept_name(code: Code) -> str:
    """Returns the same name in each start that has the same variables, initializer and settings. Nodes compare the
    release and the secrets themselves."""
    parts = [(label, one.digest, list(map(without_lines, one.compiled))) for label, one in code.summaries.items()]
    text = ascii((sorted(map(ascii, parts)), code.setup.settings, code.setup.max_tasks))
    return "kept-" + hashlib.sha256(text.encode()).hexdigest()[:48]  # nodes read 64 bytes, with the worker's number
