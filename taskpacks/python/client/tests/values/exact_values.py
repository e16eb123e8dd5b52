"""Random nested values, a strict comparison, and a trip through JSON, for the tests of exact values."""

import array
import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import ipaddress
import json
import os
import pathlib
import struct
import sys
import types
import typing
import uuid

from pytasks import File
from pytasks._values.exact import decode, encode

SEED = int(os.environ.get("EXACT_SEED", "1"))
ROUNDS = int(os.environ.get("EXACT_ROUNDS", "60"))
constructed = []  # the classes whose constructors have run


class Color(enum.Enum):
    RED = 0
    PAIR = (1, 2.5)
    OPAQUE = object()


class Level(enum.IntEnum):
    LOW = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Pair(typing.NamedTuple):
    left: object
    right: object = None


@dataclasses.dataclass
class Order:
    item: object
    count: int = 1
    total: int = dataclasses.field(init=False)
    note: str = dataclasses.field(init=False, default="none")

    def __post_init__(self):
        constructed.append(Order)
        self.count *= 2
        self.total, self._cache = self.count * 3, (self.count,)

    @dataclasses.dataclass(frozen=True)
    class Key:
        __slots__ = ("part",)
        part: object


def zones():
    found = [None, datetime.timezone.utc, datetime.timezone(datetime.timedelta(seconds=-3601), "odd")]
    if sys.version_info >= (3, 9):
        import zoneinfo

        found.append(zoneinfo.ZoneInfo("Europe/Berlin"))
    return found


def text(rng):
    pieces = ["", "a", "$file", "$pytasks", "1", "NaN", "\0", '"', "é", "\U0001f600", "\ud83d", "\ude00", "<"]
    return "".join(rng.choices(pieces, k=rng.choice([1, 1, 1, 3])))


def number(rng):
    return rng.choice([0.0, -0.0, 1.0, 5e-324, 1e308, float("inf"), -float("inf"), rng.random()])


def moment(rng):
    value = datetime.datetime(rng.choice([2, 1900, 2021, 9998]), 10, 31, 2, 30, 0, rng.choice([0, 1, 999999]))
    return value.replace(tzinfo=rng.choice(zones()), fold=rng.randrange(2))


def records(rng):
    """Returns a long list of plain JSON, which may have one part that is not."""
    made = [{"id": n, "tags": ["é", None, 0.5]} for n in range(30)]
    made[rng.randrange(30)][text(rng)] = rng.choice([1, text(rng), number(rng), 7**6000, (), made[0]["tags"]])
    return rng.choice([made, {str(n): item for n, item in enumerate(made)}, [made, made[3]], [made[3], made]])


KEYS = [  # each makes a value that has a hash
    text, text, number, moment,
    lambda rng: rng.choice([None, True, False, 0, 1, -1, 2**53 + 1, -2**64, 10**400, -7**6000, ...]),
    lambda rng: complex(number(rng), number(rng)),
    lambda rng: bytes(rng.choices(range(256), k=rng.choice([0, 3, 200]))),
    lambda rng: range(rng.randrange(-3, 3), rng.choice([0, 5, 10**30]), rng.choice([1, -2])),
    lambda rng: decimal.Decimal(rng.choice(["1.50", "-0", "1E+400", "-Infinity", "0.1" + "3" * 40])),
    lambda rng: fractions.Fraction(rng.randrange(-9, 10**30), 3),
    lambda rng: uuid.UUID(int=rng.getrandbits(128)),
    lambda rng: rng.choice([pathlib.Path, pathlib.PurePosixPath, pathlib.PureWindowsPath])("a", text(rng)),
    lambda rng: rng.choice([ipaddress.ip_address("::1"), ipaddress.ip_network("10.0.0.0/8")]),
    lambda rng: rng.choice([moment(rng).date(), moment(rng).timetz(), zones()[-1]]),
    lambda rng: rng.choice([datetime.timedelta.max, datetime.timedelta(0), datetime.timedelta(-1, 0, 1)]),
    lambda rng: rng.choice([*Color, Level.LOW, Access.READ, Access.READ | Access.WRITE, Access(0)]),
]
LEAVES = KEYS + [
    lambda rng: rng.choice([float("nan"), -float("nan"), decimal.Decimal("sNaN7"), slice(1, None, (2,))]),
    lambda rng: bytearray(rng.choice([0, 100])),
    lambda rng: array.array(rng.choice("bHqd"), range(rng.choice([0, 3, 100]))),
    lambda rng: [rng.choice([number, text, lambda rng: rng.getrandbits(64) - 2**63])(rng)] * rng.choice([9, 300]),
    lambda rng: text(rng) * 3000,
    records,
]


