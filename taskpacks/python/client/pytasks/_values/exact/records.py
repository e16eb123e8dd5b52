"""A long list of instances of one dataclass, written field by field. A tag for each would take five times as long."""

from __future__ import annotations

from operator import itemgetter

from . import classes
from .tags import Refused, expect, stand_in

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer


def is_simple(cls: type) -> bool:
    """Reports whether a class is a dataclass whose instances have all their state in their __dict__."""
    has_hooks = any("__getattribute__" in vars(base) for base in cls.__mro__[:-1] if base.__name__ != "Generic")
    return classes.sort_of(cls) == "dataclass" and not classes.slots_of(cls) and not has_hooks


def write_records(writer: Writer, items: list[Any]) -> Tag | None:
    """Returns None unless all items are different instances that have their fields, and nothing else."""
    cls = type(items[0])
    if not is_simple(cls) or classes.dict_of(items[0]) is None or len(set(map(type, items))) > 1:
        return None
    fields, by_id = classes.fields_of(cls, "dataclass"), dict(zip(map(id, items), items))
    states: list[Any] = list(map(vars, items))
    if not fields or set(map(tuple, states)) != {tuple(fields)} or len(by_id) < len(items):
        return None
    if not (writer.seen.keys().isdisjoint(by_id) and writer.shared.keys().isdisjoint(by_id)):
        return None
    writer.seen.update(by_id)
    writer.descend(3)
    columns = []
    for field in fields:
        try:
            columns.append(writer.write_list(list(map(itemgetter(field), states))))
        except Refused as err:
            index, bracket, rest = err.path.partition("]")
            err.path = "%s%s.%s%s" % (index, bracket, field, rest)
            raise
    writer.depth -= 3
    writer.size = max(writer.size, writer.inline + 1)  # whoever gets a document knows that it hides the items
    preview = {"preview": "list of %d %s" % (len(items), cls.__name__)}
    made = stand_in("records", "list", preview, fields=fields, columns=columns, truth=True)
    try:
        made["class"] = classes.class_name(items[0])
    except Refused as err:
        raise err.inside("[0]")
    return made


def read_records(reader: Reader, made: Tag) -> list[Any]:
    cls, fields = classes.class_for(reader, made, "dataclass"), expect(made["fields"], list)
    columns = [reader.items(column) for column in expect(made["columns"], list)]
    if len(columns) != len(fields) or len(set(map(len, columns))) != 1:
        raise ValueError("its columns do not match")
    states = [dict(zip(fields, row)) for row in zip(*columns)]
    if cls is None:
        return states
    classes.check_fields(cls, "dataclass", fields)
    slots, is_plain = classes.slots_of(cls), is_simple(cls)
    items = [object.__new__(cls) for _ in states]
    for item, state in zip(items, states):
        if is_plain:
            item.__dict__.update(state)
            continue
        for name, value in state.items():  # the class differs from the sender's
            if name in slots:
                slots[name].__set__(item, value)
            else:
                expect(classes.dict_of(item), dict)[name] = value
    return items


READERS: dict[str, Callable[[Reader, Tag], Any]] = {"records": read_records}
