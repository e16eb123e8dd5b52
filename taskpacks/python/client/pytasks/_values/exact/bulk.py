"""Recognises a long list of plain JSON without Python code for each item. It checks one level of nesting at a time."""

from __future__ import annotations

import math
from itertools import chain, compress, repeat
from operator import is_

from .tags import RESERVED_KEYS, SCALARS, is_unicode

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

PLAIN = SCALARS | {list, dict}
MAX_LEVELS = 8
MAX_TEXT = 1 << 14  # in characters; a longer text may deserve a file


def measure(level: list[Any]) -> tuple[int, int, dict[int, object]] | None:
    """Returns about the size of the items as JSON, their depth, and the lists and dicts in them by id. Returns None if
    a part may need a tag."""
    size = 0
    containers: dict[int, object] = {}
    for depth in range(MAX_LEVELS):
        types = list(map(type, level))
        present = set(types)
        if not present <= PLAIN:
            return None
        texts, ints, floats, lists, dicts = (
            [] if cls not in present else level if len(present) == 1
            else list(compress(level, map(is_, types, repeat(cls))))
            for cls in (str, int, float, list, dict)
        )
        keys = list(chain.from_iterable(dicts))
        if not set(map(type, keys)) <= {str}:
            return None
        names = set(keys)
        if not (RESERVED_KEYS.isdisjoint(names) and are_texts(names) and are_texts(texts) and are_finite(ints, floats)):
            return None
        size += sum(map(len, chain(texts, keys))) + 3 * (len(texts) + len(keys)) + 10 * (len(level) - len(texts))
        count = len(containers) + len(lists) + len(dicts)
        for group in lists, dicts:
            containers.update(zip(map(id, group), group))
        if len(containers) != count:
            return None  # one occurs twice
        if not lists and not dicts:
            return size, depth, containers
        level = [*chain.from_iterable(lists), *chain.from_iterable(map(dict.values, dicts))]
    return None


def are_texts(texts: Any) -> bool:
    return max(map(len, texts), default=0) <= MAX_TEXT and (all(map(str.isascii, texts)) or all(map(is_unicode, texts)))


def are_finite(ints: list[int], floats: list[float]) -> bool:
    try:
        return math.isfinite(sum(floats) + sum(ints, 0.0))
    except OverflowError:
        return False
