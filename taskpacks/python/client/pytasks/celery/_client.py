# mypy: disable-error-code="import,misc"
"""The URL of a cluster, the connection to it, and the task types that stand for the tasks of Celery. No error about a
URL shows a password or a key."""

import functools
import json
import logging
import re
from typing import Any, Dict, List, NamedTuple, Optional, Tuple
from urllib.parse import unquote

from celery import current_app
from celery.exceptions import NotRegistered
from kombu.exceptions import OperationalError

from .. import _adapter
from .._adapter import TaskType, own_cluster
from .._api import cluster
from .._base import runtime
from .._transport import shortcut
from .._transport.credentials import read_addresses
from .._transport.nodes import PATIENCE, PLAIN
from .._values.failures import ClusterError

SCHEMES = ("pytasks", "pytasks+https")
API_KEY = "ptk_"  # the beginning of each
FORM = "pytasks://[USER:PASSWORD@]NODE[:PORT][,NODE...][/PACK]"
URL = re.compile(
    r"(?P<scheme>pytasks|(?:pytasks\+)?https?)://(?:(?P<login>[^/?#]*)@)?(?P<nodes>[^/?#@]*)/*(?P<pack>[\w-]*)/?"
)


class Target(NamedTuple):
    """A cluster. Empty fields stand for the usual settings of the client."""

    address: str = ""  # of the nodes, with commas between them
    user: str = ""
    password: str = ""
    token: str = ""
    pack: str = ""

    def __repr__(self) -> str:
        return "Target(address=%r, pack=%r)" % (self.address, self.pack)


def is_our_url(url: object) -> bool:
    first = url[0] if isinstance(url, (list, tuple)) and url else url
    return isinstance(first, str) and first.partition("://")[0] in SCHEMES


def parse_url(text: str, needs_tls: bool = False) -> Target:
    """Reads URLs with semicolons between them. kombu and Celery remove "pytasks+" from the first one."""
    targets = [parse_one(url.strip(), needs_tls) for url in text.split(";") if url.strip()] or [Target()]
    if len({target[1:] for target in targets} - {Target()[1:]}) > 1:
        hidden = hide_secrets(text)
        raise ValueError("the URLs in %s have different logins or packs: give them only in the first" % hidden)
    addresses = [target.address for target in targets if target.address]
    return max(targets, key=lambda target: target[1:])._replace(address=",".join(addresses))


def parse_one(url: str, needs_tls: bool) -> Target:
    match = URL.fullmatch(url)
    if match is None or API_KEY in match["nodes"] + match["pack"]:
        raise ValueError(
            "%s is not the URL of a cluster: write it like %s, with %%XX for the characters / ? # ; in a password"
            % (hide_secrets(url), FORM)
        )
    has_tls = needs_tls or match["scheme"].endswith("https")
    if has_tls and not match["nodes"]:
        raise ValueError("%s needs the name of a node for HTTPS, as in pytasks+https://node:8080" % hide_secrets(url))
    address = ",".join(addresses_of(match["nodes"], has_tls))
    user, _, password = (unquote(part) for part in (match["login"] or "").partition(":"))
    key = next((part for part in (password, user) if part.startswith(API_KEY)), "")
    if key:
        return Target(address, token=key, pack=match["pack"])
    if user and not password:
        raise ValueError("%s needs USER:PASSWORD@, or an API key as in pytasks://:ptk_...@node" % hide_secrets(url))
    return Target(address, user, password, pack=match["pack"])


def addresses_of(nodes: str, has_tls: bool) -> List[str]:
    addresses: List[str] = []
    for node in filter(None, nodes.split(",")):
        if not re.fullmatch(r"(\[[^]]+\]|[^:]+)(:\d{1,5})?", node):  # the text may be a login without its node
            raise ValueError("the URL of the cluster has an invalid node: write it like %s" % FORM)
        has_port = re.search(r":\d+$", node)
        addresses += read_addresses("https://" + node if has_tls else "http://" + node + ("" if has_port else ":8080"))
    return addresses


def hide_secrets(url: str, mask: str = "**") -> str:
    """Returns a URL without its secrets. A password may contain any character, so all before the last @ goes."""
    url = re.sub(r"(?s)^([a-z+]+://(?:[\w.-]*:)?)?.*@", lambda match: "%s%s@" % (match[1] or "", mask), url)
    return re.sub(r"(?s)%s[^@:]*|(?<=[?#]).+" % API_KEY, lambda match: mask, url)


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

    def __init__(self, target: Target, wait: Any) -> None:
        super().__init__()
        self.pack = target.pack
        self.cluster = cluster.cluster
        if target[:-1] != Target()[:-1] or wait is not None:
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
    return Client(parse_url(url, needs_tls), wait)


def broker_of(app: Any) -> Client:
    url, conf = app.conf.broker_write_url, app.conf
    text = url if isinstance(url, str) else ";".join(url)
    return client_of(text, bool(conf.broker_use_ssl), (conf.broker_transport_options or {}).get("wait"))


def uses_pytasks(app: Any) -> bool:
    return is_our_url(app.conf.broker_write_url)


def types_for(app: Any, fresh: bool = False) -> Dict[str, Tuple[str, Dict[str, Any]]]:
    """Returns the type and its meta for each task that the application can send, by the name in Celery."""
    client = broker_of(app)
    chosen = {name: client.choose(found, app) for name, found in client.types(fresh).items()}
    return {name: (found[0].name, found[0].meta) for name, found in chosen.items() if len(found) == 1}
