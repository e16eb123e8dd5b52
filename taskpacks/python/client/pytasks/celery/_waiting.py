# mypy: disable-error-code="import"
"""Waits for the results of tasks, in the caller's thread and on one connection."""

import collections
import contextlib
import itertools
import json
import math
import time
from typing import Any, Callable, Dict, Generator, Iterable, Iterator, List, Optional, Tuple

import celery
from celery.exceptions import TimeoutError

from .._adapter import Record
from .._base import runtime
from .._transport import shortcut
from .._transport.backoff import STREAM_PATIENCE, Backoff
from .._transport.finished import MAX_IDS, FinishedTasks
from .._values.failures import ClusterError
from . import _messages, _outcomes, _publish
from ._client import Client, Refused, refused
from ._outcomes import FINISHED, Outcome

MAX_BESIDE = 100  # tasks for which a wait also notices a result from outside
LONGEST_REQUEST = 60.0  # seconds; between requests, the client renews its token
LOOK_AGAIN = 1.0  # seconds between reads for a task that has finished without a result

# For Unread.
MAX_UNREAD = 100_000
FEW, MANY = 16, 2000  # tasks of one request; fewer are read one by one
MAX_BYTES = 8 << 20  # of the results of one request
GATHER = 0.02  # how long a request waits for those that have not finished, in seconds
PAUSE = 20  # results to read one by one after a request that has brought no others


def limit_of(timeout: Optional[float]) -> Optional[float]:
    """Returns the timeout for the functions of this file, which take 0 for no limit, as Celery did before 5.7. Since
    then, 0 means to look once."""
    return 0.001 if timeout == 0 and celery.VERSION[:2] >= (5, 7) else timeout


def read(client: Client, celery_id: str, id: str = "") -> Tuple[Outcome, Optional[Record]]:
    """Returns the current outcome for an id, and the task that has it. id is that of the task, if it is an alias."""
    id = id or _messages.cluster_id(celery_id)
    outcome, record = read_one(client, id)
    if "follows" in outcome:
        return read(client, celery_id, outcome["follows"])
    if _outcomes.is_ready(outcome):
        return outcome, record
    position = _outcomes.position(outcome, record) if record and "result" in outcome else []
    return state_from_outside(client, id, position) or (outcome, record)


def state_from_outside(client: Client, id: str, position: List[int]) -> Optional[Tuple[Outcome, Record]]:
    """Returns what somebody else has stored for a task, unless the task's own state at a position is newer."""
    outcome, record = read_one(client, _messages.id_beside(id, "state"))
    return (outcome, record) if record and outcome.get("over", []) >= position else None


def read_one(client: Client, id: str) -> Tuple[Outcome, Optional[Record]]:
    record = client.record(id)
    if record is not None and _publish.is_stored(record) and record["status"] != "SUCCESS":
        record = client.record(id, with_args=True)  # it need not have run yet
        return (_publish.outcome_of(record), record) if record else (_outcomes.NOTHING, None)
    return (_outcomes.of_record(record), record) if record else (_outcomes.NOTHING, None)


def outcome_of(client: Client, record: Record) -> Outcome:
    """Returns the outcome of a finished task. One that only holds a result is cancelled to make room for another."""
    is_cancelled = record["status"] == "REVOKED" and _publish.is_stored(record)
    return read_one(client, record["id"])[0] if is_cancelled else _outcomes.of_record(record)


def finished(client: Client, ids: List[str], seconds: float, patience: float, query: str = "") -> Iterator[Record]:
    """Yields tasks as they finish, for some seconds. It raises a ConnectionError if the answer ends too early."""
    nodes = client.nodes
    query = "?timeout=%.3f%s" % (max(seconds, 0.001), query)
    try:
        nodes.keep_token_valid()
        answer = FinishedTasks(nodes, ids, query, seconds, patience, is_plain=True)
    except ClusterError as err:
        raise refused(err) from None
    with contextlib.closing(answer.response):
        for tasks in answer:
            if not answer.left or answer.has_timed_out:
                list(answer.lines)  # keeps the connection for the next request, also if the caller stops reading
            yield from (record for record, _ in tasks)
    if answer.left and not answer.has_timed_out:
        nodes.avoid(answer.response.address)
        raise ConnectionError("the node has not sent all results")


def records(
    client: Client, ids: Iterable[str], timeout: Optional[float] = None, tick: float = math.inf, query: str = ""
) -> Generator[Optional[Record], None, None]:
    """Yields tasks as they finish, and None each time that tick seconds have passed. It ends after the last task, or
    raises Celery's TimeoutError."""
    left = dict.fromkeys(ids)
    end, next_tick = time.monotonic() + (timeout or math.inf), time.monotonic() + tick
    backoff = Backoff()
    while left:
        now = time.monotonic()
        seconds, patience = min(end - now, next_tick - now, LONGEST_REQUEST), min(end - now, STREAM_PATIENCE)
        window = list(itertools.islice(left, MAX_IDS))
        try:
            # A node that had no time to look would say that a finished task has not finished.
            for record in finished(client, window, max(seconds, 0.1), max(patience, 0), query):
                del left[record["id"]]
                backoff.reset()
                yield record
        except ConnectionError:
            if not backoff.reconnect():
                raise Refused("the result did not arrive: the connection to the cluster breaks every time") from None
        if left and time.monotonic() >= end:
            raise TimeoutError("The operation timed out.")
        if left and time.monotonic() >= next_tick:
            next_tick = time.monotonic() + tick
            yield None


