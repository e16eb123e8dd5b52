"""Reads and fills the caches of functools.lru_cache, which has no methods for that."""

from __future__ import annotations

import functools
import gc
import itertools
import operator
import threading
import types
import weakref
from typing import Any, Dict, Iterator, NamedTuple, Tuple

from . import places

# The arguments, the keyword arguments, and the names of their types, because a cache may tell 1 from 1.0. In place of
# an argument that is compared by identity, such as self, it has where the program keeps that: see places.py.
Call = Tuple[Tuple[Any, ...], Tuple[Tuple[str, Any], ...], str]
Results = Dict[Call, Any]


class Read(NamedTuple):
    entries: list[Any]
    results: Results
    roots: list[tuple[places.Place, Any]]  # the variables in which arguments were looked for
    placed: list[tuple[places.Place, Any]]  # those that were found
    unplaced: set[int]  # the ids of the others


# By the function inside: Python 3.8 has no weak references to caches.
_read: weakref.WeakKeyDictionary[Any, Read] = weakref.WeakKeyDictionary()
_given: weakref.WeakKeyDictionary[Any, Results] = weakref.WeakKeyDictionary()
_placed: dict[Any, dict[places.Place, object]] = {}  # by cache: the objects for which a worker has filled it


def function_in(cached: Any) -> Any:
    """A cache may also be around the method of one object."""
    inner = vars(cached).get("__wrapped__")
    return inner.__func__ if isinstance(inner, types.MethodType) else inner


def entries_of(cached: Any) -> list[Any]:
    """Returns all keys of a cache, and then their results."""
    parts = gc.get_referents(cached)
    table = [part for part in parts if type(part) is dict and part is not vars(cached)][-1].copy()
    if cached.cache_info().maxsize is None:
        return [*table, *table.values()]
    keys, rest = set(map(id, table)), iter(parts)
    results = {id(part): next(rest) for part in rest if id(part) in keys}  # each result follows its key
    kept = [key for key in table if id(key) in results]
    return [*kept, *(results[id(key)] for key in kept)]


def find_mark() -> object:
    """Returns the object that stands between the arguments and the keyword arguments in a key."""
    probe = functools.lru_cache(dict)
    probe(name=1)
    return entries_of(probe)[0][0]


