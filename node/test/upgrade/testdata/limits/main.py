import os

from pytasks import task


@task(cache=True, version=1)
def upper():
    return [float("inf")]


@task(cache=True)
def draw():
    return os.urandom(6).hex()