def key(rng, depth):
    if depth <= 0 or rng.random() < 0.7:
        return rng.choice(KEYS)(rng)
    inner = [key(rng, depth - 1) for _ in range(rng.randrange(3))]
    return rng.choice([tuple(inner), frozenset(inner), Pair(tuple(inner)), Order.Key(tuple(inner))])


def value(rng, depth=4, leaves=LEAVES, made=None):
    """Returns a random value. Some of its parts occur in it several times."""
    made = [] if made is None else made
    if made and rng.random() < 0.05:
        return rng.choice(made)
    if depth <= 0 or rng.random() < 0.25:
        made.append(rng.choice(leaves)(rng))
        return made[-1]
    items = [value(rng, depth - 1, leaves, made) for _ in range(rng.randrange(4))]
    keys = [key(rng, depth - 1) for _ in items]
    mapping = dict(zip(keys, items))
    made.append(rng.choice([
        items, items, tuple(items), mapping, {text(rng): item for item in items}, set(keys),
        collections.OrderedDict(mapping), collections.Counter(mapping), collections.deque(items, rng.choice([None, 5])),
        collections.defaultdict(rng.choice([None, list, int]), mapping), types.SimpleNamespace(all=items),
        Pair(items, keys), Order(items),
    ]))
    return made[-1]


def picture(value, seen=None, other=None):
    """Returns plain data that is equal for two values only if their types, content, order and sharing are.

    other(value, look) describes the values of libraries, and returns None for all others."""
    seen = {} if seen is None else seen
    cls = type(value)

    def look(inner):
        return picture(inner, seen, other)

    if cls.__hash__ is None and cls is not slice:
        if id(value) in seen:
            return "again", seen[id(value)][0]
        seen[id(value)] = len(seen), value
    inside = other and other(value, look)
    if inside is not None:
        pass
    elif cls in (float, complex):
        inside = struct.pack("dd", value.real, value.imag).hex()
    elif cls is int:
        inside = hex(value)
    elif isinstance(value, dict):
        inside = [(look(k), look(v)) for k, v in value.items()], repr(getattr(value, "default_factory", None))
    elif isinstance(value, (set, frozenset)):
        inside = sorted(repr(look(item)) for item in value)
    elif isinstance(value, (list, tuple, collections.deque)):
        inside = [look(item) for item in value], getattr(value, "maxlen", None)
    elif cls in (Order, types.SimpleNamespace):
        inside = sorted((name, look(vars(value)[name])) for name in sorted(vars(value)))
    elif cls is Order.Key:
        inside = look(value.part)
    elif isinstance(value, enum.Enum):
        inside = value.name or value.value
    else:
        inside = ascii(value)
    return cls.__qualname__, inside


def to_wire(tree):
    """Returns a tree as strict JSON, and the content of its files."""
    files = []

    def send(file):
        files.append(bytes(file._buffer()))
        return {"$file": len(files) - 1}

    return json.dumps(tree, allow_nan=False, default=send), files


def from_wire(text, files):
    def receive(found):
        return File._of_buffers([files[found["$file"]]], "file") if "$file" in found else found

    return json.loads(text, object_hook=receive)


def trip(value, **options):
    return decode(from_wire(*to_wire(encode(value, **options))))
