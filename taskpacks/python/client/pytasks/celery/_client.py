# mypy: disable-error-code="import,misc"
"""The connection to a cluster, and the task types that stand for the tasks of Celery."""

import functools
import json
import logging
from typing import Any, Dict, List, Optional, Tuple

from celery import current_app
from celery.exceptions import NotRegistered
from kombu.exceptions import OperationalError

from .. import _adapter
from .._adapter import TaskType, own_cluster
from .._api import cluster
from .._base import runtime
from .._transport import shortcut
from .._transport.nodes import PLAIN
from .._transport.nodes import PATIENCE
from .._values.failures import ClusterError
from . import _url

NOT_REDIS = ": for locks and other data in Redis, connect to it with redis.Redis.from_url"

log = logging.getLogger("pytasks.celery")


class Refused(OperationalError):
    """The cluster has refused a request, or no node has answered. code and status are those of ClusterError."""

    code, status = "", 0


class NotInstalled(NotRegistered):
    """No pack of the cluster has a task."""

    __str__ = Exception.__str__  # KeyError would show the message in quotes
    __repr__ = Exception.__repr__


def refused(err: ClusterError) -> Refused:
    error = Refused(str(err))
    error.code, error.status = err.code, err.status
    return error


class Client(_adapter.Client):
    """The cluster of a URL."""

    name_field, log = "name", log

    def __init__(self, target: _url.Target, wait: Any) -> None:
        super().__init__()
        self.pack = target.pack
        self.cluster = cluster.cluster
        if target[:-1] != _url.Target()[:-1] or wait is not None:
            wait = PATIENCE if wait is None else wait
            self.cluster = cluster.Cluster(target.address, target.token, target.user, target.password, wait)

    @property
    def nodes(self) -> Any:
        if runtime.runtime.importing:
            raise Refused(
                "the cluster imports this application, so it cannot send tasks or read results yet: move the call into"
                " a task, or into a receiver of the signal worker_ready"
            )
        return (own_cluster if runtime.runtime.current() else self.cluster)._queue.nodes

    def request(self, method: str, path: str, body: Any = None, patience: Optional[float] = None) -> Any:
        data = None if body is None else json.dumps(body, separators=(",", ":")).encode()
        nodes = self.nodes
        try:
            answer = shortcut.exchange(nodes, method, path, data) if data and path == "/task" else None
            return json.loads(answer or nodes.read(method, path, data, PLAIN, patience=patience))
        except ClusterError as err:
            raise refused(err) from None

    def find(self, name: str, app: Any = None) -> TaskType:
        """Returns the type for the name of a task."""
        found = self.choose(self.types().get(name, []), app) or self.choose(self.types(True).get(name, []), app)
        if len(found) == 1:
            return found[0]
        if found:
            raise Refused(
                "the packs %s have a Celery task %s: name one in the URL, as in pytasks:///%s"
                % (" and ".join(other.pack for other in found), name, found[0].pack)
            )
        packs = {one.pack for ones in self.known.values() for one in ones if self.pack in ("", one.pack)}
        if name == "celery.accumulate" and packs:
            raise Refused(
                "chords, revoking and stored results need the tasks PACK.celery.*, which your login may not submit:"
                " allow it %s" % " or ".join("'%s.*'" % pack for pack in sorted(packs))
            )
        raise NotInstalled(
            "%s has no Celery task %s that you may submit: install the application with `pytasks pack install"
            " . --celery MODULE:app`, or check the permissions of your login"
            % ("the pack " + self.pack if self.pack and not runtime.runtime.current() else "the cluster", name)
        )

    def choose(self, found: List[TaskType], app: Any) -> List[TaskType]:
        """Narrows down the types with one name. Every pack has the tasks that are built into Celery."""
        call = runtime.runtime.current()
        if call:
            own = [one for one in found if one.pack == call.type.partition(".")[0]]
            if own:
                return own
        elif self.pack:
            return [one for one in found if one.pack == self.pack]
        if len(found) < 2:
            return found
        main = (app or current_app).main
        return [one for one in found if one.meta.get("app") == main] or found


@functools.lru_cache(maxsize=None)
def client_of(url: str, needs_tls: bool = False, wait: Any = None) -> Client:
    return Client(_url.parse(url, needs_tls), wait)


def broker_of(app: Any) -> Client:
    url, conf = app.conf.broker_write_url, app.conf
    text = url if isinstance(url, str) else ";".join(url)
    return client_of(text, bool(conf.broker_use_ssl), (conf.broker_transport_options or {}).get("wait"))


def uses_pytasks(app: Any) -> bool:
    return _url.is_ours(app.conf.broker_write_url)


def types_for(app: Any, fresh: bool = False) -> Dict[str, Tuple[str, Dict[str, Any]]]:
    """Returns the type and its meta for each task that the application can send, by the name in Celery."""
    client = broker_of(app)
    chosen = {name: client.choose(found, app) for name, found in client.types(fresh).items()}
    return {name: (found[0].name, found[0].meta) for name, found in chosen.items() if len(found) == 1}
