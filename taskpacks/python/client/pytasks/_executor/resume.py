"""Gives the calls of an Executor their keys for a named run, and takes their results from earlier starts."""

from __future__ import annotations

import hashlib
import itertools
import pickle
import sys
from typing import Any, List, Optional, Sequence

from .._engine.calls import Call
from .._runs.earlier import Earlier
from .envelope import Answer, Failure, Part
from .jobs import Calls, Code
from .live import cut
from .pickling import PROTOCOL, Parcel


def digest_of(parcel: Optional[Parcel]) -> bytes:
    """It is the same whether a blob travels inside the task or as a file."""
    if parcel is None:
        return b""
    blobs = {id(blob): blob for blob in (*parcel.segments, *(blob for blob, _, _ in parcel.buffers))}
    known = {
        at: hashlib.sha256(blob).hexdigest() if type(blob) is bytes else blob.json["$file"]
        for at, blob in blobs.items()
    }
    described = (
        [known[id(blob)] for blob in parcel.segments], [(known[id(blob)], *rest) for blob, *rest in parcel.buffers],
        [(file.json["$file"], file.json.get("name")) for file in parcel.files], sorted(parcel.versions.items()),
    )
    return hashlib.sha256(repr(described).encode()).digest()


def add_keys(earlier: Earlier, job: Calls, calls: List[Call]) -> None:
    """A key covers the program's code and variables, the initializer, the function and the arguments. With a
    chunksize, it is that of a whole chunk: its calls share objects, so each may depend on those before it."""
    code: Any = None
    chunk: Any = None
    common = shared = b""
    for _, group in itertools.groupby(calls, lambda call: call.number // job.calls_per_key):
        unit, described = list(group), []
        for call in unit:
            if call.code is not code:
                code, common = call.code, digest_of_code(job, call.code)
            if type(call.arguments) is Part:
                if call.arguments.chunk is not chunk:
                    chunk, shared = call.arguments.chunk, digest_of(call.arguments.chunk)
                own = b"part %s %d" % (shared, call.arguments.position)
            elif type(call.arguments) is Parcel:
                own = b"parcel " + digest_of(call.arguments)
            else:
                own = pickle.dumps(call.arguments, PROTOCOL)
            described.append(b"%s %d %d %s" % (common, call.number % job.calls_per_key, len(own), own))
        key = earlier.key_for(b"".join(described))
        for call in unit:
            call.key = key


def digest_of_code(job: Calls, code: Code) -> bytes:
    setup = code.setup
    return hashlib.sha256(repr((
        code.pack, code.release, digest_of(setup.variables), digest_of(setup.initializer), setup.settings,
        digest_of(job.function), job.keywords, job.fresh, job.calls_per_key, *code.folder_key,
    )).encode()).digest()


def usable_part(earlier: Earlier, answer: Optional[Answer], calls: List[Call], positions: Sequence[int]) -> Answer:
    """Returns an answer with the values of the first calls that have succeeded in an earlier task. The calls without a
    value lose their place, so they are sent again."""
    values = answer.values if answer else []
    for call, position in zip(calls, positions):
        if position >= len(values) or type(values[position]) is Failure:
            earlier.forget(call.key)
    usable = list(positions[:len(list(itertools.takewhile(lambda call: call.key in earlier.places, calls)))])
    if answer is None or not usable:
        return Answer([], 0.0, [], {})
    sizes = answer.notes.get("printed", ())  # after each call; the last one gets the rest

    def before(position: int) -> int:
        return int(sizes[position - 1]) if 0 < position < len(sizes) else sys.maxsize if position else 0

    spans = [usable] if usable == list(range(usable[0], usable[-1] + 1)) else [[position] for position in usable]
    output = [part for span in spans for part in cut(answer.output, before(span[0]), before(span[-1] + 1))]
    return Answer([values[position] for position in usable], 0.0, output, {} if usable[0] else answer.notes)
