# mypy: disable-error-code="import,misc"
"""The result backend for pytasks://. It keeps results in the records of the tasks."""

import collections
import contextlib
import json
import math
import time
from typing import Any, Callable, Deque, Dict, Iterable, Iterator, List, Optional, Tuple

from celery import states
from celery.backends.base import BaseBackend
from celery.exceptions import ImproperlyConfigured
from celery.result import ResultSet, result_from_tuple
from kombu.utils.functional import LRUCache

from .._adapter import Record
from .._base import runtime
from . import _attempt, _chords, _client, _groups, _internals, _messages, _outcomes, _publish, _waiting
from ._messages import KEY
from ._outcomes import Outcome

MAX_PROGRESS = 48 << 10  # bytes of a state that fit into the progress of a task, beside its history
MAX_HISTORY, MAX_IN_HISTORY = 10, 1 << 10  # states, and bytes of each
MESSAGE_TICK, MESSAGE_READS = 0.25, 20  # for on_message: how often to read states, in seconds, and how many
MAX_EAGER = 10_000  # results that a process with task_always_eager keeps

Meta = Dict[str, Any]
OnMessage = Optional[Callable[[Meta], object]]

eager_outcomes, sent_though_eager = LRUCache(MAX_EAGER), LRUCache(MAX_EAGER)  # by id, for all threads