def results(
    client: Client, celery_ids: Iterable[str], timeout: Optional[float], tick: float, on_tick: Callable[[], None]
) -> Generator[Tuple[str, Outcome, Optional[Record]], None, None]:
    """Yields the ids, outcomes and tasks as they get their results. The tasks need not exist yet."""
    ids = {_messages.cluster_id(id): id for id in celery_ids}
    end = time.monotonic() + (timeout or math.inf)
    without_result: Dict[str, Any] = {}
    beside: Dict[str, str] = {}  # for results that are stored from outside of unfinished tasks
    is_slow = False
    with runtime.waiting():
        while ids:
            left = timeout and max(end - time.monotonic(), 0.001)
            with contextlib.closing(records(client, [*ids, *beside], left, tick, "&missing=wait")) as stream:
                for record in stream:
                    if record is None:
                        on_tick()
                        if not is_slow and len(ids) <= MAX_BESIDE:  # with these ids, no answer ends by itself
                            is_slow, beside = True, {_messages.id_beside(id, "state"): id for id in ids}
                            break
                    elif "status" not in record:
                        raise Refused(record["message"])
                    elif record["id"] in beside:
                        id = beside.pop(record["id"])
                        outcome, record = read(client, id, id)
                        if _outcomes.is_ready(outcome) and id in ids:
                            yield ids.pop(id), outcome, record
                    elif record["id"] in ids and _outcomes.is_ready(outcome := outcome_of(client, record)):
                        yield ids.pop(record["id"]), outcome, record
                    elif record["id"] in ids:
                        without_result[ids.pop(record["id"])] = None
                    if is_slow and not ids:
                        break
        # A task that raises Ignore may get its result from elsewhere. No request can wait for that.
        while without_result:
            for id in list(without_result):
                outcome, record = read(client, id)
                if _outcomes.is_ready(outcome):
                    del without_result[id]
                    yield id, outcome, record
            if without_result:
                if time.monotonic() >= end:
                    raise TimeoutError("The operation timed out.")
                time.sleep(max(0, min(LOOK_AGAIN, end - time.monotonic())))
                on_tick()


class Unread:
    """The tasks whose AsyncResult the program still has, but has not read. Several threads may use it.

    It speeds up AsyncResult.get for tasks that this program has sent. With Redis, their results arrive by
    themselves."""

    def __init__(self) -> None:
        self.ids: "collections.OrderedDict[str, None]" = collections.OrderedDict()  # oldest first
        self.records: Dict[str, Record] = {}  # of those that have arrived
        self.window, self.pause = FEW, 0

    def add(self, id: str) -> None:
        self.records.pop(id, None)
        self.ids[id] = None
        if len(self.ids) > MAX_UNREAD:
            self.ids.popitem(last=False)

    def discard(self, id: str) -> None:
        self.ids.pop(id, None)
        self.records.pop(id, None)

    def __contains__(self, id: str) -> bool:
        return id in self.ids or id in self.records

    def take(self, client: Client, id: str, seconds: float) -> Optional[Record]:
        """Returns a task if it finishes within seconds. Otherwise, or after an error, the caller waits as usual."""
        with contextlib.suppress(ClusterError, Refused, ConnectionError):
            self.pause -= 1
            if id not in self.records and len(self.ids) >= FEW and self.pause < 0:
                self.read_ahead(client, id)
            record = self.records.pop(id, None)
            if record is None:
                path = "/task/%s?omit_args=1&wait=%.3f" % (_messages.cluster_id(id), seconds)
                record = json.loads(shortcut.exchange(client.nodes, "GET", path) or "null")
            return record if record and record["status"] in FINISHED else None
        return None

    def read_ahead(self, client: Client, id: str) -> None:
        """Reads a task with the oldest others, because programs mostly get results in the order of their calls."""
        try:
            others = list(itertools.islice(self.ids, self.window))
        except RuntimeError:  # another thread has changed them
            return
        ids = {_messages.cluster_id(one): one for one in (id, *others)}
        count = size = 0
        for record in finished(client, list(ids), GATHER, patience=0):
            one = ids[record["id"]]
            if self.ids.pop(one, False) is None and "status" in record:
                self.records[one] = record
                count, size = count + 1, size + len(repr(record["result"]))
            if size > MAX_BYTES:
                break
        self.window, self.pause = min(max(4 * count, FEW), MANY), 0 if count > 1 else PAUSE
