"""Tasks that need only the standard library. Most return the repr of what they get."""

import collections
import dataclasses
import datetime
import enum
import functools
import math
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import (
    Any, Counter, DefaultDict, Deque, Dict, List, NamedTuple, Optional, Sequence, Set, Tuple, TypedDict, Union,
)

from pytasks import File, task

INF = float("inf")


@dataclasses.dataclass
class Pay:
    cents: int


@dataclasses.dataclass
class Refund:
    cents: int


@dataclasses.dataclass
class Tip(Pay):
    note: str = ""


@dataclasses.dataclass
class Box:
    side: int
    area: int = dataclasses.field(init=False)

    def __post_init__(self):
        self.area = self.side ** 2


@dataclasses.dataclass
class Tree:
    size: float
    left: Optional["Tree"] = None


class Point(NamedTuple):
    x: float
    y: float


class Order(TypedDict):
    price: Decimal
    size: float


class Planet(enum.Enum):
    EARTH = (6.0, 6.4)


class Mode(enum.Flag):
    READ = 1
    WRITE = 2


DayOrName = Union[datetime.date, str]
Nested = Union[int, Tuple["Nested", ...]]


@task
def show(
    data: bytes = None, price: Decimal = None, ratio: Fraction = None, wave: complex = None, big: int = None,
    wait: datetime.timedelta = None, at: datetime.datetime = None, clock: datetime.time = None,
    zone: datetime.tzinfo = None, number: float = None, text: str = None, anything: Any = None,
    counts: Dict[int, int] = None, grid: Dict[Tuple[int, int], float] = None, table: dict = None, items: list = None,
    numbers: List[float] = None, pair: Tuple[Decimal, float] = None, sequence: Sequence[int] = None,
    unique: Set[Tuple[int, str]] = None, queue: Deque[int] = None, tally: Counter[str] = None, steps: range = None,
    pay: Pay = None, entry: Union[Pay, Refund] = None, entries: List[Union[Pay, Refund]] = None, box: Box = None,
    tree: Tree = None, point: Point = None, order: Order = None, planet: Planet = None, mode: Mode = None,
    day_or_name: Union[datetime.date, str] = None, nested: Nested = None, alias: "DayOrName" = None,
    groups: DefaultDict[str, List[float]] = None,
):
    return [repr(value) for value in locals().values() if value is not None]


@task
def spread(first: int, /, second: int = 2, *rest: Decimal, last: int = 0, **others: Tuple[int, int]):
    return repr((first, second, rest, last, others))


def passing(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return "wrapped " + function(*args, **kwargs)

    return wrapper


@passing
@task
def wrapped(*args, **kwargs):
    return repr((args, kwargs))


@task
def loose(value):
    return repr(value)


@task(exact=True)
def echo(value):
    return value


@task(exact=True)
def half(number: float):
    return repr(number)


SAMPLES = {
    "floats": {"low": -INF, "text": "NaN", "list": [INF]},
    "pair": (Refund(1), {2: Decimal("0.5")}),
    "refunds": [Refund(1), Refund(2)],
    "lookalike": [{"$pytasks": "float", "value": None, "text": "inf"}],
    "plain": {"a": [1, 2.5, None]},
    "fraction": Fraction(1, 3),
    "counter": collections.Counter("aab"),
}


@task
def sample(name: str):
    return SAMPLES[name]


@task(exact=True)
def exact_sample(name: str):
    return SAMPLES[name]


@task
def stream():
    yield INF
    yield 1, 2


@task(exact=True)
def exact_stream(count: int, size: int):
    for n in range(count):
        yield n, bytes([n]) * size


@task
def texts(count: int, size: int):
    for n in range(count):
        yield str(n) * size


@task
def repeat(item: Any, count: int):
    return [item] * count


@task(exact=True)
def exact_range(count: int):
    return list(range(count))


@task
def size(n: int, value: list):
    return len(value) + n


@task
def total(numbers: List[int]):
    return sum(numbers)


@task
def file_and_pair():
    Path("note.txt").write_text("hello")
    return File("note.txt"), 1


@task(exact=True)
def own_path():
    Path("note.txt").write_text("hello")
    return [Path("note.txt")]


@task(exact=True)
def append(first, *others):
    first.append(1)
    return others


@task
def read(file: File):
    return file.read_text()


@task
def rows(count: int, kind: str):
    return [(n, [n]) if kind == "tuples" else Refund(n) for n in range(count)]


@task
def last(items: list):
    return repr(items[-1])


@task
def negative_nan():
    return -(INF - INF) if math.copysign(1, INF - INF) > 0 else INF - INF


@task
def sign(number: float):
    return math.copysign(1, number)


@task
def scribble():
    Path("forgotten.txt").write_text("hello")
    return [1]
