"""Paths as values, between Windows and a node. It prints "ok"."""

import dataclasses
import datetime
import os
import pathlib
from operator import ne
from pathlib import Path, PurePosixPath, PureWindowsPath

import pytasks

DATA = Path("data", "a.csv")


@dataclasses.dataclass
class Job:
    source: Path


def describe(path):
    return path.name, path.parent.name, path.is_absolute(), isinstance(path, Path)


def same(value):
    return value


def from_globals():
    return describe(DATA), describe(LATE)


def local_times():
    start = datetime.datetime(datetime.date.today().year, 1, 2, tzinfo=datetime.timezone.utc).timestamp()
    return [datetime.datetime.fromtimestamp(start + 3600 * hours) for hours in range(360 * 24)]


def fail(path):
    raise KeyError(path)


@pytasks.task
def typed(path: Path, job: Job) -> list:
    return [*describe(path), *describe(job.source), LATE.name]


@pytasks.task(exact=True)
def exact(value):
    return value


@pytasks.task
def failing() -> None:
    raise KeyError(Path("out", "b.txt"))


def check(what, got, want):
    assert got == want and repr(got) == repr(want), "%s: got %r, want %r" % (what, got, want)


if __name__ == "__main__":
    LATE = Path("late") / "b.csv"
    paths = [DATA, Path(), Path("..", "x"), Path(r"D:\other\x.csv"), Path("D:\\"), Path(r"\\server\share\x")]
    nested = {DATA: [Job(DATA), {*paths[:1]}], "pure": (PurePosixPath("a\\b/c"), PureWindowsPath(r"C:\a\b"))}
    with pytasks.Executor(max_workers=1) as pool:
        check("there", list(pool.map(describe, paths[:4])), list(map(describe, paths[:4])))
        check("and back", pool.submit(same, [paths, nested]).result(), [paths, nested])
        check("the class", pool.submit(same, pathlib.Path).result(), Path)
        check("globals", pool.submit(from_globals).result(), from_globals())
        check("a method", pool.submit(DATA.with_suffix, ".txt").result(), DATA.with_suffix(".txt"))
        check("an exception", pool.submit(fail, DATA).exception().args, (DATA,))
        check("a function of nt", pool.submit(os.path.isdir, ".").result(), True)
        check("one of ntpath", pool.submit(os.path.basename, r"a\b").result(), "b")
        check("the zone", [pair for pair in zip(pool.submit(local_times).result(), local_times()) if ne(*pair)], [])
        assert pool.submit(os.getpid).result() > 0
    check("typed", typed.remote(paths[3], Job(DATA)), typed(paths[3], Job(DATA)))
    check("exact", exact.remote([paths, nested]), [paths, nested])
    try:
        failing.remote()
    except KeyError as err:
        check("the exception of a task", err.args, (Path("out", "b.txt"),))
        print("ok")
