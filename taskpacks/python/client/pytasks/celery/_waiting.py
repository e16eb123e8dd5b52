# mypy: disable-error-code="import"
"""Waits for the results of tasks, in the caller's thread and on one connection."""

import contextlib
import itertools
import json
import math
import time
from typing import Any, Callable, Dict, Generator, Iterable, Iterator, List, Optional, Tuple

from celery.exceptions import TimeoutError

from .._adapter import PLAIN, Record
from .._base import runtime
from .._transport import backoff as _backoff
from .._values.failures import ClusterError
from . import _ids, _outcomes, _publish
from ._client import Client, Refused, refused
from ._outcomes import Outcome

MAX_IDS = 10_000  # of one request
MAX_BESIDE = 100  # tasks for which a wait also notices a result from outside
LONGEST_REQUEST = 60.0  # seconds; between requests, the client renews its token
LOOK_AGAIN = 1.0  # seconds between reads for a task that has finished without a result


def read(client: Client, celery_id: str, id: str = "") -> Tuple[Outcome, Optional[Record]]:
    """Returns the current outcome for an id, and the task that has it. id is that of the task, if it is an alias."""
    id = id or _ids.cluster_id(celery_id)
    outcome, record = read_one(client, id)
    if "follows" in outcome:
        return read(client, celery_id, outcome["follows"])
    if _outcomes.is_ready(outcome):
        return outcome, record
    position = _outcomes.position(outcome, record) if record and "result" in outcome else []
    return state_from_outside(client, id, position) or (outcome, record)


def state_from_outside(client: Client, id: str, position: List[int]) -> Optional[Tuple[Outcome, Record]]:
    """Returns what somebody else has stored for a task, unless the task's own state at a position is newer."""
    outcome, record = read_one(client, _ids.beside(id, "state"))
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
    path = "/tasks/wait?timeout=%.3f%s" % (max(seconds, 0.001), query)
    try:
        nodes.keep_token_valid()
        response = nodes.open("POST", path, json.dumps({"ids": ids}).encode(), PLAIN, seconds, patience)
    except ClusterError as err:
        raise refused(err) from None
    left, batches = len(ids), response.lines()
    try:
        for lines in batches:
            records = [json.loads(line) for line in lines if line]
            left -= sum("id" in record for record in records)
            is_over = not left or any(record.get("code") == "unfinished" for record in records)
            if is_over:
                list(batches)  # keeps the connection for the next request
            yield from (record for record in records if "id" in record)
            if is_over:
                return
    finally:
        response.close()
    nodes.avoid(response.address)
    raise ConnectionError("the node has not sent all results")


def records(
    client: Client, ids: Iterable[str], timeout: Optional[float] = None, tick: float = math.inf, query: str = ""
) -> Generator[Optional[Record], None, None]:
    """Yields tasks as they finish, and None each time that tick seconds have passed. It ends after the last task, or
    raises Celery's TimeoutError."""
    left = dict.fromkeys(ids)
    end, next_tick = time.monotonic() + (timeout or math.inf), time.monotonic() + tick
    backoff = _backoff.Backoff()
    while left:
        now = time.monotonic()
        seconds, patience = min(end - now, next_tick - now, LONGEST_REQUEST), min(end - now, _backoff.STREAM_PATIENCE)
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
    ids = {_ids.cluster_id(id): id for id in celery_ids}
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
                            is_slow, beside = True, {_ids.beside(id, "state"): id for id in ids}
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