class Backend(BaseBackend):
    supports_native_join = supports_autoexpire = is_async = True

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.target = _client.parse_url(self.url or "")
        self.unread = _waiting.Unread()

    @property
    def cluster(self) -> _client.Client:
        """The connection of the broker, unless the URL says more than pytasks://."""
        if not _client.uses_pytasks(self.app):
            raise ImproperlyConfigured(
                "the result backend pytasks:// reads the tasks of a cluster, so the broker must be pytasks://, too"
            )
        broker = _client.broker_of(self.app)
        if self.target == _client.Target():
            return broker
        return _client.client_of(self.url, bool(self.app.conf.broker_use_ssl))

    def __getattr__(self, name: str) -> Any:
        hint = _client.NOT_REDIS if name in ("client", "get", "set", "mget", "delete", "incr", "expire") else ""
        raise AttributeError("the result backend pytasks:// has no attribute %r%s" % (name, hint))

    def as_uri(self, include_password: bool = False) -> str:
        url = self.url or "pytasks://"
        url = "pytasks+" + url if url.startswith("http") else url
        return url if include_password else _client.hide_secrets(url)

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, kwargs)  # without the URL, because a pickled AsyncResult must hold no login

    def is_local(self, id: str) -> bool:
        """Reports whether an id has its result in this process. Unit tests must not need a cluster, but send_task
        ignores task_always_eager."""
        is_eager = not runtime.runtime.current() and bool(self.app.conf.task_always_eager)
        return is_eager and id not in sent_though_eager

    def on_task_call(self, producer: Any, task_id: str) -> None:
        if self.app.conf.task_always_eager:
            sent_though_eager[task_id] = True
        if not runtime.runtime.current():  # a task that waits has to lend its CPU
            self.unread.add(task_id)
        _internals.declare_once(producer)

    def remove_pending_result(self, result: Any) -> Any:
        """An AsyncResult calls this when it is ready, and when it is deleted."""
        self.unread.discard(result.id)
        return result

    def read(self, id: str) -> Tuple[Outcome, Optional[Record]]:
        if self.is_local(id):
            return eager_outcomes.get(id, _outcomes.NOTHING), None
        return _waiting.read(self.cluster, id)

    # ---- Storing ----

    def to_outcome(self, result: Any, state: str, traceback: Optional[str], request: Any) -> Outcome:
        """result has been through encode_result."""
        outcome = {"state": state, "result": _outcomes.dump_value(self, result)}
        if traceback:
            outcome["traceback"] = traceback
        children = self.current_task_children(request)
        if children:
            outcome["children"] = children
        if request and self.app.conf.result_extended:
            outcome["extended"] = _outcomes.dump_value(self, _internals.extended_fields(self, request))
        return outcome

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Optional[str] = None, request: Any = None, **_: Any
    ) -> None:
        if not task_id:
            raise ValueError("task_id must not be empty; a task that is called as a function has none")
        self.store(str(task_id), self.to_outcome(result, state, traceback, request), result)

    def store(self, id: str, outcome: Outcome, result: Any) -> None:
        attempt = _attempt.current()
        if self.is_local(id):
            eager_outcomes[id] = outcome
        elif attempt is None or id != attempt.id or attempt.replacement:
            called = {"called": attempt.called} if attempt and attempt.called else {}
            _publish.store(self.cluster, self.app, id, {**outcome, **called}, describe(result))
            if attempt:
                attempt.stored.add(id)
        elif attempt.outcome is None or attempt.outcome["state"] != states.SUCCESS:  # as in Redis, a success stays
            attempt.outcome = outcome
            if outcome["state"] not in (states.SUCCESS, states.FAILURE, states.RETRY, states.REVOKED):
                self.report(attempt, outcome, result)

    def report(self, attempt: _attempt.Attempt, outcome: Outcome, info: Any) -> None:
        """Shows a custom state as the progress of the running task."""
        number = attempt.history[-1]["number"][1] + 1 if attempt.history else 0
        numbered = {**outcome, "number": [attempt.number, number]}
        size = len(json.dumps(numbered))
        if size > MAX_PROGRESS:
            _publish.store(self.cluster, self.app, attempt.id, outcome, {})
        shown = {**numbered, "history": attempt.history} if size <= MAX_PROGRESS else _outcomes.NOTHING
        runtime.runtime.progress(fraction_of(info), str(outcome["state"]), {KEY: shown})
        kept = numbered if size <= MAX_IN_HISTORY else {"number": numbered["number"]}
        attempt.history = [*attempt.history[1 - MAX_HISTORY:], kept]

    def _forget(self, task_id: str) -> None:
        self.unread.discard(task_id)
        if self.is_local(task_id):
            eager_outcomes.pop(task_id, None)
            return
        id = _messages.cluster_id(task_id)
        for one in (id, _messages.id_beside(id, "state")):
            record = self.cluster.record(one, is_latest=True)
            if record is not None and (record["status"] in _outcomes.FINISHED or _publish.is_stored(record)):
                if not _publish.remove(self.cluster, record):
                    _client.log.warning("keeping the result of %s, because a chord or a workflow needs it", task_id)

    def _save_group(self, group_id: str, result: Any) -> Any:
        id = _messages.id_beside(group_id, "group")
        outcome = self.to_outcome(result.as_tuple(), states.SUCCESS, None, None)
        if self.is_local(id):
            eager_outcomes[id] = outcome
        elif _publish.put(self.cluster, self.app, id, outcome, {}, replace=True) is not None:
            raise _client.Refused("cannot save the group %s, because a task has the id %s" % (group_id, id))
        return result

    def _delete_group(self, group_id: str) -> None:
        self._forget(_messages.id_beside(group_id, "group"))

    # ---- Reading ----

    def _restore_group(self, group_id: str) -> Optional[Meta]:
        outcome, _ = self.read(_messages.id_beside(group_id, "group"))
        if "result" not in outcome:
            return None
        return {"result": result_from_tuple(_outcomes.load_value(self, outcome["result"]), self.app)}

    def _get_task_meta_for(self, task_id: str) -> Meta:
        attempt = _attempt.current()
        if attempt and attempt.outcome and str(task_id) == attempt.id:
            own, newer = attempt.outcome, None
            if own["state"] not in states.READY_STATES and attempt.history:  # as for AbortableTask.is_aborted
                newer = _waiting.state_from_outside(self.cluster, attempt.task_id, attempt.history[-1]["number"])
            return _outcomes.to_meta(self, task_id, newer[0] if newer else own)
        if attempt and str(task_id) == attempt.id:
            return self.to_meta(task_id, *_waiting.read(self.cluster, task_id, attempt.task_id))
        return self.to_meta(task_id, *self.read(task_id))

    def to_meta(self, id: str, outcome: Outcome, record: Optional[Record]) -> Meta:
        """Takes the fields of result_extended from the record if no worker could store them."""
        meta = _outcomes.to_meta(self, id, outcome, record)
        is_missing = meta["status"] in states.PROPAGATE_STATES and "name" not in meta
        if record and is_missing and self.app.conf.result_extended:
            meta.update(self.extended_fields(self.cluster.record(record["id"], with_args=True) or record))
        return meta

    def extended_fields(self, record: Record) -> Meta:
        names = [name for name, found in self.cluster.types().items() for one in found if one.name == record["type"]]
        if not names or "revoked" in record["tags"]:  # it only stands for a task, see _control.reserve
            return {}
        _, args, kwargs = _messages.call_of(self.app, record)
        options = _messages.options_of(record.get("args", {}).get(KEY) or {})
        return {
            "name": names[0], "args": args, "kwargs": kwargs, "retries": options.get("headers", {}).get("retries", 0),
            "queue": {**_messages.USUAL_DELIVERY, **options.get("delivery", {})}["routing_key"],
            "worker": "celery@" + record["node"] if "node" in record else None,
        }

    def wait_for_pending(
        self, result: Any, timeout: Optional[float] = None, on_message: OnMessage = None, on_interval: Any = None,
        callback: Any = None, propagate: bool = True, **_: Any,
    ) -> Any:
        """AsyncResult.get passes an on_interval that reads the results of all parents, to raise their errors. So this
        waits for the parents as well, and calls it when one has failed. The caller's own part of it runs only once."""
        self._ensure_not_eager()
        timeout = _waiting.limit_of(timeout)
        if result.id in self.unread and not on_message and result.parent is None:
            began = time.monotonic()
            record = self.unread.take(self.cluster, result.id, max(min(timeout or 1.0, 1.0), 0.001))
            if record and _outcomes.is_ready(outcome := _waiting.outcome_of(self.cluster, record)):
                _internals.set_meta(result, self.to_meta(result.id, outcome, record))
                return result.maybe_throw(propagate=propagate, callback=callback)
            timeout = timeout and max(timeout - (time.monotonic() - began), 0.001)
        parents = list(leaves(parents_of(result))) if propagate else []
        intervals = [on_interval] if on_interval else []

        def on_tick() -> None:
            while intervals:
                intervals.pop()()

        stream = self.resolve([result, *parents], timeout, on_message, on_tick, [result.id])
        with _groups.showing(self.cluster.nodes, parents_of(result), 1), contextlib.closing(stream):
            for done, meta in stream:
                if done is result:
                    break
                if meta["status"] in states.PROPAGATE_STATES and on_interval:
                    on_interval()
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(
        self, result: Any, timeout: Optional[float] = None, interval: float = 0.5, no_ack: bool = True,
        on_message: OnMessage = None, on_interval: Any = None,
    ) -> Iterator[Tuple[str, Any]]:
        self._ensure_not_eager()
        members = [member for member in result.results if not isinstance(member, ResultSet)]
        ids = [member.id for member in members]
        stream = self.resolve(members, _waiting.limit_of(timeout), on_message, on_interval, ids)
        with _groups.showing(self.cluster.nodes, [result]):
            for done, meta in stream:
                yield done.id, meta
                if on_interval:
                    on_interval()
        yield from ((member.id, list(member.results)) for member in result.results if isinstance(member, ResultSet))

    def get_many(
        self, task_ids: Iterable[str], timeout: Optional[float] = None, on_message: OnMessage = None,
        on_interval: Any = None, max_iterations: Optional[int] = None, **_: Any,
    ) -> Iterator[Tuple[str, Meta]]:
        if not max_iterations:
            members = ResultSet([self.app.AsyncResult(id, backend=self) for id in task_ids], app=self.app)
            return self.iter_native(members, timeout, on_message=on_message, on_interval=on_interval)
        metas = ((id, self.get_task_meta(id)) for id in task_ids)
        return ((id, meta) for id, meta in metas if meta["status"] in states.READY_STATES)

    def wait_for(self, task_id: str, timeout: Optional[float] = None, on_interval: Any = None, **_: Any) -> Meta:
        return dict(self.get_many([task_id], timeout, on_interval=on_interval))[task_id]

    def resolve(
        self, results: List[Any], timeout: Optional[float], on_message: OnMessage, on_tick: Any, shown: List[str]
    ) -> Any:
        """Yields each AsyncResult with its meta when it is ready. on_message gets the states of the ids in shown."""
        waiting: Dict[str, List[Any]] = {}
        for result in results:
            cached = _internals.cached_meta(result)
            if not cached and _outcomes.is_ready(eager_outcomes.get(result.id, _outcomes.NOTHING)):
                cached = _internals.set_meta(result, self.get_task_meta(result.id))
            if cached:
                yield result, cached
            else:
                waiting.setdefault(result.id, []).append(result)
        messages = Messages(self, on_message, shown)

        def tick() -> None:
            messages.look()
            if on_tick:
                on_tick()

        seconds = MESSAGE_TICK if on_message else 1.0 if on_tick else math.inf
        with contextlib.closing(_waiting.results(self.cluster, waiting, timeout, seconds, tick)) as stream:
            for id, outcome, record in stream:
                messages.send(id, outcome, record)
                for result in waiting[id]:
                    yield result, _internals.set_meta(result, self.to_meta(id, outcome, record))

    # ---- Chords ----

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        group_id, members = header_result_args
        _chords.begin(self, group_id, members, body)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        _chords.before_last_member(group_id)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        attempt = _attempt.current()
        if attempt is None:
            raise RuntimeError("add_to_chord works only in a task that a node of the cluster runs")
        attempt.added.append(_chords.shape_of(result))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        """Keeps a result for the chord if the task has not stored it."""
        attempt = _attempt.current()
        if attempt is None or request.id is None or request.id in attempt.stored:
            return
        if request.id != attempt.id or attempt.outcome is None or attempt.outcome["state"] not in states.READY_STATES:
            encoded = self.encode_result(result, state)
            self.store(request.id, {**self.to_outcome(encoded, state, None, None), "hidden": True}, encoded)


