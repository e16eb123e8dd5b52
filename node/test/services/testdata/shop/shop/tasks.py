import asyncio
import contextvars
import os
import time

import sentry_sdk
from asgiref.sync import sync_to_async
from django.db import connections

from pytasks import Retry, around_task, current, on_worker_start, task

starts = []
inside = contextvars.ContextVar("inside")


@on_worker_start
def start():
    starts.append(os.getpid())


@around_task
def remember(call):
    inside.set(call.id)
    if call.id.startswith("refused"):
        raise PermissionError("not this one")
    yield


def state():
    return {"hooked": inside.get() == current().id, "starts": starts == [os.getpid()], "pid": os.getpid()}


def query(alias, breaks):
    connection = connections[alias]
    was_open = connection.connection is not None
    connection.cursor().execute("select 1")
    if breaks:
        connection.connection.close()  # stands for a restart of the server
    return was_open


def work(alias, breaks, error):
    sentry_sdk.set_tag("own." + current().id[-8:], "set")
    if error:
        raise Retry(after=0.001) if error == "retry" else ValueError(error)
    return {**state(), "was_open": query(alias, breaks)}


@task
def plain(alias: str = "default", breaks: bool = False, error: str = ""):
    return work(alias, breaks, error)


@task(concurrency=4)
def threaded(alias: str = "default", breaks: bool = False, error: str = ""):
    return work(alias, breaks, error)


@task
async def waits(alias: str = "default", breaks: bool = False, error: str = ""):
    return await sync_to_async(work)(alias, breaks, error)


@task(concurrency=4)
async def shared(alias: str = "default", breaks: bool = False, error: str = ""):
    await asyncio.sleep(0.01)
    return await sync_to_async(work)(alias, breaks, error)


@task
def own_loop(alias: str = "default", breaks: bool = False, error: str = ""):
    return asyncio.run(sync_to_async(work)(alias, breaks, error))


@task
def clean_up(seconds: float):
    return current().parent


@task(on_abort=clean_up, priority=0)
def sleeps(seconds: float):
    time.sleep(seconds)


@task(release="latest")
def child():
    return current().traceparent


@task
def parent():
    future = child.submit()
    return [current().traceparent, future.result(), future.id, future.info().get("latest")]
