"""Reads and fills the caches of functools.lru_cache, which has no methods for that."""

from __future__ import annotations

import functools
import gc
import operator
import threading
import types
import weakref
from typing import Any, Dict, Tuple

# The arguments, the keyword arguments, and the names of their types, because a cache may tell 1 from 1.0.
Call = Tuple[Tuple[Any, ...], Tuple[Tuple[str, Any], ...], str]
Results = Dict[Call, Any]

# By the function inside: Python 3.8 has no weak references to caches.
_read: weakref.WeakKeyDictionary[Any, tuple[list[Any], Results]] = weakref.WeakKeyDictionary()
_given: weakref.WeakKeyDictionary[Any, Results] = weakref.WeakKeyDictionary()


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


def results_of(cached: Any) -> Results:
    """Returns what a cache has. It is the same object as long as the cache stays as it is."""
    entries, (before, results) = entries_of(cached), _read.get(cached.__wrapped__, ([], {}))
    if len(entries) != len(before) or not all(map(operator.is_, entries, before)):
        keys, mark = entries[:len(entries) // 2], find_mark()
        may_be_typed = not hasattr(cached, "cache_parameters") or cached.cache_parameters()["typed"]  # from 3.9
        is_typed = may_be_typed and all(ends_with_types(key, mark) for key in keys)
        calls = (call_for(key, is_typed, mark) for key in keys)
        results = {call: result for call, result in zip(calls, entries[len(keys):]) if is_portable(call)}
    _read[cached.__wrapped__] = entries, results
    return results


def is_portable(call: Call) -> bool:
    """Reports whether a copy of the arguments would find the result. That of an ordinary object equals nothing."""
    kinds: list[Any] = list(map(type, values_in(call)))
    return not any(kind.__hash__ is object.__hash__ and hasattr(kind, "__weakref__") for kind in kinds)


def fill(cached: Any, results: Results) -> None:
    """Replaces what a cache has. Only a call can fill it, so for that time its function gets other code."""
    fn, thread = cached.__wrapped__, threading.get_ident()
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
        fill(cached, {**results_of(cached), **results})
        _given[cached.__wrapped__] = results
    return unset
