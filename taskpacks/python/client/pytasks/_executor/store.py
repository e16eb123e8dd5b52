"""Turns the arguments of calls into parcels, and sends their large parts to the cluster, each only once."""

from __future__ import annotations

import collections
import copyreg
import functools
import itertools
import pickle
import sys
import threading
import time
import types
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Sequence, Tuple

from .. import stored
from .._base.runtime import cells_of
from .._program import pickling
from .._program.pickling import ATOMS, MAX_APART, Inspect, Parcel, Pickled, is_atom
from .._sharing import objects
from .._transport.features import UPGRADE
from .._transport.outbox import MAX_VALUE
from .._values.files import EPHEMERAL_TYPE, VALUE_TYPE, File
from .envelope import MAX_INLINE
from .uploads import Upload

SMALL = 8 << 10  # such a blob is sent with every call that has it, in bytes
PRESUMED = 1 << 20  # a smaller value is pickled for each call unless it is certain not to change, in bytes
MAX_COPIES = 512 << 20  # of all copies together, unless one call has more; in bytes
MAX_SINGLE = 32 << 20  # of those whose value has come only once
MAX_HEADS = 8
MAX_SEEN = 1000
SAMPLE = 32  # bytes

Dump = Callable[[Sequence[Any], Sequence[Any]], Pickled]


class Seen:
    """A blob that has been placed before. Comparing with a copy is many times faster than hashing."""

    def __init__(self) -> None:
        self.count = 0
        self.copy: Optional[Tuple[bytes, Upload]] = None


class Unchanged:
    """What has been prepared for a caller that knows that no value changes between its calls."""

    def __init__(self) -> None:
        self.large: Dict[int, Any] = {}  # the values that go into a head if they come again, by their ids
        self.heads: Dict[Tuple[int, ...], Pickled] = {}  # of the values that calls share, by their ids
        self.buffers: Optional[Dict[Tuple[int, int], Any]] = {}

    def note(self, known: List[Any], apart: List[Any], pickled: Pickled) -> None:
        """Gets the values of a call: those in its head, and those with a segment in pickled."""
        self.large.update((id(value), value) for value, parts in zip(apart, pickled.segments) if is_large(parts))

    def head_of(self, values: List[Any], dump: Dump) -> Pickled:
        key = tuple(map(id, values))  # the memo of the head keeps them from being used again
        if key not in self.heads:
            if len(self.heads) >= MAX_HEADS:
                del self.heads[next(iter(self.heads))]
            self.heads[key] = dump([], values)
        return self.heads[key]


class Presumed(Unchanged):
    """For a caller that may presume it, but must check afterwards. Its values come from a generator and may not fit
    into memory together, so this keeps only those of the latest call."""

    def __init__(self) -> None:
        super().__init__()
        self.buffers = None
        self.seconds = 0.0  # how long it took to pickle the head
        self.has_changed = False
        self.is_current: Callable[[], bool] = lambda: True  # pickles the values of the head again

    def note(self, known: List[Any], apart: List[Any], pickled: Pickled) -> None:
        large = (value for value, size in zip(apart, pickled.sizes) if size >= PRESUMED)
        self.large = {id(value): value for value in (*known, *large)}

    def head_of(self, values: List[Any], dump: Dump) -> Pickled:
        for key, head in list(self.heads.items()):
            if set(key) == set(map(id, values)):
                return head
        self.check()
        began, head = time.monotonic(), super().head_of(values, dump)
        self.seconds, first = time.monotonic() - began, head.digest()
        self.is_current = lambda: dump([], values).digest() == first
        return head

    def check(self) -> None:
        """Forgets the head, and sets has_changed if calls may have got an outdated value from it."""
        is_current, self.is_current, self.heads = self.is_current, lambda: True, {}
        try:
            self.has_changed = self.has_changed or not is_current()
        except Exception:
            self.has_changed = True  # it could be pickled before


