"""Treats Django's connections around a task as Django does around a request."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import sys
import threading
from typing import Any, Awaitable, Iterator

from .._base.runtime import has_running_loop

# The threads in which the running call has opened connections. asgiref copies the context to its threads.
opened_in: contextvars.ContextVar[set[int]] = contextvars.ContextVar("opened_in")


def fresh_connections(call: object) -> Iterator[None]:
    """The hook. It also tests each connection that CONN_MAX_AGE has kept: Django would let one request fail after
    a restart of the database, but a task has no user who tries again."""
    release(test=True)
    watch_connections()
    token = opened_in.set(set())
    try:
        yield
    finally:
        threads = opened_in.get()
        opened_in.reset(token)
        if threads - {threading.get_ident()} and not has_running_loop():
            close_in_shared_thread()
        release()


async def in_own_thread(coroutine: Awaitable[Any]) -> Any:
    """Awaits an async task. Its queries get a thread of their own, as those of an ASGI request do."""
    asgiref = sys.modules.get("asgiref.sync")
    if asgiref is None or not hasattr(asgiref, "ThreadSensitiveContext"):
        return await coroutine
    threads: set[int] = set()
    token = opened_in.set(threads)
    async with asgiref.ThreadSensitiveContext():
        try:
            return await coroutine
        finally:
            opened_in.reset(token)
            if threads:  # otherwise, this would start the thread
                await asgiref.sync_to_async(close_all)()


def close_in_shared_thread() -> None:
    """If a plain function runs an event loop, asgiref sends its queries to one thread for the whole process."""
    asgiref = sys.modules.get("asgiref.sync")
    if asgiref is not None:
        with contextlib.closing(sys.modules["asyncio"].new_event_loop()) as loop:
            loop.run_until_complete(asgiref.sync_to_async(close_all)())


@functools.lru_cache(maxsize=None)
def watch_connections() -> None:
    from django.db.backends.signals import connection_created  # type: ignore[import]

    connection_created.connect(lambda **_: opened_in.get(set()).add(threading.get_ident()), weak=False)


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
    handler = getattr(sys.modules["django.db"], "connections", None)
    if handler is None or has_running_loop():
        return []
    if sys.modules["django"].VERSION >= (4, 1):
        return list(handler.all(initialized_only=True))
    # handler.all() would create the others, and load their drivers.
    return [handler[alias] for alias in handler if hasattr(handler._connections, alias)]


def close_all() -> None:
    if is_configured():
        for connection in connections_of_thread():
            with contextlib.suppress(sys.modules["django.db"].Error):  # that is not the task's failure
                connection.close()
