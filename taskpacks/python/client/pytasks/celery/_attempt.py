"""What the transport and the backend know of the task that runs in this worker, and how its attempt ends.

A task keeps these fields of its envelope between attempts:

    plain           the call is not from Celery, so the result must be readable without it
    round           the last attempt in which the task has sent itself again, as Task.retry does
    added           the ids that it has added to its chord
    follows         the id of its replacement, whose outcome becomes its own"""

import collections
import hashlib
import os
from typing import Any, Counter, Dict, List, Mapping, Optional, Set

from .._base import runtime
from ._messages import cluster_id

running: Dict[str, "Attempt"] = {}  # by the id in the cluster


class Attempt:
    """An attempt of a task. As a context manager, it is what current returns, also in the threads of the task."""

    def __init__(self, envelope: Mapping[str, Any], task_id: str = "") -> None:
        """task_id is the task in the cluster on whose behalf this one acts. The default is the running task."""
        call = runtime.current()
        self.call_id, self.number = call.id, call.attempt
        self.task_id = task_id or call.id
        self.id: str = envelope.get("id", self.task_id)  # in Celery
        self.envelope = envelope
        self.aliases: Dict[str, str] = dict(envelope.get("aliases", ()))
        self.added: List[Any] = list(envelope.get("added", ()))
        self.outcome: Optional[Dict[str, Any]] = None  # the latest that the task has stored for itself
        self.history: List[Dict[str, Any]] = []  # the states that it has reported before
        self.stored: Set[str] = set()  # the other ids for which it has stored something
        self.called: List[str] = []  # digests of the errbacks of the chord that it fails
        self.next_message: Any = None  # the one with which it has sent itself again
        self.sent: Counter[str] = collections.Counter()  # by id

    def __enter__(self) -> "Attempt":
        running[self.call_id] = self
        return self

    def __exit__(self, *_: object) -> None:
        del running[self.call_id]

    @property
    def replacement(self) -> Optional[str]:
        """The id in the cluster of the task that this one has replaced itself with."""
        return self.aliases.get(self.id)

    def key_for(self, id: str) -> str:
        """Returns the key of the next message with an id. A repeated attempt has the same keys as the first."""
        self.sent[id] += 1
        parts = self.task_id, self.envelope.get("key"), self.envelope.get("round", 0), id, self.sent[id]
        return hashlib.blake2b(ascii(parts).encode(), digest_size=8).hexdigest()


def current() -> Optional[Attempt]:
    call = runtime.runtime.current() if running else None
    return running.get(call.id) if call else None


def new_key(id: str) -> str:
    attempt = current()
    return attempt.key_for(id) if attempt else os.urandom(8).hex()


def target_of(celery_id: object) -> str:
    """Returns the id in the cluster of the task that provides the result for an id."""
    attempt = current()
    return attempt and attempt.aliases.get(str(celery_id)) or cluster_id(celery_id)


def inherited_aliases(celery_id: str) -> Dict[str, str]:
    """Returns the aliases for a new task. If it is a replacement, its own alias has served its purpose."""
    attempt = current()
    return {id: alias for id, alias in attempt.aliases.items() if id != celery_id} if attempt else {}


class Ended(Exception):
    """Ends an attempt with an error frame. Celery has already logged and reported its cause."""

    def __init__(self, frame: Dict[str, Any]) -> None:
        super().__init__("%s: %s" % (frame["type"], frame["message"]))
        self._pytasks_frame = frame
