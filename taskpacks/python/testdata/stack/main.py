"""Tasks that never end, so that a test can read their stack traces."""

import asyncio
import ctypes
import gc
import threading
import time

from pytasks import progress, task


@task
def sleeps():
    time.sleep(3600)


@task
def computes():
    number = 0
    while True:
        number = number * 3 % 1000003


@task
def waits_for_lock():
    lock = threading.Lock()
    lock.acquire()
    lock.acquire()  # again


@task
def has_threads():
    threading.Thread(target=helps, name="helper").start()
    threading.Event().wait()


def helps():
    time.sleep(3600)


@task
async def awaits():
    child = asyncio.create_task(asyncio.sleep(3600), name="A child")
    await inner(child)


async def inner(child):
    await child


@task
def is_native():
    """Waits for a signal in C, without letting other threads run."""
    progress(0.5)
    ctypes.PyDLL(None).pause()


@task
def recurses():
    """Leaves its frames during each garbage collection of another thread, as a finalizer can make it do."""
    gc.callbacks.append(lambda phase, info: time.sleep(0.0001))
    gc.set_threshold(100)
    while True:
        descend(500)
        time.sleep(0)


def descend(depth):
    return descend(depth - 1) if depth else time.sleep(0)
