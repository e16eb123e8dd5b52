"""Uses files as the programs of a user do."""

import os
import sqlite3
import subprocess
from contextlib import closing
from typing import List

from pytasks import File, task


@task
def append(path: str) -> int:
    with open(path, "a", opener=lambda name, flags: os.open(name, flags, 0o644)) as file:
        file.write("x")
    return os.path.getsize(path)


@task
def insert(path: str) -> int:
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("pragma journal_mode=wal")
        db.execute("create table if not exists visits (pid)")
        db.execute("insert into visits values (?)", [os.getpid()])
        return int(db.execute("select count(*) from visits").fetchone()[0])


@task
def end_process() -> None:
    """Makes the node start another process for the next task."""
    os._exit(1)


@task
def ids() -> List[int]:
    return [os.getuid(), os.getgid(), os.stat(".").st_uid]


@task
def variable(name: str) -> str:
    """Returns the content of the file that an environment variable names."""
    with open(os.environ[name]) as file:
        return file.read()


@task
def make_file() -> File:
    subprocess.run("echo made > made.txt && echo done > /dev/stderr", shell=True, check=True)
    return File("made.txt")


@task
def truncate() -> int:
    with open("long", "w") as file:
        file.write("12345")
    os.truncate("long", 2)
    return os.path.getsize("long")


@task
def replace() -> List[str]:
    os.mkdir("out")
    open("a", "w").close()
    os.replace("a", "out/a")
    return os.listdir("out")
