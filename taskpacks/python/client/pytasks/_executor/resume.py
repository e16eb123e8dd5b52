"""Gives the calls of an Executor their keys for a named run, and takes their results from earlier starts."""

from __future__ import annotations

import hashlib
import itertools
import pickle
import sys
import types
from typing import Any, Dict, List, Optional, Sequence

from .. import stored
from .._engine.calls import Call
from .._program.pickling import PROTOCOL, Parcel, Pickled, find_cloudpickle, is_atom
from .._program.script import _scripts
from .._program.values import is_namespace
from .._runs.earlier import Earlier
from .._runs.summary import Summary, summarize
from .envelope import Answer, Failure, Part, Setup
from .joblib_worker import run_batch
from .jobs import Calls, weight_of
from .live import cut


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


def summary_of(values: Sequence[Any], pickled: Optional[Pickled] = None) -> Summary:
    """Call it when the values have been sent, so that their Files have digests."""
    if values[0] is run_batch:
        # Each import may add a filter for warnings, and only the first batches are watched.
        settings = values[1]._replace(filters=[one for one in values[1].filters if one[0] == "error"])
        values = [tuple(settings), values[2], *values[4:]]
    head = pickled.head if pickled else None
    if head is not None and head.summaries is None:
        head.summaries = dict.fromkeys(head.memo.copy())
    hashed = {
        (id(view.obj), size): blob.json["$file"]
        for one in (head, pickled) if one for view, (blob, _, size) in zip(one.buffers, one.placed)
        if type(blob) is not bytes and not blob.is_ephemeral and blob.file.size == size
        and memoryview(view.obj).nbytes == size  # two parts of one object may have the same size
    }
    inputs, shared = pickled.inputs if pickled else {}, head.summaries if head else {}
    return summarize(list(values), inputs, shared, find_cloudpickle, hashed)


def summarize_setup(tracker: Any, setup: Setup, connected: Any) -> Dict[Any, Summary]:
    """Returns the variables for a Basis, as they have just been pickled. connected is their Connected."""
    from .._runs.basis import PROCESS

    found: Dict[Any, Summary] = {}
    known, tracker.summaries = tracker.summaries, {}
    names = {**{id(value): name for name, value in connected.values.items() if not is_atom(value)}, **connected.named}
    for (module, name), value in connected.values.items():
        parts = {(module, name): value}
        if module in stored.OPTIONS.values():
            parts = {("", PROCESS): [sorted(setup.settings["threads"].items()), value]}
        elif module in ("", "sys"):
            parts = {("", "sys.argv"): value[1:]} if module else {("", "the environment variable " + name): value}
        elif is_namespace(value):
            parts = {(module, name + " " + key): item for key, item in vars(value).items()}
        # Code can tell with "is" which other variables have the same objects.
        same = [(at, names[key]) for at, key in enumerate(connected.parts[module, name]) if key in names]
        for label, part in parts.items():
            key = label, setup.digests[module, name], repr(same)
            found[label] = tracker.summaries[key] = known.get(key) or summary_of([same, part])
    found["", "the initializer"] = tracker.initializer_summary or Summary(digest_of(setup.initializer))
    return found


def add_keys(earlier: Earlier, job: Calls, calls: List[Call], tracker: Any, has_one_worker: bool) -> None:
    """With a chunksize, a key is that of a whole chunk: its calls share objects, so each may depend on those before."""
    from .._runs.basis import Basis  # only named runs need the analysis

    function = job.summary or Summary()
    common = ascii((function.digest, job.keywords, job.fresh, job.calls_per_key)).encode()
    for _, group in itertools.groupby(calls, lambda call: call.number // job.calls_per_key):
        unit, used, described = list(group), Summary().take(function), [common]
        for call in unit:
            own = summarize(call.arguments) if type(call.arguments) is tuple else call.draft or Summary()
            used.take(own)
            described.append(b"%d %d %s" % (call.number % job.calls_per_key, len(own.digest), own.digest))
        code, paths, used.paths = unit[-1].code, used.paths, set()
        # Code of the pool's other calls may be in an input, or may have left something in the worker.
        if unit[0].inputs or has_one_worker or tracker.initializer and not tracker.initializer_summary:
            used.named.update((id(obj), obj) for obj in list(tracker.objects.values()))
        script = _scripts.get(code.release)
        more = ("the folder", code.folder_key), ("the pack", None if script else code.release)
        basis = earlier.basis(
            (code.release, more, *code.summaries.values(), *map(identity, used.named.values()), *used.compiled),
            lambda: Basis(script, used, code.summaries, earlier.libraries, more),
        )
        draft = earlier.draft(basis, b"".join(described), paths, weight_of(unit), job.type_for(unit[0]), code.release)
        if earlier.has_old_keys and not code.folder_key:
            draft = draft._replace(old=earlier.numbered(b"".join(describe_old(job, call) for call in unit)))
        key = draft.exact if unit[0].inputs else earlier.key_for(draft)
        for call in unit:
            call.key, call.marks, call.draft = key, basis.keys, draft if call.inputs else None


def identity(obj: Any) -> object:
    """A loop may create any number of closures from the same code."""
    return id(obj.__code__ if isinstance(obj, types.FunctionType) and "<" in obj.__qualname__ else obj)


def describe_old(job: Calls, call: Call) -> bytes:
    """Returns what release 0.4.0 has made the key of a call from."""
    code, setup, arguments = call.code, call.code.setup, call.arguments
    common = hashlib.sha256(repr((
        code.pack, code.release, digest_of(setup.variables), digest_of(setup.initializer), setup.settings,
        digest_of(job.function), job.keywords, job.fresh, job.calls_per_key,
    )).encode()).digest()
    if type(arguments) is Part:
        own = b"part %s %d" % (digest_of(arguments.chunk), arguments.position)
    else:
        own = b"parcel " + digest_of(arguments) if type(arguments) is Parcel else pickle.dumps(arguments, PROTOCOL)
    return b"%s %d %d %s" % (common, call.number % job.calls_per_key, len(own), own)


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
