"""The conversions to JSON: what they give, what they lose, and how their text gets tags.

Every worker loads this file when it starts, so it imports little."""

from __future__ import annotations

import json
import re
from itertools import chain

from .._base.json_text import JSONError, loads
from .plain import NOT_FINITE, dump, simplify, simplify_key, to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

TAG = "$pytasks"
SCALARS = frozenset((type(None), bool, int, float, str))
PLAIN = SCALARS | {list, dict}
FLOAT_TAGS = {
    word: '{"%s":"float","value":null,"as":"float","text":"%s","truth":true}' % (TAG, text)
    for word, text in (("NaN", "nan"), ("Infinity", "inf"), ("-Infinity", "-inf"))
}
MAX_GROWTH = 1 << 20  # of a text by FLOAT_TAGS, in bytes; beyond it, a file is cheaper
TEXTS = frozenset((str,))
FEW = 100  # parts of a small value
SMALL_TEXT = 2 << 10  # a shorter text is never worth a file
SAMPLE = 200  # items from which is_huge estimates
MAX_LEVEL = 32  # of tuple_levels; its answer must be short, because each part of a result gets a copy
TABLES = ("polars", "pyarrow")
SHARED = "a list or dict that occurs twice"
KEYS = "a dict whose keys are not all strings"
# The kinds of numpy's scalars that become an equal number, boolean or string.
NUMPY_SCALARS = "biufU"


def passes_through(cls: type) -> bool:
    """Reports whether a class is File, a future or a placeholder of a workflow, which the cluster understands."""
    names = ("File", "Placeholder", "Future")
    return any(base.__name__ in names and base.__module__.partition(".")[0] == "pytasks" for base in cls.__mro__)


def not_json(value: Any, only_losses: bool = False, is_tree: bool = False) -> str:
    """Describes a part of a value that JSON lacks, such as "a tuple", or returns "". NaN and infinity do not count.
    only_losses leaves out what still compares equal after a conversion, and behaves much the same. is_tree says
    that the value does not contain itself, and that parts which occur twice do not count.

    It looks at one level of the value at a time, so that the loops run in C."""
    level = [value]
    seen: set[int] = set()
    while level:
        types = set(map(type, level))
        if types <= SCALARS:
            break
        if not types <= PLAIN:
            for cls in dict.fromkeys(map(type, level)) if len(types) > 1 else types:
                if cls in PLAIN or passes_through(cls):
                    continue
                if not (only_losses and is_numpy_scalar(next(inner for inner in level if type(inner) is cls))):
                    return "%s %s" % ("an" if re.match("[AEIOUaeiou]|nd", cls.__name__) else "a", cls.__name__)
        lists, dicts = of_type(list, level, types), of_type(dict, level, types)
        if not is_tree:
            before = len(seen)
            seen.update(map(id, lists), map(id, dicts))
            if len(seen) - before < len(lists) + len(dicts):
                return not_json_with_repeats(value, only_losses)
        if not has_text_keys(dicts):
            return KEYS
        level = parts_of(lists, dicts)
    return ""


def not_json_with_repeats(value: Any, only_losses: bool) -> str:
    """Is not_json for a value in which a list or dict occurs twice."""
    level = [value]
    seen: dict[int, Any] = {}
    while level:
        containers = {id(inner): inner for inner in level if type(inner) in (list, dict) and id(inner) not in seen}
        seen.update(containers)
        dicts = [inner for inner in containers.values() if type(inner) is dict]
        found = not_json([inner for inner in level if type(inner) not in PLAIN], only_losses)
        if found or not has_text_keys(dicts):
            return found or KEYS
        level = parts_of([inner for inner in containers.values() if type(inner) is list], dicts)
    return "" if only_losses else SHARED


def of_type(cls: type, level: list[Any], types: set[type]) -> list[Any]:
    """Returns the items that have a type. types are those of all items."""
    return [] if cls not in types else level if len(types) == 1 else [inner for inner in level if type(inner) is cls]


def has_text_keys(dicts: list[Any]) -> bool:
    return TEXTS.issuperset(map(type, chain.from_iterable(dicts)))


def parts_of(sequences: list[Any], dicts: list[Any]) -> list[Any]:
    if len(sequences) == 1 and not dicts and type(sequences[0]) is list:
        return sequences[0]
    return [*chain.from_iterable(sequences), *chain.from_iterable(map(dict.values, dicts))]


def tuple_levels(value: Any) -> list[int] | None:
    """Returns how deep the tuples in a value are, if JSON lacks nothing else and no level has both lists and tuples.
    The value must not contain itself."""
    level, depth = [value], 0
    found: list[int] = []
    while True:
        types = set(map(type, level))
        if types <= SCALARS:
            return found
        dicts = of_type(dict, level, types)
        if not types <= PLAIN | {tuple} or {list, tuple} <= types or not has_text_keys(dicts) or depth > MAX_LEVEL:
            return None
        if tuple in types:
            found.append(depth)
        level, depth = parts_of(of_type(tuple if tuple in types else list, level, types), dicts), depth + 1


def is_small_json(value: Any) -> bool:
    """Reports whether a value is short and has only the types of JSON, each list and dict once. Most values do."""
    todo, seen = [value], set()
    for inner in todo:
        cls = type(inner)
        if cls is str:
            if len(inner) > SMALL_TEXT:
                return False
        elif cls is list or cls is dict:
            if id(inner) in seen or len(todo) + len(inner) > FEW:
                return False
            seen.add(id(inner))
            if cls is dict and not TEXTS.issuperset(map(type, inner)):
                return False
            todo += inner if cls is list else inner.values()
        elif cls not in SCALARS:
            return False
    return True


