"""Tasks with checkpoints, for checkpoint_test.go."""

import asyncio
import os
import pathlib
import random
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from pytasks import File, TaskStopped, current, progress, task


def many_values():
    from late import Point

    return {
        1: (Point(1), {Point(2)}, 1 << 200, -0.0, float("inf"), "\ud800<", pathlib.Path("a/b")),
        "random": random.Random(1).getstate(), "large": [b"x" * (2 << 20), "é" * (2 << 20)],
        "text": [{"$file": "a" * 64, "path": "/etc/passwd"}, {"$pytasks": "tuple", "value": []}],
    }


@task
def values():
    saved = current().saved
    current().save(many_values())
    left = set(os.listdir(tempfile.gettempdir())) - {".pytasks-loop"}
    return [repr(saved) == repr(many_values()), sorted(left)]


@task
def files():
    saved, path = current().saved, pathlib.Path(tempfile.mkdtemp(), "a.txt")
    path.write_text("first")
    current().save(saved or File(path))
    path.write_text("second")
    return saved and [saved.name, saved.read_text()]


@task
def items():
    yield "head"
    n = current().saved or 0
    yield n
    current().save(n + 1)
    yield "tail"


@task
def ignores():
    yield 1
    current().save(1)


@task
def forgets():
    yield current().saved
    current().save(None)


@task
async def async_items():
    n = current().saved or 0
    yield n
    saving = asyncio.ensure_future(current().save_async(n + 1))
    yield "tail"
    await saving


@task
def count():
    current().save((current().saved or 0) + 1)
    return current().saved


@task
def nested():
    current().save("outer")
    return [count(), current().saved]


@task
def threads():
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: current().stopping or current().save("x" * 9000), range(50)))
    return len(current().saved or "")


@task
def forks():
    if os.fork() == 0:
        try:
            current().save(1)
        except RuntimeError:
            os._exit(7)
        os._exit(0)
    return os.wait()[1] >> 8


@task
def generator_object():
    current().save({"rng": random.Random()})


@task
def own_path():
    current().save([pathlib.Path(tempfile.mkdtemp())])


@task
def moves_early():
    current().move()


@task
def moves():
    assert not current().stopping
    progress(0)
    while not current().stopping:
        time.sleep(0.01)
    current().save(5)
    try:
        current().move()
    except TaskStopped:
        return "half of the work"


@task
async def moves_async():
    progress(0)
    while not current().stopping:
        await asyncio.sleep(0.01)
    await current().save_async(5)
    current().move()


@task
def saves_when_stopped():
    try:
        current().save(4)
    except TaskStopped:
        current().save(5)
        raise


@task
async def saves_slowly():
    saving = current().save_async(1)
    reporter = threading.Thread(target=lambda: [progress(0) for _ in range(20)])
    reporter.start()
    await saving
    reporter.join()
