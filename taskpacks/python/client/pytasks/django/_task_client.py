# mypy: disable-error-code="import,misc"
"""Reads the OPTIONS of a backend, and connects to its cluster."""

from __future__ import annotations

import functools
import logging
from typing import Any, List, Mapping

from django.tasks.exceptions import InvalidTask, InvalidTaskBackend

from .. import _adapter
from .._adapter import TaskType
from .._api import cluster
from .._base import runtime
from .._transport.credentials import read_addresses

TEXTS = ("ADDRESS", "API_KEY", "USER", "PASSWORD", "PACK")
OPTIONS = (*TEXTS, "WAIT")


class NotInstalled(InvalidTask):
    """No pack of the cluster has the task."""

    __module__ = "pytasks.django.tasks"


class Client(_adapter.Client):
    """The cluster of a backend. is_home says that it is the one whose workers run this project."""

    name_field = "django"
    log = logging.getLogger("pytasks.django")

    def __init__(self, address: str, key: str, user: str, password: str, pack: str, wait: Any, is_home: bool) -> None:
        super().__init__()
        self.pack, self.is_home = pack, is_home
        self.cluster = cluster.cluster
        if address or key or user or password or wait is not None:
            self.cluster = cluster.Cluster(address, key, user, password, wait)

    @property
    def nodes(self) -> Any:
        if runtime.runtime.importing:
            raise RuntimeError(
                "the cluster imports this project, so it cannot enqueue tasks or read results yet: move the call into"
                " a view, a command or a task"
            )
        return (_adapter.own_cluster if self.is_home and runtime.runtime.current() else self.cluster)._queue.nodes

    def find(self, path: str, fresh: bool = False) -> TaskType:
        """Returns the type for the module_path of a task."""
        found = self.choose(self.types(fresh).get(path, []))
        if len(found) == 1:
            return found[0]
        if not fresh:
            return self.find(path, True)
        if found:
            raise InvalidTaskBackend(
                'the packs %s have the task %s: name one in the OPTIONS of the backend, as in "PACK": "%s"'
                % (" and ".join(other.pack for other in found), path, found[0].pack)
            )
        raise NotInstalled(
            "%s has no task %s that you may submit: install the project with `pytasks pack install .`, or check the"
            " permissions of your login" % ("the pack " + self.pack if self.pack else "the cluster", path)
        )

    def choose(self, found: List[TaskType]) -> List[TaskType]:
        if self.pack:
            return [one for one in found if one.pack == self.pack]
        call = runtime.runtime.current()
        return [one for one in found if call and one.pack == call.type.partition(".")[0]] or found


def client_of(options: Mapping[str, Any], is_home: bool) -> Client:
    """Returns the Client for OPTIONS, or raises a ValueError. No message shows a key or a password."""
    if not isinstance(options, Mapping):
        raise ValueError('use a dict, such as {"ADDRESS": "https://node:8080"}')
    for name, value in options.items():
        if name not in OPTIONS:
            raise ValueError("%r is not an option: use %s" % (name, ", ".join(OPTIONS)))
        if name in TEXTS and not isinstance(value, (str, type(None))):
            raise ValueError("%s must be a str, not %s" % (name, type(value).__name__))
    if options.get("API_KEY") and options.get("PASSWORD"):
        raise ValueError("use either API_KEY, or USER and PASSWORD")
    if isinstance(options.get("WAIT"), (list, dict, set, bool)):
        raise ValueError("WAIT must be a number of seconds")
    return shared_client(tuple(options.get(name) or "" for name in TEXTS), options.get("WAIT"), is_home)


@functools.lru_cache(maxsize=None)
def shared_client(texts: Any, wait: Any, is_home: bool) -> Client:
    """Django makes a backend for each thread and each ASGI request. They share the connections and the types."""
    address, key, user, password, pack = texts
    if address:
        read_addresses(address)
    return Client(address, key, user, password, pack, wait, is_home)
