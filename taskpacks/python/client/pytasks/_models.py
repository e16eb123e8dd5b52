"""Puts the fields of pydantic models under the keys at which the models look for them.

pydantic cannot write that form: by_alias uses the aliases for serialization, and knows no AliasPath."""

from __future__ import annotations

import functools
import operator
import typing
from collections import abc, deque
from typing import Any, Dict, List, NamedTuple, Tuple, Union

from ._signature import type_hints

Path = Tuple[Union[str, int], ...]
CONTAINERS = (dict, list, tuple, deque)
MAX_HINTS = 10_000  # ends the search in a type that contains itself


class Field(NamedTuple):
    name: str
    written: str  # its key in a dump
    paths: List[Path]  # where the model looks for it
    hint: Any


class Branch(Dict[Any, Any]):
    """A dict or list that exists only because paths lead through it."""


@functools.lru_cache(maxsize=256)
def fields_of(cls: Any) -> list[Field]:
    """Returns the fields of a model, or of another record that may contain models."""
    if hasattr(cls, "__custom_root_type__"):  # pydantic 1
        by_name = cls.__config__.allow_population_by_field_name
        return [
            Field(name, name, [(info.alias,), *[(name,)] * by_name], info.outer_type_)
            for name, info in cls.__fields__.items()
        ]
    if not getattr(cls, "__pydantic_complete__", True) and hasattr(cls, "model_rebuild"):
        cls.model_rebuild(raise_errors=False)  # it names a class that was defined after it
    infos = getattr(cls, "__pydantic_fields__", None) or getattr(cls, "model_fields", None)
    if not isinstance(infos, dict):
        try:
            return [Field(name, name, [(name,)], hint) for name, hint in type_hints(cls).items()]
        except Exception:
            return []
    config, fields = config_of(cls), []
    for name, info in infos.items():
        alias = config.get("validate_by_alias", True) and (info.validation_alias or info.alias) or name
        paths = [tuple(getattr(choice, "path", [choice])) for choice in getattr(alias, "choices", [alias])]
        if config.get("validate_by_name") or config.get("populate_by_name"):
            paths.append((name,))
        written = config.get("serialize_by_alias") and info.serialization_alias or name
        fields.append(Field(name, written, paths, info.annotation))
    return fields


def config_of(cls: Any) -> Any:
    is_new = hasattr(cls, "__pydantic_decorators__")
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {}) if is_new else {}


def members_of(hint: Any) -> list[Any]:
    """Returns the types that a hint stands for: it looks through unions, aliases, Annotated and root models."""
    origin: Any = typing.get_origin(hint)
    if origin is Union or type(hint).__name__ == "UnionType":
        return [member for inner in hint.__args__ for member in members_of(inner)]
    if hasattr(hint, "__metadata__"):
        return members_of(hint.__origin__)
    if getattr(hint, "__pydantic_root_model__", False) or getattr(hint, "__custom_root_type__", False):
        return members_of(fields_of(hint)[0].hint)
    inner = getattr(hint, "__forward_value__", None) or getattr(hint, "__value__", None)
    return [hint] if inner is None else members_of(inner)


def fit(hint: Any, data: Any) -> float:
    """Rates from 0 to 2 how likely data is of a type, to choose among the members of a union."""
    cls = getattr(hint, "__origin__", None) or hint
    if not isinstance(cls, type) or issubclass(cls, (str, bytes)):
        return 0
    fields = fields_of(typing.cast(Any, cls)) if type(data) is dict else []
    if not fields:  # a dict loses only to a model with exactly its keys
        return 1.999 if issubclass(cls, abc.Collection) and issubclass(cls, abc.Mapping) == (type(data) is dict) else 0
    for field in fields:
        if typing.get_origin(field.hint) is typing.Literal and field.written in data:
            if data[field.written] not in [getattr(tag, "value", tag) for tag in field.hint.__args__]:
                return 0
    found = sum(any(key in data for key, *_ in [(field.written,), *field.paths]) for field in fields)
    return found / len(fields) + found / max(found, len(data), 1)


def unwanted_keys(cls: Any) -> list[str]:
    """Returns the keys of the computed fields, if the model would take them for extra ones."""
    config = config_of(cls)
    computed = cls.__pydantic_decorators__.computed_fields if config.get("extra") in ("forbid", "allow") else {}
    return [config.get("serialize_by_alias") and field.info.alias or name for name, field in computed.items()]