def call_for(key: Any, is_typed: bool, mark: object) -> Call:
    items = key if type(key) is tuple else (key,)
    end = next((index for index, item in enumerate(items) if item is mark), len(items) // (1 + is_typed))
    rest = items[end + 1:] if items[end:] and items[end] is mark else ()
    rest = rest[:(len(rest) - end) // 3 * 2] if is_typed else rest  # without the types at its end
    return items[:end], tuple(zip(rest[::2], rest[1::2])), " ".join(type(item).__name__ for item in items)


def values_in(call: Call) -> list[Any]:
    return [*call[0], *(value for _, value in call[1])]


def ends_with_types(key: Any, mark: object) -> bool:
    kinds = tuple(map(type, values_in(call_for(key, True, mark))))
    return key == () or type(key) is tuple and bool(kinds) and key[-len(kinds):] == kinds


def calls_in(cached: Any, entries: list[Any]) -> Results:
    keys, mark = entries[:len(entries) // 2], find_mark()
    may_be_typed = not hasattr(cached, "cache_parameters") or cached.cache_parameters()["typed"]  # from 3.9
    is_typed = may_be_typed and all(ends_with_types(key, mark) for key in keys)
    return dict(zip((call_for(key, is_typed, mark) for key in keys), entries[len(keys):]))


def results_of(cached: Any) -> Results:
    """Returns what a cache has. It is the same object as long as the cache stays as it is."""
    entries, last = entries_of(cached), _read.get(cached.__wrapped__)
    if last is not None and are_same(entries, last.entries) and not has_moved(last):
        return last.results
    calls = calls_in(cached, entries)
    objects = {id(part): part for call in calls for part in parts_in(values_in(call)) if is_unique(part)}
    roots = places.roots() if objects else []
    found = places.places_of(objects, roots)
    results = calls if not objects else {one: calls[call] for call in calls for one in with_places(call, found)}
    if last is not None and are_same(entries, last.entries) and list(results) == list(last.results):
        results = last.results if are_same(list(results.values()), list(last.results.values())) else results
    placed = [(place, objects[key]) for key, some in found.items() for place in some]
    _read[cached.__wrapped__] = Read(entries, results, roots, placed, objects.keys() - found.keys())
    return results


def are_same(first: list[Any], second: list[Any]) -> bool:
    return len(first) == len(second) and all(map(operator.is_, first, second))


def has_moved(last: Read) -> bool:
    """Reports whether the arguments in a cache may have other places now."""
    if last.roots and not are_same([value for _, value in places.roots()], [value for _, value in last.roots]):
        return True
    return any(places.object_at(place) is not value for place, value in last.placed)


def unplaced_in(cached: Any) -> set[int]:
    """Returns the ids of the arguments whose results the last results_of has left out."""
    return _read[cached.__wrapped__].unplaced


def is_unique(value: Any) -> bool:
    """Reports whether a copy of a value equals nothing, as that of an ordinary object does."""
    kind: Any = type(value)
    return kind.__hash__ is object.__hash__ and (hasattr(kind, "__weakref__") or hasattr(kind, "__slots__"))


def parts_in(value: Any) -> Iterator[Any]:
    for part in value:
        yield from parts_in(part) if type(part) is tuple else [part]


def with_places(value: Any, found: dict[int, list[places.Place]]) -> list[Any]:
    """Returns a call, or a part of one, once for each choice of places."""
    if type(value) is tuple:
        return list(itertools.product(*(with_places(part, found) for part in value)))
    return found.get(id(value), []) if is_unique(value) else [value]


def with_objects(value: Any, found: dict[places.Place, object]) -> Any:
    """Reverses with_places, and adds each place to found. Its object is None if this process has none there."""
    if places.is_place(value):
        return found.setdefault(value, places.object_at(value))
    return tuple(with_objects(part, found) for part in value) if type(value) is tuple else value


def fill(cached: Any, results: Results) -> None:
    """Replaces what a cache has. Only a call can fill it, so for that time its function gets other code."""
    fn, thread = function_in(cached), threading.get_ident()
    real = types.FunctionType(fn.__code__, fn.__globals__, fn.__name__, fn.__defaults__, fn.__closure__)
    real.__kwdefaults__ = fn.__kwdefaults__

    def answer(args: Any, kwargs: Any) -> object:
        return result if threading.get_ident() == thread else real(*args, **kwargs)

    cells = ["cell%d" % index for index in range(len(fn.__closure__ or ()))]  # the code must have as many
    make = eval("lambda {0}: lambda *a, _answer, **k: [_answer(a, k), {0}][0]".format(", ".join(cells)))
    cached.cache_clear()
    fn.__kwdefaults__ = {**(fn.__kwdefaults__ or {}), "_answer": answer}
    fn.__code__, fn.__defaults__ = make(*cells).__code__, None
    try:
        for (args, kwargs, _), result in results.items():
            cached(*args, **dict(kwargs))
    finally:
        fn.__defaults__, fn.__code__, fn.__kwdefaults__ = real.__defaults__, real.__code__, real.__kwdefaults__


def exchange(cached: Any, results: object, unset: object) -> object:
    """Does for a cache with parameters what state.put does. It is filled once, and then keeps what calls add to it."""
    if type(results) is not dict:
        return _given.get(cached.__wrapped__, unset)
    if _given.get(cached.__wrapped__) is not results:
        _given[cached.__wrapped__] = results
        fill_with_given(cached)
    return unset


def fill_with_given(cached: Any) -> None:
    results, _placed[cached] = calls_in(cached, entries_of(cached)), {}
    for call, result in _given[cached.__wrapped__].items():
        found: dict[places.Place, object] = {}
        own = with_objects(call, found)
        _placed[cached].update(found)
        if all(map(is_unique, found.values())):
            results.pop(own, None)  # the newest entries stay longest
            results[own] = result
    fill(cached, results)


def follow_objects() -> None:
    """Runs on a worker when its variables are set. A cache is filled again if it has results for replaced objects."""
    for cached, found in list(_placed.items()):
        if any(places.object_at(place) is not value for place, value in found.items()):
            fill_with_given(cached)
