# mypy: disable-error-code="import,misc"
"""The transport of kombu for pytasks://. It only publishes: the nodes run the tasks."""

from typing import Any, Dict, NoReturn, Optional
from urllib.parse import urlencode

from celery import current_app
from kombu.exceptions import OperationalError
from kombu.transport import virtual

from .. import _version
from .._adapter import queue_tag
from .._base import runtime
from .._transport.connection import is_temporary
from . import _client, _control, _publish
from ._messages import Message


class Unreachable(ConnectionError):
    """No node has answered. kombu tries again after this error, as the settings of the application say."""


class Channel(virtual.Channel):
    def prepare_message(
        self, body: Any, priority: Optional[int] = None, content_type: str = "", content_encoding: str = "",
        headers: Optional[Dict[str, Any]] = None, properties: Optional[Dict[str, Any]] = None,
    ) -> Message:
        properties = {**(properties or {}), "priority": priority or 0}
        return Message(body, content_type, content_encoding, headers or {}, properties, {})

    def basic_publish(self, message: Message, exchange: str, routing_key: str, **options: Any) -> None:
        if "task" not in message.headers or "id" not in message.headers:
            if exchange == current_app.conf.event_exchange:
                return  # the cluster has its own events, and nobody could receive these
            raise OperationalError(
                "pytasks:// carries only the tasks of Celery with task_protocol = 2: send other messages to a broker"
            )
        delivery = {"exchange": exchange or "", "routing_key": routing_key}
        queue = self.queue_for(exchange, routing_key)
        _publish.publish(self.connection.cluster, message._replace(delivery=delivery, queue=queue))

    def queue_for(self, exchange: str, routing_key: str) -> str:
        if not exchange:
            return routing_key
        if self.typeof(exchange).type == "fanout":
            raise OperationalError("pytasks:// runs each task once, so it cannot broadcast one to %s" % exchange)
        try:
            queues = sorted(self.typeof(exchange).lookup(self.get_table(exchange), exchange, routing_key, None))
        except KeyError:  # nobody has declared the exchange
            queues = []
        if len(queues) > 1:
            raise OperationalError(
                "pytasks:// runs each task once, but the routing key %s leads to the queues %s"
                % (routing_key, " and ".join(queues))
            )
        return str(queues[0]) if queues else routing_key

    def queue_declare(self, queue: Optional[str] = None, passive: bool = False, **options: Any) -> Any:
        """Says how many tasks wait for a node, unless kombu only declares the queue before it publishes."""
        declared = super().queue_declare(queue, passive, **options)
        if not passive and "nowait" in options:
            return declared
        pack = self.connection.cluster.find("celery.accumulate").pack
        query = urlencode({"type": pack + ".*", "status": "PENDING", "tag": queue_tag(declared.queue)})
        count = self.connection.cluster.request("GET", "/tasks/count?" + query)["total"]
        return declared._replace(message_count=count)

    @property
    def client(self) -> NoReturn:
        raise AttributeError("the broker pytasks:// has no attribute 'client'" + _client.NOT_REDIS)

    def _purge(self, queue: str) -> int:
        return _control.purge_queue(queue)

    def _delete(self, queue: str, *args: Any, **kwargs: Any) -> None:
        """Queues are only names, so deleting one must not cancel tasks."""

    def basic_consume(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotImplementedError("nothing can consume from pytasks://, because the nodes of the cluster run the tasks")

    basic_get = basic_consume


class Transport(virtual.Transport):
    Channel = Channel
    driver_type = driver_name = "pytasks"
    can_parse_url = True
    default_port = 8080
    connection_errors = recoverable_connection_errors = (Unreachable,)

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        url = ";".join(client.alt) if client.alt else client.hostname or ""
        if "://" not in url:  # from the setting broker_transport
            url = "pytasks://"
        self.cluster = _client.client_of(url, bool(client.ssl), client.transport_options.get("wait"))

    def establish_connection(self) -> Any:
        """Asks the cluster for its types. Health checks rely on a connection failing if the broker is down."""
        if not runtime.runtime.current() and not runtime.runtime.importing:
            try:
                self.cluster.types(fresh=True, patience=0)
            except _client.Refused as err:
                if not is_temporary(err):
                    raise
                raise Unreachable(str(err)) from None
        return super().establish_connection()

    def driver_version(self) -> str:
        return _version.__version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        url = "pytasks+" + uri if uri.startswith("http") else uri
        return url if include_password else _client.hide_secrets(url, mask)