def needs_tags(text: str) -> bool:
    """Reports whether small JSON may need more care: for floats, surrogates, or keys that mean something to nodes."""
    return "NaN" in text or "Infinity" in text or "\\ud" in text or '"$' in text


def is_numpy_scalar(value: Any) -> bool:
    is_scalar = any(base.__name__ == "generic" and base.__module__ == "numpy" for base in type(value).__mro__)
    return is_scalar and value.dtype.kind in NUMPY_SCALARS


def convert(value: Any) -> Any:
    """Returns what a value is after it has travelled as JSON, but keeps NaN, infinity and files."""
    value = convert_outside(value)
    if type(value) is list:
        return value if SCALARS.issuperset(map(type, value)) else list(map(convert, value))
    if type(value) is dict:
        return {key: inner if type(inner) in SCALARS else convert(inner) for key, inner in value.items()}
    return value


def convert_outside(value: Any) -> Any:
    """Is like convert, but leaves the items of a list and the values of a dict as they are."""
    while type(value) not in SCALARS and type(value) is not list:
        if isinstance(value, dict):
            return {key if type(key) is str else key_text(key): inner for key, inner in value.items()}
        if isinstance(value, (list, tuple)):
            return list(value)
        if isinstance(value, (str, int, float)):
            return loads(dump(value))
        if passes_through(type(value)):
            break
        try:
            value = simplify(value)
        except JSONError as err:
            raise JSONError("a part of it %s" % err) from None
    return value


def key_text(key: Any) -> str:
    name = simplify_key(key, "a dict")
    return str(json.loads(to_json(name)) if isinstance(name, str) else dump(name))


def is_huge(value: Any, limit: int, depth: int = 2) -> bool:
    """Reports whether the JSON of a value is clearly longer than limit. That is much faster than writing it. It looks
    only at the usual places, and at a sample of the items."""
    if isinstance(value, (str, bytes, bytearray)):
        return len(value) > limit
    package = type(value).__module__.partition(".")[0]
    if isinstance(value, (list, tuple)) and len(value) > SAMPLE:
        count, items = len(value), value
    elif package == "numpy" and getattr(value, "size", 0) > SAMPLE:
        count, items = value.size, value.flat
    elif package == "pandas" and hasattr(value, "iloc") and len(value) > SAMPLE:
        count, items = len(value), value.iloc
    elif package == "torch" and str(getattr(value, "layout", "")) == "torch.strided" and not value.is_nested:
        count, items = value.numel(), value.detach().reshape(-1)
    elif package in TABLES and hasattr(value, "slice") and hasattr(value, "__len__") and len(value) > SAMPLE:
        count, items = len(value), value
    else:
        if hasattr(type(value), "__dataclass_fields__"):
            value = getattr(value, "__dict__", ())
        parts = value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple)) else ()
        return depth > 0 and len(parts) <= SAMPLE and any(
            is_huge(part, limit, depth - 1) for part in parts if type(part) not in (int, float)
        )
    if count < SAMPLE * 50 and limit > MAX_GROWTH:
        return False  # the sample would be a large part of the work
    step = count // SAMPLE | 1  # odd, so that it does not follow one column
    try:
        return len(null_floats(SAMPLER(items[::step]))) * step > limit * 1.25
    except Exception:  # whoever writes the value says what is wrong
        return False


def simplify_sample(value: Any) -> Any:
    return None if passes_through(type(value)) else simplify(value)  # a sample must not send files


SAMPLER = json.JSONEncoder(separators=(",", ":"), default=simplify_sample).encode


# ---- Texts from plain.encode with floats=True ----


def has_floats(text: str) -> bool:
    """Reports whether a text has NaN or infinity outside of its strings."""
    return may_have_floats(text) and any(not match.group(1) for match in re.finditer(NOT_FINITE, text))


def null_floats(text: str) -> str:
    if not may_have_floats(text):
        return text
    return re.sub(NOT_FINITE, lambda match: match.group(1) or "null", text)


def tag_floats(text: str) -> str:
    if not may_have_floats(text):
        return text
    return re.sub(NOT_FINITE, lambda match: match.group(1) or FLOAT_TAGS[match.group()], text)


def has_many_floats(text: str) -> bool:
    """Reports whether tag_floats would make a text much longer."""
    if not may_have_floats(text):
        return False
    return (text.count("NaN") + text.count("Infinity")) * len(FLOAT_TAGS["NaN"]) > MAX_GROWTH and has_floats(text)


def escape(text: str) -> str:
    """Marks the program's own dicts that look like tags."""
    return str(dump(loads(text, object_hook=escape_dict))) if has_tags(text) else text


def escape_dict(members: dict[str, Any]) -> dict[str, Any]:
    return {TAG: "escaped", "value": members} if next(iter(members), None) == TAG else members


def has_tags(text: str) -> bool:
    return "$" in text and '{"%s":' % TAG in text  # one character is much faster to find


def may_have_floats(text: str) -> bool:
    return "N" in text and "NaN" in text or "I" in text and "Infinity" in text


def wrap(kind: str, text: str, more: str = "") -> str:
    """Returns a tag around JSON. more are further members, each with a comma in front."""
    return '{"%s":"%s","value":%s%s}' % (TAG, kind, text, more)
