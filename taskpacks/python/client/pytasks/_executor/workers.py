"""Names the workers of a pool. Calls with the same name share workers: see workerGroup in pack.go."""

from __future__ import annotations

import hashlib
import os
from typing import Any, Dict, Mapping, Tuple

from .._calls.options import InvalidOption
from .._program.comparison import without_lines
from .._runs.summary import Summary
from .._transport.nodes import THIS_START
from .envelope import Setup
from .resume import summary_of


def read_option(keep_workers: object) -> bool:
    if keep_workers is not None and type(keep_workers) is not bool:
        raise InvalidOption("the option keep_workers: use True or False, not %.80r" % (keep_workers,), "invalid_task")
    return bool(keep_workers)


def random_name() -> str:
    """Nodes of 0.5.0 may hand a worker over between two names that differ only before the first dash."""
    return "pool-" + os.urandom(16).hex()


def template_for(setup: Setup, shares: bool) -> Dict[str, Any]:
    """Names the process from which a node may fork workers: one for all pools of this start. With shares, it also gets
    the global variables, because some are large, or rely on what the worker's import has made. Then it serves only
    calls with the same ones."""
    if not shares:
        return {"template": THIS_START}
    digest = hashlib.sha256(ascii((THIS_START, sorted(setup.digests.items()), setup.settings)).encode())
    return {"template": digest.hexdigest()[:32], "shares": True}


def to_keep(setup: Setup, variables: Mapping[Tuple[str, str], Any], initializer: Summary | None) -> Setup:
    """Adds a name that is the same in each start with the same variables, initializer and settings. Nodes compare the
    release and the secrets themselves. The digests of a Setup will not do, because they have the order of sets."""
    summaries = [summary_of([sorted(variables.items())]), initializer or Summary()]
    parts = [(one.digest, list(map(without_lines, one.compiled))) for one in summaries]
    others = sorted(item for item in setup.digests.items() if item[0] not in variables)
    digest = hashlib.sha256(ascii((parts, others, setup.settings, setup.max_tasks)).encode()).hexdigest()
    return setup._replace(settings={**setup.settings, "kept": "kept-" + digest[:48]})  # nodes read 64 bytes of a name
