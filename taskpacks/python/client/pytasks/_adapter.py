"""What the adapters for Celery and django.tasks share. It imports neither library."""

from __future__ import annotations

import hashlib
import inspect
import json
import logging
import time
from typing import Any, Callable, Dict, Iterator, List, Mapping, NamedTuple, Optional, Set

from ._api import cluster
from ._api.task import is_labels
from ._base.signature import signature
from ._transport.nodes import PLAIN

KEEP_TYPES = 60  # seconds; a submission also tells when its pack has changed
NO_TIME_LIMIT = 10 * 365 * 24 * 3600  # the longest timeout that the cluster accepts, in seconds
MAX_TAG = 64
ANY = {"kind": "any"}
KEYWORDS = {"name": "**", "type": {"kind": "dict", "of": ANY}, "variadic": "kwargs"}

Record = Dict[str, Any]  # a task, as the API sends it
Call = Mapping[str, Any]  # the parameters of a task, see describe_call

own_cluster = cluster.Cluster()  # of the running task, whatever the application has passed to pytasks.connect


class TaskType(NamedTuple):
    name: str  # in the cluster
    release: str
    meta: Dict[str, Any]

    @property
    def pack(self) -> str:
        return self.name.partition(".")[0]


class Client:
    """A cluster, and its task types of one adapter. All threads may share it, and it keeps working after a fork."""

    name_field = ""  # the field of a type's meta with the name that the library uses
    log = logging.getLogger("pytasks")

    def __init__(self) -> None:
        self.known: Dict[str, List[TaskType]] = {}  # by their names in the library
        self.known_until = 0.0
        self.warned: Set[str] = set()

    @property
    def nodes(self) -> Any:
        """The pytasks._transport.nodes.Nodes for the next request. In a worker, each task has its own token."""
        raise NotImplementedError

    def request(self, method: str, path: str, body: Any = None, patience: Optional[float] = None) -> Any:
        data = None if body is None else json.dumps(body, separators=(",", ":")).encode()
        return json.loads(self.nodes.read(method, path, data, PLAIN, patience=patience))

    def record(self, id: str, with_args: bool = False, is_latest: bool = False) -> Optional[Record]:
        """Returns a task, or None. Without is_latest, it may be a moment old."""
        query = "omit_args=%d%s" % (not with_args, "&consistency=linearizable" if is_latest else "")
        try:
            record: Record = self.request("GET", "/task/%s?%s" % (id, query))
        except Exception as err:  # a subclass may raise the library's counterpart of ClusterError
            if getattr(err, "code", "") != "not_found":
                raise
            return None
        return record

    def submit(self, task: Dict[str, Any], known: TaskType) -> None:
        """Returns when a task is on disk. It has an id, so the cluster recognises a repeated request."""
        answer = self.request("POST", "/task", task)
        if answer.get("release", known.release) != known.release:
            self.known_until = 0.0
        for warning in set(answer.get("warnings", ())) - self.warned:
            self.warned.add(warning)
            self.log.warning("%s: %s", task["type"], warning)

    def types(self, fresh: bool = False, patience: Optional[float] = None) -> Dict[str, List[TaskType]]:
        if fresh or time.monotonic() > self.known_until:
            known: Dict[str, List[TaskType]] = {}
            for name, fields in self.request("GET", "/tasks?fields=meta", patience=patience).items():
                meta = fields.get("meta")
                if isinstance(meta, dict) and "call" in meta and self.name_field in meta:
                    known.setdefault(meta[self.name_field], []).append(TaskType(name, fields.get("release", ""), meta))
            self.known, self.known_until = known, time.monotonic() + KEEP_TYPES
        return self.known


def describe_call(function: Callable[..., Any], is_checked: bool = True, skip: int = 0) -> Dict[str, Any]:
    """Returns the parameters of a function, without the first skip. Decorators may pass other arguments than they get.
    Then, or without is_checked, the names still help a reader, but none is required, and any keyword is accepted."""
    try:
        inner, outer = (signature(function, follow) for follow in (True, False))
    except (TypeError, ValueError):
        return {"positional": [], "named": [], "required": [], "rest": None, "any": True}
    params = list(inner.parameters.values())[skip:]
    is_exact = is_checked and list(inner.parameters) == list(outer.parameters)
    named = [p for p in params if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    return {
        "positional": [p.name for p in named if p.kind != p.KEYWORD_ONLY],
        "named": [p.name for p in named],
        "required": [p.name for p in named if is_exact and p.default is p.empty],
        "rest": next((p.name for p in params if p.kind == p.VAR_POSITIONAL), None),
        "any": not is_exact or any(p.kind == p.VAR_KEYWORD for p in params),
    }


def params_of(call: Call, key: str) -> Iterator[Dict[str, Any]]:
    """Yields the parameters of a type. key names the adapter's envelope. Neither library checks types."""
    for name in call["named"]:
        yield {"name": name, "type": ANY, "required": name in call["required"]}
    if call["rest"]:
        yield {"name": call["rest"], "type": {"kind": "list", "of": ANY}, "variadic": "args"}
    yield {"name": key, "type": ANY}
    if call["any"]:
        yield KEYWORDS


def bind(call: Call, args: List[Any], kwargs: Dict[str, Any], envelope: Dict[str, Any]) -> Optional[Dict[str, Any]]:
    """Returns the arguments by name, and notes in the envelope which were passed by position. It returns None if they
    do not fit. Then the task raises the TypeError, as it does without a cluster."""
    names, rest = call["positional"][:len(args)], args[len(call["positional"]):]
    arguments = dict(zip(names, args))
    if rest and not call["rest"] or any(name in arguments or name == call["rest"] for name in kwargs):
        return None
    if not call["any"] and any(name not in call["named"] for name in kwargs):
        return None
    arguments.update(kwargs)
    if any(name not in arguments for name in call["required"]):
        return None
    if names:
        envelope["positional"] = names
    if rest:
        arguments[call["rest"]], envelope["rest"] = rest, call["rest"]
    return arguments


def summary_of(function: Callable[..., Any]) -> str:
    """Returns the first paragraph of a docstring, on one line."""
    return " ".join(inspect.cleandoc(function.__doc__ or "").partition("\n\n")[0].split())


def queue_labels(options: Mapping[str, Any]) -> Dict[str, Dict[str, str]]:
    """Returns the labels that a node needs for the tasks of each queue. options are those of the pack."""
    queues = options.get("queues") or {}
    if not isinstance(queues, dict) or not all(map(is_labels, queues.values())):
        raise ValueError('queues = %r: give the labels of the nodes for each queue, such as '
                         'queues = {video = {gpu = "yes"}}' % (queues,))
    return queues


def queue_tag(queue: str) -> str:
    """Returns the tag of the tasks that were sent to a queue."""
    return shorten("queue:" + queue, MAX_TAG)


def shorten(name: str, most: int) -> str:
    """Limits a name to most characters. Different names stay different."""
    return name if len(name) <= most else name[:most - 9] + "-" + digest(name)


def digest(name: str) -> str:
    return hashlib.sha256(name.encode("utf-8", "replace")).hexdigest()[:8]