@functools.lru_cache(maxsize=256)
def has_aliases(model: Any) -> bool:
    """Reports whether a dump may need a change. Walking through one takes longer than writing it."""
    hints, seen = [model], set()
    for hint in hints:
        for member in members_of(hint):
            hints += getattr(member, "__args__", ()) if typing.get_origin(member) is not typing.Literal else ()
            cls = getattr(member, "__origin__", None) or member
            if isinstance(cls, type) and cls not in seen:
                seen.add(cls)
                if unwanted_keys(cls) or any(field.paths[0] != (field.written,) for field in fields_of(cls)):
                    return True
                hints += [field.hint for field in fields_of(cls)]
        if len(hints) > MAX_HINTS:
            return True
    return False


def accepted_by(model: Any, data: Any, is_dump: bool) -> Any:
    """Returns data in the form that a model accepts: the same object, if nothing needs to change. Unless it is a dump,
    any part may have that form already."""
    return accepted(model, data, is_dump) if has_aliases(model) else data


def accepted(hint: Any, data: Any, is_dump: bool) -> Any:
    if not isinstance(data, CONTAINERS):
        return data
    if getattr(hint, "__custom_root_type__", False) and type(data) is dict and list(data) == ["__root__"]:
        return accepted_record(hint, data, is_dump)  # how pydantic 1 dumps a root model that is not inside another
    members = members_of(hint)
    hint = max(members, key=lambda member: fit(member, data)) if len(members) > 1 else members[0]
    origin, args = getattr(hint, "__origin__", None), getattr(hint, "__args__", ())
    if hasattr(hint, "_fields") and type(data) is not dict:  # a named tuple
        origin, args = tuple, [field.hint for field in fields_of(hint)]
    if not (isinstance(origin, type) and issubclass(origin, abc.Iterable)):
        cls = origin or hint
        return accepted_record(cls, data, is_dump) if isinstance(cls, type) and type(data) is dict else data
    if not args:
        return data
    if isinstance(data, dict):
        return unless_same({key: accepted(args[-1], item, is_dump) for key, item in data.items()}, data)
    hints = args if len(args) == len(data) and ... not in args else args[:1] * len(data)
    items = [accepted(inner, item, is_dump) for inner, item in zip(hints, data)]
    return data if all(map(operator.is_, items, data)) else items


def unless_same(new: dict[Any, Any], old: dict[Any, Any]) -> dict[Any, Any]:
    return old if new.keys() == old.keys() and all(new[key] is item for key, item in old.items()) else new


def accepted_record(cls: Any, data: dict[Any, Any], is_dump: bool) -> Any:
    fields = fields_of(cls)
    owners = {path[0]: field for field in fields for path in field.paths if path != (field.name,)}
    unwanted, moved = unwanted_keys(cls), {}
    rest = {key: item for key, item in data.items() if key not in unwanted}
    written = {field.written for field in fields}
    has_names = is_dump or data.keys() == written and not written <= {p[0] for field in fields for p in field.paths}
    for field in fields:
        is_free = owners.get(field.written, field) is field
        given = [path[0] for path in field.paths if path[0] in data]
        if field.written in data and (has_names or is_free and not given):
            path = (field.written,) if is_free and (field.written,) in field.paths else field.paths[0]
            moved[field.written] = path, accepted(field.hint, rest.pop(field.written), is_dump)
        elif given and given[0] in rest and (given[0],) in field.paths:
            rest[given[0]] = accepted(field.hint, data[given[0]], is_dump)
    tree = Branch(rest)
    for path, value in moved.values():
        tree[path[0]] = with_item(tree.get(path[0]), path[1:], value)
    order = [moved[key][0][0] if key in moved else key for key in data]
    return unless_same(grown({key: tree[key] for key in order if key in tree}), data)


def with_item(tree: Any, path: Path, value: Any) -> Any:
    if not path:
        return value
    if type(tree) in (list, tuple):  # another field has the whole list
        return tree
    branch = Branch(tree if isinstance(tree, dict) else {})
    branch[path[0]] = with_item(branch.get(path[0]), path[1:], value)
    return branch


def grown(tree: dict[Any, Any]) -> Any:
    """Turns each Branch into a dict, or into a list if its keys are indexes."""
    items = {key: grown(inner) if type(inner) is Branch else inner for key, inner in tree.items()}
    if type(tree) is not Branch or not all(type(key) is int for key in items):
        return items
    size = max(-1, *items) + 1 - min(0, *items)
    return [items.get(index, items.get(index - size)) for index in range(size)]
