"""Lets calls run without the argument $settings where the cluster does not take it, as the first releases did."""

from __future__ import annotations

import os
import re
from typing import Any

from .._base.json_text import loads
from .._base.notices import tell
from .._values.failures import ClusterError
from .._values.plain import dump

KEY = "$settings"


def advice_for(nodes: Any) -> str:
    return str(nodes.remedy[:1].lower() + nodes.remedy[1:])


def explain(type: str, settings: dict[str, Any], advice: str) -> None:
    """Names the variables that a call does not get."""
    names = [key.partition(":")[2] for key in settings.get("values", ())]
    if "again" in settings:
        names += settings["again"]["environment"]
    if "argv" in settings or settings.get("again", {}).get("argv"):
        names.append("sys.argv")
    for name in names or ["a setting of this program"]:
        tell("%s uses %s, which may differ on the cluster: pass it as an argument, or %s" % (
            type.rpartition(".")[2], name, advice,
        ))


def post_again(nodes: Any, path: str, body: bytes, headers: dict[str, str], divisible: bool, err: ClusterError) -> Any:
    """Sends refused tasks or a workflow again, without the settings that the caller may not send."""
    request, removed = loads(body), []
    calls = [call for call in request.get("tasks") or request.get("steps") or () if KEY in call.get("args", ())]
    while True:
        # A task may send settings to its own release. For a token that is not valid, the cluster names no type.
        named = re.search(r"This call of (\S+) sets variables", str(err))
        refused = [call for call in calls if (call["type"] == named[1] if named else err.status == 401)]
        if not refused:
            raise err
        removed += [(call["type"], call["args"].pop(KEY)) for call in refused]
        calls = [call for call in calls if KEY in call["args"]]
        headers = {**headers, "Idempotency-Key": "py-" + os.urandom(16).hex()}
        try:
            answer = nodes.request_once("POST", path, dump(request).encode(), headers, 0, divisible)
        except ClusterError as again:
            err = again
            continue
        for type, settings in removed:
            explain(type, settings, "ask an administrator for the scope packs:write")
        return answer
