"""Tasks that share a process. A task reports progress when it is where its test needs it."""

import _thread
import asyncio
import concurrent.futures
import logging
import multiprocessing
import os
import queue
import socket
import subprocess
import sys
import tempfile
import threading
import time
from time import sleep

from pytasks import File, TaskStopped, current, progress, task

shared = task(concurrency=50)
released = threading.Event()
pool = concurrent.futures.ThreadPoolExecutor(1)
local = threading.local()
locked = threading.Lock()
locked.acquire()


@shared
def release():
    released.set()
    return os.getpid()


@shared
def hold():
    progress(0)
    released.wait()
    return os.getpid()


@shared
async def hold_async():
    progress(0)
    while not released.is_set():
        await asyncio.sleep(0.005)
    return os.getpid()


def say(where):
    print(where, current().id, os.environ["PYTASKS_TOKEN"], os.environ["PYTASKS_TASK_ID"])


def say_everywhere():
    say("print")
    logging.info("logging %s", current().id)
    sys.stdout.buffer.write(b"buffer %s\n" % current().id.encode())
    thread = threading.Thread(target=say, args=["thread"])
    thread.start()
    thread.join()
    pool.submit(say, "pool").result()
    subprocess.run("echo child $PYTASKS_TOKEN", shell=True)
    os.system("echo system $PYTASKS_TOKEN $SECRET >&2")


@shared
def talk():
    hold()
    say_everywhere()
    return os.getpid()


@shared
async def talk_async():
    async def inner():
        say_everywhere()

    await hold_async()
    await asyncio.ensure_future(inner())
    return os.getpid()


@shared
def fork():
    child = multiprocessing.get_context("fork").Process(target=os.system, args=["echo fork $PYTASKS_TOKEN"])
    child.start()
    child.join()
    if os.fork() == 0:
        return "child"
    os.wait()
    return "parent"


@shared
def native():
    os.write(1, b"native output\n")


@shared
def count_in_thread():
    local.count = getattr(local, "count", 0) + 1
    return local.count


@shared
def count_begun_threads():
    before = _thread._count()
    for start in _thread.start_new_thread, _thread.start_new:
        start(released.wait, (), {"timeout": 600})
    return _thread._count() - before


def spin():
    while True:
        pass


def chatter():
    while True:
        logging.info("still here")


def read_answer():
    near, far = socket.socketpair()
    near.makefile("rb").read()


WAYS = {
    "sleep": lambda: sleep(600),
    "spin": spin,
    "chatter": chatter,
    "queue": queue.Queue().get,
    "socket": read_answer,
    "child": lambda: subprocess.run(["sleep", "600"]),
    "pool": lambda: pool.submit(time.sleep, 600).result(),
    "own_loop": lambda: asyncio.run(asyncio.sleep(600)),
    "lock": lambda: locked.acquire(),
    "daemon": lambda: [threading.Thread(target=time.sleep, args=[600], daemon=True).start(), progress(0), sleep(600)],
    "native": lambda: sum(range(1 << 60)),
}


@shared
def wait(way):
    try:
        if way != "daemon":
            progress(0)
        WAYS[way]()
    except TaskStopped:
        print("cleaned up")
        raise


@shared
async def wait_async(way):
    try:
        progress(0)
        if way == "await":
            await asyncio.sleep(600)
        elif way == "thread":
            await asyncio.get_running_loop().run_in_executor(None, time.sleep, 600)
        else:
            WAYS[way]()
    except (asyncio.CancelledError, TaskStopped):
        print("cleaned up")
        raise


@shared
def crash():
    os._exit(3)


@shared
def shout(text: File):
    with tempfile.NamedTemporaryFile("w", delete=False) as out:
        out.write(text.read_text().upper())
    return [File(out.name, name="loud.txt"), File(__file__, name="code.txt")]  # the worker copies the second


@shared
def leftovers():
    return [name for name in os.listdir(tempfile.gettempdir()) if name.startswith(".pytasks-") and "loop" not in name]


@shared
def write_here():
    open("out.txt", "w")


@shared
def large(size):
    return "x" * size


@shared
def count(size):
    while True:
        yield "x" * size


@shared
async def count_async():
    for n in range(3):
        yield n