class Store:
    """It is safe to use from several threads."""

    def __init__(self, inspect: Optional[Inspect] = None, like_joblib: bool = False) -> None:
        self.check, self.like_joblib = inspect, like_joblib
        self.shared: Dict[int, Any] = {}  # the objects that calls can reach in this program, by id
        self.can_share = False  # set before the first call
        self.has_stand_ins = False  # calls get objects of the program whose call has made this pool
        self.nodes: Any = None  # set before the first call
        self.format = stored.OLD  # the same
        self.lock = threading.Lock()
        self.seen: collections.OrderedDict[Any, Seen] = collections.OrderedDict()  # oldest first; guarded by lock
        self.large: set[int] = set()  # the ids of values whose pickles were large; only a hint
        self.has_large = False  # there has been one, so it pays to look inside of containers
        self.has_cycles = False  # then it does not: see has_cycle
        self.room = MAX_COPIES

    def dump(
        self, values: Sequence[Any], unchanged: Optional[Unchanged] = None, likely: Sequence[Any] = ()
    ) -> Pickled:
        """Pickles values so that a large one has the same bytes whatever the others are. likely has the objects in
        them that may come again, if those are not the values themselves."""
        apart = self.apart(likely or values, self.has_large) if len(values) > 1 or likely or self.has_large else []
        known = [value for value in apart if id(value) in unchanged.large] if unchanged else []
        head = unchanged.head_of(known, self.pickle) if unchanged and known else None
        apart = [value for value in apart if not any(value is other for other in known)]
        pickled = self.pickle(values, apart, head)
        if not self.has_cycles and has_cycle(known + apart, (head.segments[:-1] if head else []) + pickled.segments):
            self.has_cycles = True
            return self.dump(values, unchanged, likely)
        if len(self.large) > MAX_SEEN:
            self.large = set()
        large = [value for value, parts in zip(apart, pickled.segments) if is_large(parts)]
        if not self.has_large and (any(map(is_large, pickled.segments)) or max(pickled.sizes) >= PRESUMED):
            self.has_large = True  # later calls get other pickles, and this one must have the same
            large = [value for value in large if not any(True for _ in members(value))]
            self.large.update(map(id, large))
            if list(map(id, self.apart(likely or values, True))) != list(map(id, apart)):
                return self.dump(values, unchanged, likely)
        self.large.update(map(id, large))
        if unchanged:
            unchanged.note(known, apart, pickled)
        return pickled

    def pickle(self, values: Sequence[Any], apart: Sequence[Any], head: Optional[Pickled] = None) -> Pickled:
        return pickling.dump(values, apart, self.inspect, head=head, like_joblib=self.like_joblib, format=self.format)

    def inspect(self, obj: Any) -> Any:
        """Is the Inspect for everything that goes to a worker."""
        reduced = objects.reduce(obj)
        if type(obj).__module__ == objects.REMOTE:
            self.has_stand_ins = True
            obj._pass_on()
        if reduced is None:
            return self.check and self.check(obj)
        if not self.can_share:
            raise objects.Unshareable("calls can share a %s only on cluster level %d. %s" % (
                type(obj).__name__, objects.LEVEL, UPGRADE))
        self.shared[id(obj)] = obj
        return reduced

    def apart(self, values: Sequence[Any], looks_inside: bool) -> List[Any]:
        """Returns the objects that get a pickle of their own, in order."""

        def rank(value: Any) -> Tuple[bool, int]:
            return id(value) not in self.large, 0 if self.has_cycles else -size_of(value)

        outer = sorted({id(value): value for value in values if not is_atom(value)}.values(), key=rank)[:MAX_APART]
        if self.has_cycles or not looks_inside:
            return outer
        inner = {id(part): part for value in outer for part in members(value)}
        chosen = {id(value): value for value in (*sorted(inner.values(), key=rank)[:MAX_APART], *outer)}
        return sorted(chosen.values(), key=rank)

    def expect(self, first: Sequence[Any], second: Sequence[Any], unchanged: Unchanged) -> None:
        """Pickles what the first two calls of a map have in common, and keeps that if it is large."""
        again = set(map(id, self.apart(second, True)))
        common = [value for value in self.apart(first, True) if id(value) in again]
        try:
            head = unchanged.head_of(common, self.pickle)
        except Exception:
            return  # each call gets the error
        if sum(head.sizes) >= SMALL:
            self.has_large = True
            self.large.update(map(id, common))
            unchanged.large.update(zip(map(id, common), common))

    def parcel(
        self, pickled: Pickled, shared: bool = False, unchanged: Optional[Unchanged] = None, ephemeral: bool = False
    ) -> Parcel:
        """Sends or copies the large parts now, because the program may change them. shared says that many tasks will
        have the parcel. ephemeral says that the program will send them again if they are lost."""

        def place(parts: List[Any]) -> Any:
            placed = unchanged.buffers if unchanged else None
            if placed is None or len(parts) > 1 or type(parts[0]) is bytes or len(parts[0]) <= MAX_INLINE:
                return self.place(parts, shared, ephemeral)
            key = id(parts[0].obj), len(parts[0])
            if key not in placed:
                placed[key] = self.place(parts, shared, ephemeral), parts  # the parts keep their id in use
            return placed[key][0]

        self.room = max(MAX_COPIES, sum(pickled.sizes))
        if pickled.head is not None and not pickled.head.sent.segments:
            pickled.head.sent = pickled.head.parcel(lambda parts: self.place(parts, True, ephemeral))
        parcel = pickled.parcel(place)
        return parcel._replace(files=[Upload(self.nodes, file) for file in parcel.files]) if parcel.files else parcel

    def place(self, parts: List[Any], shared: bool = False, ephemeral: bool = False) -> Any:
        """Returns bytes or an Upload with the content of some buffers."""
        size = sum(map(len, parts))
        if size < SMALL:  # always a copy: the pickler's own bytes keep a block of 4 KiB from being used again
            return b"".join([*parts, b""])
        seen = self.look_up(parts, size, ephemeral)
        copy = seen.copy
        seen.count += 1
        if copy is not None and is_equal(copy[0], parts) and copy[1].error() is None:
            return copy[1]
        if seen.count == 1 and size <= MAX_INLINE and not shared:
            return b"".join(parts)
        is_repeated = seen.count >= (2 if size <= MAX_COPIES else 3)
        has_copy = is_repeated or ephemeral and size <= MAX_VALUE  # the outbox copies a small one anyway
        parts = [b"".join(parts)] if has_copy else parts
        file = File._of_buffers(parts, "argument", EPHEMERAL_TYPE if ephemeral else VALUE_TYPE)
        upload = Upload(self.nodes, file, shared or has_copy and seen.count > 1)
        if has_copy:
            seen.copy = parts[0], upload
            self.drop_old_copies()
        return upload

    def place_once(self, parts: List[Any], ephemeral: bool = False) -> Any:
        """Is like place, for content that will not come again."""
        if sum(map(len, parts)) <= 2 * MAX_INLINE:
            return b"".join(parts)
        return Upload(self.nodes, File._of_buffers(parts, "calls", EPHEMERAL_TYPE if ephemeral else VALUE_TYPE))

    def look_up(self, parts: List[Any], size: int, ephemeral: bool) -> Seen:
        """Returns the entry of a blob. Different blobs may have the same one."""
        middle = parts[len(parts) // 2]
        samples = parts[0][:SAMPLE], middle[len(middle) // 2:len(middle) // 2 + SAMPLE], parts[-1][-SAMPLE:]
        key = size, b"".join(samples), ephemeral
        with self.lock:
            seen = self.seen[key] = self.seen.pop(key, Seen())
            if len(self.seen) > MAX_SEEN:
                self.seen.popitem(last=False)
        return seen

    def drop_old_copies(self) -> None:
        total = single = 0
        with self.lock:
            for (size, *_), seen in reversed(self.seen.items()):
                total += size if seen.copy else 0
                single += size if seen.copy and seen.count == 1 else 0
                if total > self.room or seen.count == 1 and single > MAX_SINGLE:
                    seen.copy = None

    def clear(self) -> None:
        with self.lock:
            self.seen.clear()


def is_large(parts: List[Any]) -> bool:
    return sum(map(len, parts)) >= SMALL


def size_of(value: Any) -> int:
    """Guesses the size of a value. The __sizeof__ of other classes, such as a frame, may read all their data."""
    return sys.getsizeof(value) if type(value) in (list, tuple, dict, set, str, bytes) else 1000


def has_cycle(values: List[Any], segments: List[List[Any]]) -> bool:
    """Reports whether the pickle of a value's member has taken the value along, so that its own is only a reference.
    Such a cycle must be entered where pickle would enter it, or a set may get an object that has no attributes yet."""
    for index, (value, (data, *_)) in enumerate(zip(values, segments)):
        if len(data) == 5 or len(data) == 17 and data[11:12] == pickle.LONG_BINGET:
            inner = set(map(id, members(value)))
            others = [other for other in values[:index] if id(other) not in inner]
            if len(others) < index and not any(part is value for other in others for part in members(other)):
                return True
    return False


def is_equal(content: bytes, parts: List[Any]) -> bool:
    """content is as long as the parts together. == on a memoryview would compare the items one by one."""
    offset = 0
    for part in parts:
        if not content.startswith(part, offset):
            return False
        offset += len(part)
    return True


# ---- Objects that several calls have in common ----

# A local pool pickles a chunk in one piece. So its calls share one copy of an object that they may change, and the
# results depend on where chunks begin.

DEPTH = 3  # how far below an argument it looks
WIDTH = 20  # at so many items of each container
COMPARED = 256  # and at so many calls
PICKLING = ("__reduce__", "__reduce_ex__", "__getstate__")
NAMED = (type, types.FunctionType, types.ModuleType)
FIXED = (str, bytes, range, frozenset, type, types.ModuleType, File)


def changeable(value: Any, depth: int = DEPTH) -> Iterator[Any]:
    """Yields the objects in a value that a call may change."""
    cls: Any = type(value)
    if cls in ATOMS or isinstance(value, FIXED):
        return
    parts: Iterable[Any]
    if isinstance(value, types.FunctionType):
        is_by_value = "<" in value.__qualname__  # the others travel by name
        parts = [*(value.__defaults__ or ()), *cells_of(value).values()] if is_by_value else ()
    elif cls in (types.MethodType, types.BuiltinMethodType):
        parts = [value.__self__]
    elif cls is functools.partial:
        parts = [value.func, *value.args, *value.keywords.values()]
    elif isinstance(value, tuple):
        parts = value
    else:
        if cls.__hash__ in (None, object.__hash__):  # a class that hashes its content promises that it stays
            yield value
        parts = value.values() if cls is dict else value if cls is list else getattr(value, "__dict__", {}).values()
    for part in itertools.islice(parts, WIDTH) if depth else ():
        if type(part) not in ATOMS:
            yield from changeable(part, depth - 1)


def members(value: Any, depth: int = DEPTH) -> Iterator[Any]:
    """Yields the objects in small containers that a pickle of the value is sure to have, the innermost first."""
    cls: Any = type(value)
    parts: Any = ()
    if cls is functools.partial:
        parts = [value.func, *value.args, *value.keywords.values()]
    elif isinstance(value, types.MethodType):
        parts = [value.__self__]
    elif cls not in copyreg.dispatch_table and not isinstance(value, NAMED) and all(
        getattr(cls, name, None) is getattr(object, name, None) for name in PICKLING
    ):
        state = value if isinstance(value, (tuple, list, dict)) else getattr(value, "__dict__", ())
        parts = state.values() if type(state) is dict else state if isinstance(state, tuple) or cls is list else ()
    for part in parts if depth and len(parts) <= WIDTH else ():
        if not is_atom(part) and not isinstance(part, NAMED):
            yield from members(part, depth - 1)
            yield part


def has_state(function: Any) -> bool:
    return any(True for _ in changeable(function))


def shared_by(calls: Iterable[Iterable[Any]]) -> List[Any]:
    """Returns some of the changeable objects that are among the arguments of more than one call."""
    seen: Dict[int, Any] = {}
    shared: Dict[int, Any] = {}
    for arguments in itertools.islice(calls, COMPARED):
        found = {id(obj): obj for argument in arguments for obj in changeable(argument)}
        shared.update({key: obj for key, obj in found.items() if key in seen})
        seen.update(found)
    return list(shared.values())[:MAX_APART]
