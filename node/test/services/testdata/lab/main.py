"""Tasks that differential.py calls on a node and in eager mode."""

import asyncio
import dataclasses
import datetime
import decimal
import enum
import sys
import time
from typing import Dict, List, Literal, Optional, Set, Tuple, TypedDict, Union

from pytasks import File, Permanent, Retry, around_task, current, progress, task


class Color(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Point:
    x: int
    y: float = 0.0


class Row(TypedDict):
    name: str
    points: List[Point]


class Declined(Exception):
    def __init__(self, code):
        super().__init__("declined with %d" % code)
        self.code = code


def seen(value):
    return "%s %r" % (type(value).__name__, value)


def typed(name, annotation):
    """Defines a task that says what has arrived for a parameter with this type."""
    def show(x):
        return seen(x)

    show.__name__ = show.__qualname__ = name
    show.__annotations__ = {"x": annotation} if annotation else {}
    return task(show)


TYPED = [typed("takes_" + name, annotation) for name, annotation in {
    "anything": None, "int": int, "float": float, "str": str, "bool": bool, "bytes": bytes, "list": list,
    "ints": List[int], "dict": Dict[str, float], "keys": Dict[int, str], "optional": Optional[int], "set": Set[int],
    "union": Union[List[int], str, None], "literal": Literal["a", 1], "time": datetime.datetime, "enum": Color,
    "date": datetime.date, "pair": Tuple[int, str], "decimal": decimal.Decimal, "point": Point, "row": Row,
    "file": File,
}.items()]

VALUES = [
    None, True, 1, 2**70, 1.0, float("nan"), "a", "red", "2024-02-29T12:00:00Z", "2023-02-29", b"\0\xff", [1, 2],
    [1, "a"], (1, "a"), {1, 2}, {"a": 1}, {1: "a"}, {"x": 1}, {"x": 1, "z": 2}, {"$pytasks": "float", "value": 1},
    Point(1, 2.5), Point("1"), {"name": "n", "points": [Point(1), {"y": 1}]}, Color.RED, decimal.Decimal("1.10"),
    ValueError, datetime.datetime(2024, 2, 29, 12, tzinfo=datetime.timezone.utc), datetime.date(2024, 2, 29),
]


@task
def gives(index: int):
    return VALUES[index]


@task(exact=True)
def exactly(x):
    return seen(x), x


@task
def variadic(a: int, /, b: str = "b", *rest: int, c: float = 1, **more: bool):
    return seen((a, b, rest, c, more))


@task
def size(x: bytes):
    return x * 2, len(x)


@task
def upper(file: File) -> File:
    with open("upper.txt", "w") as out:
        out.write(file.read_text().upper() + file.name)
    return File("upper.txt")


def errors():
    return {
        "key": lambda: KeyError("k"), "own": lambda: Declined(5), "permanent": lambda: Permanent("no"),
        "retry": lambda: Retry("later", after=0.001), "os": lambda: ConnectionResetError(104, "reset"),
        "exit": lambda: sys.exit(3),
    }


@task
def fails(how: str, until: int = 1000):
    progress(0.5, "half")
    if current().attempt >= until:
        return current().attempt
    raise errors()[how]()


@task(retry_on=[ConnectionError], max_attempts=2)
def picky(how: str):
    raise errors()[how]()


@task
def slow(seconds: float):
    time.sleep(seconds)


@task
async def sleeps(x: int):
    await asyncio.sleep(0)
    return await child.submit(x)


@task
def counts(n: int, then: str = ""):
    yield from ((i, float("inf")) for i in range(n))
    if then:
        raise errors()[then]()


@task
async def counts_async(n: int):
    for i in range(n):
        yield i


@task
def child(x: int):
    return [x, current().parent, current().traceparent, current().type]


@task
def parent(x):
    result = child.remote(x)
    return [result[1] == current().id, result[2:]]


@task
def loses():
    child.submit("no number")


events = []


@around_task
def record(call):
    events[:] = [call.type, call.attempt]
    try:
        yield
    except KeyError as err:
        if call.type.endswith("picky"):
            raise ConnectionError("from the hook") from err


@task
def hooked():
    return events
