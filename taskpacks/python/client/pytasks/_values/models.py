"""Puts the fields of pydantic's models and dataclasses under the keys at which these classes look for them.

pydantic cannot write that form: by_alias uses the aliases for serialization, and knows no AliasPath."""

from __future__ import annotations

import functools
import operator
import re
from collections import abc
from typing import Any, Dict, NamedTuple, Tuple, Union

Path = Tuple[Union[str, int], ...]


class Field(NamedTuple):
    name: str
    written: str  # its key in a dump
    path: Path  # where the class looks for it


class Branch(Dict[Any, Any]):
    """A dict or list that exists only because paths lead through it."""


@functools.lru_cache(maxsize=256)
def fields_of(cls: Any) -> list[Field]:
    """Returns the fields of a model or of any dataclass. A field keeps its key if the class accepts that."""
    config = config_of(cls)
    paths: dict[str, list[Path]] = {}
    if hasattr(cls, "__custom_root_type__"):  # pydantic 1
        by_name = cls.__config__.allow_population_by_field_name
        paths = {name: [(info.alias,)] for name, info in cls.__fields__.items()}
    else:
        by_name = config.get("validate_by_name") or config.get("populate_by_name")
    infos = getattr(cls, "__pydantic_fields__", None) or getattr(cls, "model_fields", {})
    for name, info in infos.items():
        alias = config.get("validate_by_alias", True) and (info.validation_alias or info.alias) or name
        paths[name] = [tuple(getattr(choice, "path", [choice])) for choice in getattr(alias, "choices", [alias])]
    fields = []
    for name, choices in (paths or {name: [(name,)] for name in getattr(cls, "__dataclass_fields__", ())}).items():
        written = config.get("serialize_by_alias") and infos[name].serialization_alias or name
        is_taken = any(path[0] == written for other in paths if other != name for path in paths[other])
        stays = not is_taken and ((written,) in choices or by_name and written == name)
        fields.append(Field(name, written, (written,) if stays else choices[0]))
    return fields


def config_of(cls: Any) -> Any:
    is_new = hasattr(cls, "__pydantic_decorators__")
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {}) if is_new else {}


def unwanted_keys(cls: Any) -> list[str]:
    """Returns the keys of the computed fields, if the model would take them for extra ones."""
    config = config_of(cls)
    computed = cls.__pydantic_decorators__.computed_fields if config.get("extra") in ("forbid", "allow") else {}
    return [config.get("serialize_by_alias") and field.info.alias or name for name, field in computed.items()]


@functools.lru_cache(maxsize=256)
def may_differ(cls: Any) -> bool:
    """Reports whether a dump may need a change. With pydantic 2, walking through one takes longer than writing it."""
    schema = getattr(cls, "__pydantic_core_schema__", None)  # it includes those of the classes inside
    return not isinstance(schema, dict) or bool(re.search(r"_alias': |'computed-field'", repr(schema)))


def accepted(value: Any, dump: Any) -> Any:
    """Returns the dump of a value in the form that its class accepts: the same object, if nothing needs to change."""
    if dump is value or not isinstance(dump, (dict, list, tuple)):
        return dump
    if getattr(type(value), "__pydantic_root_model__", False):
        return accepted(value.root, dump)
    if getattr(type(value), "__custom_root_type__", False) and "__root__" not in dump:  # only the outermost has it
        return accepted(value.__root__, dump)
    if type(dump) is dict and fields_of(value.__class__):
        return accepted_record(value, dump)
    if not isinstance(value, abc.Collection) or len(value) != len(dump):  # it has a serializer of its own
        return dump
    old = list(dump.values() if isinstance(dump, dict) else dump)
    new = list(map(accepted, value.values() if isinstance(value, abc.Mapping) else value, old))
    return dump if all(map(operator.is_, new, old)) else dict(zip(dump, new)) if isinstance(dump, dict) else new


def accepted_record(value: Any, dump: dict[Any, Any]) -> Any:
    # Outside of a model, a dataclass is dumped by its names, even with serialize_by_alias.
    fields = {field.written if field.written in dump else field.name: field for field in fields_of(value.__class__)}
    unwanted, tree = unwanted_keys(type(value)), Branch()
    for key, item in dump.items():
        if key in fields:
            name, _, path = fields[key]
            tree[path[0]] = with_item(tree.get(path[0]), path[1:], accepted(getattr(value, name, None), item))
        elif key not in unwanted:
            tree.setdefault(key, item)
    is_same = tree.keys() == dump.keys() and all(tree[key] is item for key, item in dump.items())
    return dump if is_same else grown(tree)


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