class Messages:
    """Passes each state of some tasks once to the on_message of a caller."""

    def __init__(self, backend: Backend, on_message: OnMessage, ids: List[str]) -> None:
        self.backend, self.on_message = backend, on_message
        self.latest: Dict[str, Any] = {id: ([-1], None) for id in ids} if on_message else {}  # number and outcome
        self.turns: Deque[str] = collections.deque(self.latest)

    def look(self) -> None:
        for _ in range(min(len(self.turns), MESSAGE_READS)):
            id = self.turns.popleft()
            if id in self.latest:
                self.turns.append(id)
                outcome, record = self.backend.read(id)
                if not _outcomes.is_ready(outcome):
                    self.send(id, outcome, record)

    def send(self, id: str, outcome: Outcome, record: Optional[Record]) -> None:
        if id not in self.latest or self.on_message is None:
            return
        for one in [*outcome.get("history", ()), outcome]:
            number, last = self.latest[id]
            if "result" in one and (one["number"] > number if "number" in one else one != last):
                self.latest[id] = (one["number"], last) if "number" in one else (number, one)
                self.on_message(_outcomes.to_meta(self.backend, id, one, record))
        if _outcomes.is_ready(outcome):
            del self.latest[id]


def parents_of(result: Any) -> Iterator[Any]:
    while result.parent is not None:
        result = result.parent
        yield result


def leaves(results: Iterable[Any]) -> Iterator[Any]:
    for result in results:
        yield from leaves(result.results) if isinstance(result, ResultSet) else [result]


def describe(result: Any) -> Dict[str, str]:
    """Returns the type and the message of an exception that has been through encode_result."""
    if isinstance(result, BaseException):
        return {"type": type(result).__name__, "message": str(result)}
    if not isinstance(result, dict) or "exc_type" not in result:
        return {}
    args = result.get("exc_message", ())
    parts = args if isinstance(args, (list, tuple)) else [args]
    return {"type": str(result["exc_type"]), "message": ", ".join(map(str, parts))}


def fraction_of(info: Any) -> float:
    """Returns the progress for the dashboard, if a state has the fields from the manual of Celery."""
    try:
        fraction = float(info["current"]) / float(info["total"])
    except (ArithmeticError, LookupError, TypeError, ValueError):
        return 0.0
    return min(max(fraction, 0.0), 1.0) if math.isfinite(fraction) else 0.0
