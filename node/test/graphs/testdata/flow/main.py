import hashlib
import os
from typing import Any, List

import pytasks
from pytasks import File, task

SIZE = 200_000


@task
def text(letter: str) -> str:
    return letter * SIZE


@task
def noise() -> str:
    return os.urandom(SIZE).hex()


@task
def file(letter: str) -> File:
    with open("value.txt", "w") as out:
        out.write(letter * SIZE)
    return File("value.txt")


@task
def digest(texts: List[str], files: List[File]) -> str:
    return hashlib.sha256("".join(texts).encode() + b"".join(f.read_bytes() for f in files)).hexdigest()


@task
def pass_on(value: File) -> File:
    return value


@task
def resume(value: File) -> Any:
    """Puts its input into a checkpoint, and returns it from there in the next attempt."""
    current = pytasks.current()
    if current.saved is None:
        current.save(value)
        raise RuntimeError("saved")
    return current.saved


@task(secrets=["FLOW_READY"])
def read_variable() -> str:
    return os.environ["FLOW_READY"]
