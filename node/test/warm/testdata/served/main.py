import os

from pytasks import task


@task(keep_workers=True)
def alone() -> int:
    return os.getpid()


@task(keep_workers=True, concurrency=4)
def shared() -> int:
    return os.getpid()


@task
def plain() -> int:
    return os.getpid()
