import os
import time

from pytasks import current, task


@task
def double(x):
    return 2 * x


@task(secrets=["API_KEY"])
def secret():
    return os.environ["API_KEY"].upper()


@task
def node_process():
    assert current().id
    return os.getppid()


@task
def sleep(seconds=3600):
    print("asleep")
    time.sleep(seconds)
