"""Speeds up AsyncResult.get for tasks that this program has sent. With Redis, their results arrive by themselves."""

import collections
import contextlib
import itertools
import json
from typing import Dict, Optional

from .._adapter import Record
from .._transport import shortcut
from .._values.failures import ClusterError
from . import _ids, _waiting
from ._client import Client, Refused
from ._outcomes import FINISHED

MAX_UNREAD = 100_000
FEW, MANY = 16, 2000  # tasks of one request; fewer are read one by one
MAX_BYTES = 8 << 20  # of the results of one request
GATHER = 0.02  # how long a request waits for those that have not finished, in seconds
PAUSE = 20  # results to read one by one after a request that has brought no others


class Unread:
    """The tasks whose AsyncResult the program still has, but has not read. Several threads may use it."""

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
                path = "/task/%s?omit_args=1&wait=%.3f" % (_ids.cluster_id(id), seconds)
                record = json.loads(shortcut.exchange(client.nodes, "GET", path) or "null")
            return record if record and record["status"] in FINISHED else None
        return None

    def read_ahead(self, client: Client, id: str) -> None:
        """Reads a task with the oldest others, because programs mostly get results in the order of their calls."""
        try:
            others = list(itertools.islice(self.ids, self.window))
        except RuntimeError:  # another thread has changed them
            return
        ids = {_ids.cluster_id(one): one for one in (id, *others)}
        count = size = 0
        for record in _waiting.finished(client, list(ids), GATHER, patience=0):
            one = ids[record["id"]]
            if self.ids.pop(one, False) is None and "status" in record:
                self.records[one] = record
                count, size = count + 1, size + len(repr(record["result"]))
            if size > MAX_BYTES:
                break
        self.window, self.pause = min(max(4 * count, FEW), MANY), 0 if count > 1 else PAUSE
