import asyncio
import os
import sys
import threading

from asgiref.sync import sync_to_async
from django.db import connection, models
from django.dispatch import receiver
from django.tasks import signals, task

import pytasks

VERSION = 1
events = []
pair = threading.Barrier(2)


class Size(models.TextChoices):
    LARGE = "L", "large"


class Order:
    class Missing(Exception):
        pass


@receiver([signals.task_enqueued, signals.task_started, signals.task_finished])
def note(signal, sender, task_result, **kwargs):
    name = next(name for name, value in vars(signals).items() if value is signal)
    events.append([task_result.id, name, sender.__name__, task_result.status.value, repr(sys.exc_info()[1])])


@task
def events_of(id):
    return [event[1:] for event in events if event[0] == id]


@task
def add(a, b=1):
    return a + b


@task
def echo(value):
    return value


@task
def show(*args, **kwargs):
    return repr((args, kwargs))


@task(priority=10)
def fail(how):
    if how == "exit":
        sys.exit(3)
    if how == "crash":
        os._exit(3)
    if how == "result":
        return {1, 2}
    raise Order.Missing("no order")


@task(priority=20, queue_name="mail", takes_context=True)
def context_of(context, text):
    result = context.task_result
    return [result.id, context.attempt, result.status.value, result.args, result.task.priority, result.backend]


@task
async def query(sql):
    def run():
        with connection.cursor() as cursor:
            return cursor.execute(sql).fetchone()

    await asyncio.sleep(0)
    return await sync_to_async(run)()


@pytasks.task(max_attempts=1)
async def native_query(sql: str):
    return await query.func(sql)


@task
async def hang():
    await asyncio.Event().wait()


@task
def enqueue_add(a):
    return add.enqueue(a).id


@task(backend="local")
def usually_local():
    return os.getpid()


@task
def version():
    return VERSION


@task
def meet():
    pair.wait(timeout=120)
    return os.getpid()
