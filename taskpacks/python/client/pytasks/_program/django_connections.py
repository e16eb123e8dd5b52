"""Treats Django's connections around a task as Django does around a request."""

from __future__ import annotations

import sys
from typing import Any, Iterator


def fresh_connections(call: object) -> Iterator[None]:
    """The hook. It also tests each connection that CONN_MAX_AGE has kept: Django would let one request fail after
    a restart of the database, but a task has no user who tries again."""
    release(test=True)
    thread = OwnThread()
    try:
        yield
    finally:
        thread.close()
        release()


def release(test: bool = False) -> None:
    """Closes this thread's connections that are broken or older than CONN_MAX_AGE. Closed ones cost nothing, so it
    does not matter that Celery does the same."""
    if not is_configured():
        return
    for connection in connections_of_thread():
        connection.queries_log.clear()  # it grows if DEBUG is set
        if connection.connection is not None:
            release_one(connection, test)
    cache = sys.modules.get("django.core.cache")
    if not test and hasattr(cache, "close_caches"):
        getattr(cache, "close_caches")()


def release_one(connection: Any, test: bool) -> None:
    from django.db import Error  # type: ignore[import]

    try:
        connection.close_if_unusable_or_obsolete()
        is_tested_by_django = getattr(connection, "health_check_enabled", False)
        if test and connection.connection is not None and not is_tested_by_django and not connection.is_usable():
            connection.close()
    except Error:
        connection.connection = None  # it is too broken to be closed, which is not the task's failure


def is_configured() -> bool:
    """A pack may import Django's modules, for example through a library, and never use them."""
    return bool(getattr(getattr(sys.modules.get("django.conf"), "settings", None), "configured", False))


def connections_of_thread() -> list[Any]:
    """Returns the connections that this thread has used. In an event loop, Django refuses to open any."""
    asyncio, handler = sys.modules.get("asyncio"), getattr(sys.modules["django.db"], "connections", None)
    if handler is None or asyncio is not None and asyncio._get_running_loop() is not None:
        return []
    # Before Django 4.1, handler.all() would create the others, and load their drivers.
    return [handler[alias] for alias in handler if hasattr(handler._connections, alias)]


class OwnThread:
    """Gives the queries of an async task a thread of their own, as Django does for an ASGI request. asgiref starts it
    for the first sync_to_async. This is asgiref's ThreadSensitiveContext, which works only with `async with`."""

    def __init__(self) -> None:
        self.adapter: Any = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
        self.variable: Any = getattr(self.adapter, "thread_sensitive_context", None)
        self.token = self.variable.set(self) if self.variable is not None else None

    def close(self) -> None:
        if self.variable is None:
            return
        self.variable.reset(self.token)
        executor = self.adapter.context_to_thread_executor.pop(self, None)
        if executor is not None:
            executor.submit(close_all)
            executor.shutdown(wait=sys.modules["asyncio"]._get_running_loop() is None)


def close_all() -> None:
    if is_configured():
        for connection in connections_of_thread():
            connection.close()
