"""Decides how much a template loads. taskpacks/internal/workers/template.go is the node's side.

It is started for a stage:

    globals     the script, and the global variables of a pool's first call
    script      the script alone
    libraries   the libraries that the script imports before it does anything else
    a number    so many of those

If a fork would not be safe after that, this process becomes an ordinary worker, so its work is not lost. It names the
stage for the next template."""

from __future__ import annotations

import gc
import json
import os
import time
from typing import Any, Optional, Tuple

from pytasks._values.plain import to_json

from ..calls import protocol
from ..checks import slow_start
from . import child, libraries
from .hazards import Hazards

# What most first calls would import in each worker.
SHARED_MODULES = ("_pytasks_runner.checks.denied", "_pytasks_runner.checks.missed_files")

Refusal = Tuple[str, str]  # why, and the next stage


def serve(worker: Any) -> float:
    """Returns in a process that is to run calls: this one, or a fork. The result is how many seconds were not spent on
    its start."""
    settings, pack = json.loads(os.environ.pop("_PYTASKS_FORK")), worker.pack
    forker, stage = child.Forker(worker, settings["home"]), settings["stage"]
    report = {"why": "", "stage": stage}
    if stage in ("globals", "script") and pack.folder_copy and pack.folder_copy.has_own_paths():
        report = {"why": "each worker has the folder at another path on this node", "stage": "libraries"}
    hazards = Hazards(pack, settings["home"], settings["tmp"])
    with hazards.questions.watching():
        refusal = load(pack, report["stage"], hazards) if forker.libc else ("this Python lacks ctypes", "")
    worker.channel.write('{"loaded":true}')
    frame = worker.channel.read()
    if frame is None:
        raise SystemExit
    worker.stack_thread.join()  # the node has told it to end
    refusal = refusal or finish(worker, frame, report["stage"], hazards)
    hazards.random.stop()
    if refusal:
        report = {"why": refusal[0], "stage": refusal[1]}
    else:
        forker.prepare()
        pack.modules.settle()
        loaded = time.monotonic() - slow_start.waited_for_cpu()
    worker.channel.write(to_json({"template": dict(report, forks=not refusal)}))
    if refusal:
        forker.give_up()
        return 0.0
    gc.freeze()  # otherwise, the first collection in each worker would copy the pages of all objects
    forker.serve()
    hazards.random.renew()
    return time.monotonic() - loaded


def load(pack: Any, stage: str, hazards: Hazards) -> Optional[Refusal]:
    if stage in ("globals", "script"):
        pack.load()
        why = hazards.find()
        return (why, "libraries") if why else None
    pack.follow_caller()
    for count, name in enumerate(libraries.import_leading(pack, None if stage == "libraries" else int(stage))):
        why = hazards.find()
        if why:
            return "%s, from the import of %s on" % (why, name), str(count)
        hazards.imports = count + 1
        gc.freeze()  # the next search takes only new objects
    return None


def finish(worker: Any, frame: bytes, stage: str, hazards: Hazards) -> Optional[Refusal]:
    """frame is the request of the call that has started this template."""
    for name in SHARED_MODULES:
        __import__(name)
    why = hazards.try_fork()
    if why and worker.pack.is_loaded:
        return why, "libraries"
    if why:
        return why, str(hazards.imports // 2) if hazards.imports else ""
    if stage == "globals" and worker.pack.has_calls:
        from ..adapters.executor import share_variables

        request = protocol.read_request(frame)
        hazards.mapped_inputs = set(request.get("files", ()))
        why = share_variables(worker, request, lambda: hazards.find(with_generators=False) or hazards.try_fork())
    return (why, "script") if why else None
