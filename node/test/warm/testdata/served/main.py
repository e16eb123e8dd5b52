import os

import huggingface_hub  # noqa: F401
from pytasks import task


def load() -> int:
    os.path.exists("model.safetensors")
    return os.getpid()


@task
def alone() -> int:
    return load()


@task(concurrency=4)
def shared() -> int:
    return load()


@task(cpu=0.5, memory="500MB")
def plain() -> int:
    return os.getpid()
