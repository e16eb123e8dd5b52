"""What a start of a program sends to its workers, apart from the arguments of calls. A model may depend on it."""

from __future__ import annotations

import json
from typing import Any, Dict

Start = Dict[str, object]  # by what each part is called in messages


def describe(request: Dict[str, Any], setup: Any = None) -> Start:
    """setup is that of a pool's request, if it has been read already."""
    variables = request.get("env", {})
    start: Start = {"the secret " + name: variables[name] for name in variables if name != "PYTASKS_TOKEN"}
    if "runs_code" not in request:
        settings = dict((request["args"] or {}).get("$settings") or {})
        parts = {"the variable " + key.replace(":", "."): value for key, value in settings.pop("values", {}).items()}
        parts["the command line, or a setting of a library"] = settings
        return {**start, **{name: json.dumps(part, default=content_of, sort_keys=True) for name, part in parts.items()}}
    from pytasks._executor.envelope import STABLE, blobs_of, unseal

    setup = setup or unseal(request["args"]["data"]).setup
    for (module, name), digest in setup.digests.items():
        if not module.startswith(STABLE):
            digest = setup.digests.get((STABLE + module, name), digest)
            start["the variable " + (module + "." + name).lstrip(".")] = digest
    start["the initializer, or an argument"] = setup.initializer and list(map(content_of, blobs_of(setup.initializer)))
    start["a setting of the process"] = setup.settings
    start["the count for max_tasks_per_child"] = setup.max_tasks and object()  # it never continues
    return start


def content_of(blob: Any) -> object:
    return blob if type(blob) is bytes else [blob.sha256, blob.name]


def difference(first: Start, second: Start) -> str:
    return next((name for name in {**first, **second} if first.get(name) != second.get(name)), "")
