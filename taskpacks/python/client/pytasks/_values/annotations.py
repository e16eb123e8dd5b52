"""Reads the text of an annotation, which is all that a caller knows about a parameter of an installed pack."""

from __future__ import annotations

import functools
import re
from typing import NamedTuple

NAMED = r"<(?:class|enum|flag) '(.*?)'>|ForwardRef\('(.*?)'\)"
UNDECLARED = {"", "Any", "object", "Optional", "None", "NoneType"}
JSON_NAMES = UNDECLARED | {"Union", "Literal", "bool", "int", "float", "str", "list", "List", "dict", "Dict"}
# A parameter with only these types converts an array. Its pack may not have numpy, which a file would need.
NOT_ARRAYS = JSON_NAMES | set("""
    Collection FrozenSet Iterable Mapping MutableSequence Sequence Set Tuple frozenset set tuple
""".split())


class Annotation(NamedTuple):
    """What the text of an annotation says."""

    is_declared: bool
    is_ambiguous: bool  # it is a union in which JSON may fit another member first, such as date | str
    converts_arrays: bool
    outer: frozenset[str]  # the names that are not inside the brackets of a container


@functools.lru_cache(maxsize=1024)
def read_annotation(text: str) -> Annotation:
    # An annotation in quotes may name an alias for a union.
    bare = set(re.findall(r"(?<![\w.])\w+(?![\w.])", re.sub(r"<.*?>|Literal\[.*?\]", "", text)))
    text = re.sub(NAMED, lambda match: match[1] or match[2] or "", text)
    text = re.sub(r"(?:\w+\.)+", "", re.sub(r"Literal\[.*?\]", "Literal", text))
    names = set(re.findall(r"\w+", text))
    outside = re.sub(r"\b(?:Optional|Union)\[", "", text)
    for _ in range(text.count("[")):
        outside = re.sub(r"\[[^\[\]]*\]", "", outside)
    outer = frozenset(re.findall(r"\w+", outside))
    is_union = bool(re.search(r"Union\[|\|", re.sub(r"\| None\b|\bNone \||Union\[\w+, NoneType\]", "", text)))
    is_ambiguous = is_union and not names <= JSON_NAMES or not bare <= NOT_ARRAYS | {"File", "Path", "bytes"}
    return Annotation(not names <= UNDECLARED, is_ambiguous, names <= NOT_ARRAYS, outer)
