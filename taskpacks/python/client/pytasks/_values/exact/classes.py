"""Instances of the program's own classes: enums, named tuples, dataclasses, attrs and pydantic models. The results of
SciPy travel in the same way. A tag names the class, and the reader finds it among the modules that are loaded.

An instance is made without its constructor or validators, and gets the state that the original had. They have run
once already, and a second run could change a value."""

from __future__ import annotations

import collections
import enum
import functools
import sys
import types
from operator import itemgetter

from .tags import DecodeError, Refused, expect, refuse, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer


def name_of(cls: type) -> str:
    return "%s:%s" % (cls.__module__, cls.__qualname__)


def find(name: str) -> type | None:
    """Returns the class for a name from the other side, or None if this program has not loaded it."""
    from ..._base.module_names import module_for

    module, _, path = name.partition(":")
    return find_in(module_for(module), path) or find_moved(module, path)


def find_moved(module: str, path: str) -> type | None:
    """Finds a class of a private module of numpy or SciPy, which other versions have in a module beside it."""
    package, private, _ = module.partition("._")
    if not private or not package.startswith(("numpy.", "scipy.")):
        return None
    found = {find_in(scope, path) for name, scope in list(sys.modules.items()) if name.startswith(package + ".")}
    found.discard(None)
    return found.pop() if len(found) == 1 else None


def is_findable(cls: type) -> bool:
    """Reports whether the name of a class leads to it."""
    return find_in(sys.modules.get(cls.__module__), cls.__qualname__) is cls


def find_in(scope: object, path: str) -> type | None:
    """Follows a dotted path through classes. It reads namespaces directly, so that no __getattr__ imports anything."""
    for name in path.split("."):
        try:
            namespace = vars(scope) if isinstance(scope, type) else object.__getattribute__(scope, "__dict__")
        except AttributeError:
            return None
        scope = namespace.get(name)
        if not issubclass(type(scope), type):
            return None
    return scope if isinstance(scope, type) else None


HEAP_TYPE = 1 << 9  # in __flags__
CACHED_HASH = "_attrs_cached_hash"  # the hash of a text differs between processes
URL_MODULES = ("pydantic.networks", "pydantic.v1.networks", "pydantic_core._pydantic_core")
# Beside the classes of SciPy whose name ends in Result, these are plain data. Others give their state to C unchecked.
RESULTS = {"numpy.ABCPolyBase", "numpy.poly1d", "scipy.Bounds", "scipy.LbfgsInvHessProduct", "scipy.RootResults"}
MAX_FIELDS = 1000  # of a named tuple whose class the reader makes
SAME = "use the same version of it on both sides"
ADVICE = {
    "BytesIO": "use its getvalue()",
    "Figure": "save it, and use pytasks.File with its path",
    "Future": "pass its result(). Only a future of pytasks can stand for its result here",
    "LazyFrame": "use its collect()",
    "SecretBytes": "tasks store their arguments, so use the option secrets",
    "SecretStr": "tasks store their arguments, so use the option secrets",
    "StringIO": "use its getvalue()",
    "coroutine": "await it",
    "dict_items": "use list() of it",
    "dict_keys": "use list() of it",
    "dict_values": "use list() of it",
    "mappingproxy": "use dict() of it",
}
# How to get an instance of a supported class from one of its subclass.
CONVERSIONS = {
    **{"builtins." + name: name + "()" for name in "bytes dict float frozenset int list set str tuple".split()},
    "numpy.ndarray": "numpy.asarray()",
    "pandas.DataFrame": "pandas.DataFrame()",
    "pandas.Series": "pandas.Series()",
    "polars.DataFrame": "polars.DataFrame()",
    "polars.Series": "polars.Series()",
}


def lineage(cls: type) -> list[str]:
    """Returns the package and name of a class and of its bases."""
    return ["%s.%s" % (str(base.__module__).partition(".")[0], base.__name__) for base in cls.__mro__]


def sort_of(cls: type) -> str | None:
    """Returns the kind of tag for the instances of a class."""
    if issubclass(cls, enum.Enum):
        return "enum"
    if cls.__module__ in URL_MODULES and cls.__name__.endswith(("Url", "Dsn")):
        return "url"
    if issubclass(cls, tuple):
        return "namedtuple" if hasattr(cls, "_fields") and (hasattr(cls, "_make") or is_bunch(cls)) else None
    if is_result(cls):
        return "result"
    if not all(base.__flags__ & HEAP_TYPE for base in cls.__mro__[:-1] if base.__name__ != "Generic"):
        return None  # a base in C, such as dict, has state that attributes do not show
    if hasattr(cls, "__dataclass_fields__"):
        return "dataclass"
    if hasattr(cls, "__attrs_attrs__"):
        return "attrs"
    return "pydantic" if "pydantic.BaseModel" in lineage(cls) else None


def is_result(cls: type) -> bool:
    names = lineage(cls)
    if not names[0].startswith(("numpy.", "scipy.")) or hasattr(cls, "__dataclass_fields__"):
        return False
    return names[0].startswith("scipy.") and names[0].endswith("Result") or not RESULTS.isdisjoint(names)


def is_bunch(cls: type) -> bool:
    """Reports whether a tuple is like the results of scipy.stats, which have attributes beside their items."""
    return hasattr(cls, "_extra_fields")


def fields_of(cls: Any, sort: str) -> list[str]:
    if sort == "namedtuple":
        return list(cls._fields)
    if sort == "dataclass":
        import dataclasses

        return [field.name for field in dataclasses.fields(cls)]
    if sort == "attrs":
        return [field.name for field in cls.__attrs_attrs__]
    return list(cls.model_fields if hasattr(cls, "model_dump") else cls.__fields__)


def slots_of(cls: type) -> dict[str, Any]:
    """Returns the descriptors of the slots of a class, by name."""
    return {
        name: slot for base in reversed(cls.__mro__) for name, slot in vars(base).items()
        if isinstance(slot, types.MemberDescriptorType) and name not in ("__dict__", "__weakref__")
    }


def dict_of(value: object) -> dict[str, Any] | None:
    try:
        return expect(object.__getattribute__(value, "__dict__"), dict)
    except AttributeError:
        return None


def class_name(value: object) -> str:
    cls = type(value)
    if is_findable(cls):
        return name_of(cls)
    if "<locals>" in cls.__qualname__:
        raise refuse(value, ", whose class is defined in a function: define it at the top of a module")
    raise refuse(value, (
        ", but %s.%s is not its class: give the class that name, or create the value again if the class was redefined"
    ) % (cls.__module__, cls.__qualname__))


def class_for(reader: Reader, made: Tag, sort: str) -> Any:
    """Returns the class of a tag, or None if it is missing and the reader accepts that."""
    name = expect(made["class"], str)
    cls = find(name)
    if cls is None:
        cls = next((other for other in reader.classes if other.__qualname__ == name.partition(":")[2]), None)
    shown = name.replace(":", ".")[:200]
    if cls is None:
        if reader.missing is None:
            raise DecodeError("cannot read a value of the class %s: import its module first, or %s" % (shown, SAME))
        reader.missing(shown)
    elif sort_of(cls) != sort:
        raise DecodeError(
            "cannot read a value of the class %s: here, it is not of the sort %s; %s" % (shown, sort, SAME)
        )
    return cls


def check_fields(cls: type, sort: str, sent: list[str]) -> None:
    own = fields_of(cls, sort)
    if own != sent if sort == "namedtuple" else set(own) != set(sent):
        raise DecodeError(
            "cannot read a value of the class %s: it has the fields %.200s, but here the class has %s. Use the same"
            " version of it on both sides" % (cls.__qualname__, sent, own)
        )


def attributes(writer: Writer, state: dict[str, Any]) -> dict[str, Any]:
    trees = {}
    for name, value in state.items():
        if type(name) is not str or name.startswith("$"):
            raise Refused("has the attribute %s: use a dict for such names" % short(name))
        writer.size += len(name) + 4
        trees[name] = writer.child(value, "." + name)
    return trees


def write_enum(writer: Writer, member: Any) -> Tag:
    made = writer.readable("enum", "any", member._value_)
    made["class"] = class_name(member)
    if type(member)._member_map_.get(member._name_) is member:
        made["name"] = member._name_
    elif isinstance(member, enum.Flag):
        made["bits"] = member._value_
    else:
        raise refuse(member, " that its class does not list: pass its value")
    if "as" in made:
        made["value"] = member._name_
    made["truth"] = bool(member)
    return made


def read_enum(reader: Reader, made: Tag) -> Any:
    cls = class_for(reader, made, "enum")
    if cls is None:
        return reader.read(made["value"])
    if "bits" in made and issubclass(cls, enum.Flag):
        return cls(expect(made["bits"], int))
    if made["name"] not in cls._member_map_:
        raise ValueError("%s has no member %s here" % (cls.__qualname__, short(made["name"])))
    return cls._member_map_[made["name"]]


def write_namedtuple(writer: Writer, value: Any) -> Tag:
    state = dict_of(value)
    if state and not is_bunch(type(value)) or len(value) != len(value._fields):
        raise refuse(value, " with more than its fields: use a dataclass")
    items = [writer.child(item, "." + name) for name, item in zip(value._fields, tuple.__iter__(value))]
    cls, fields = type(value), list(value._fields)
    # pandas and SciPy make a class for each call of functions such as itertuples.
    if cls.__module__.startswith(("pandas.", "scipy.")) and cls.__bases__ == (tuple,) and not state:
        if not is_findable(cls) and len(fields) <= MAX_FIELDS:
            return tag("namedtuple", items, **{"class": name_of(cls), "fields": fields, "temporary": True})
    made = tag("namedtuple", items, **{"class": class_name(value), "fields": fields})
    return with_state(writer, made, state or {})


def with_state(writer: Writer, made: Tag, state: dict[str, Any]) -> Tag:
    """Adds attributes to a tag. SciPy keeps the library of its arrays in one: numpy, or its own wrapper of that."""
    is_scipy = made["class"].startswith("scipy.")
    modules = {name: inner.__name__ for name, inner in state.items() if is_scipy and is_numpy(inner)}
    if state:
        made["state"] = attributes(writer, {name: None if name in modules else inner for name, inner in state.items()})
    return {**made, "modules": modules} if modules else made


def state_of(reader: Reader, made: Tag, cls: type | None) -> dict[str, Any]:
    state = reader.fields(made.get("state", {}))
    for name, module in made.get("modules", {}).items() if cls and lineage(cls)[0].startswith("scipy.") else ():
        state[name] = sys.modules[module] if is_numpy(sys.modules.get(module)) else __import__("numpy")
    return state


def is_numpy(value: object) -> bool:
    return isinstance(value, types.ModuleType) and ("." + value.__name__).endswith(".numpy")


@functools.lru_cache(maxsize=64)
def temporary_class(name: str, *fields: str) -> type:
    module, _, name = name.partition(":")
    if len(fields) > MAX_FIELDS:
        raise ValueError("it has more than %d fields" % MAX_FIELDS)
    return collections.namedtuple(name, fields, rename=True, module=module)


def read_namedtuple(reader: Reader, made: Tag) -> Any:
    is_temporary = "temporary" in made
    cls = temporary_class(made["class"], *made["fields"]) if is_temporary else class_for(reader, made, "namedtuple")
    items, state = reader.items(made["value"]), state_of(reader, made, cls)
    if cls is None:
        return tuple(items)
    check_fields(cls, "namedtuple", made["fields"])
    if len(items) != len(cls._fields):
        raise ValueError("it has %d items for %d fields" % (len(items), len(cls._fields)))
    value = tuple.__new__(cls, items)
    own = dict_of(value) if is_bunch(cls) else None
    for name, inner in state.items():
        if own is None or name in cls._fields or is_method(cls, name):
            raise ValueError("%s cannot have the attribute %s here" % (cls.__qualname__, short(name)))
        own[name] = inner
    return value


def write_instance(writer: Writer, value: Any) -> Tag:
    """The fields are the readable value. All other attributes are the state: what __post_init__ has computed, and
    what pydantic knows about private, extra and given fields."""
    cls = type(value)
    sort, name = str(sort_of(cls)), class_name(value)
    own, slots = dict_of(value) or {}, {}
    for key, slot in slots_of(cls).items():
        try:
            slots[key] = slot.__get__(value)
        except AttributeError:
            pass  # it has no value
    state = {**own, **slots}
    if CACHED_HASH in state:
        state[CACHED_HASH] = None
    fields = fields_of(cls, sort)
    made = tag(sort, attributes(writer, {key: state.pop(key) for key in fields if key in state}), **{"class": name})
    unset = [key for key in fields if key not in made["value"]]
    for key in unset:  # the default of a field with init=False is an attribute of the class
        default = next((vars(base)[key] for base in cls.__mro__ if key in vars(base)), unset)
        if default is not unset and not hasattr(type(default), "__get__"):
            made["value"][key] = writer.child(default, "." + key)
    if hasattr(cls, "__bool__") or hasattr(cls, "__len__") or not fields:
        made["truth"] = bool(value)
    if unset:
        made["unset"] = unset
    if state:
        made["state"] = attributes(writer, state)
    return made


def read_instance(reader: Reader, made: Tag, sort: str) -> Any:
    cls, fields = class_for(reader, made, sort), reader.fields(made["value"])
    if cls is None:
        return fields
    unset, state = expect(made.get("unset", []), list), reader.fields(made.get("state", {}))
    check_fields(cls, sort, list(dict.fromkeys([*fields, *unset])))
    value = object.__new__(cls)
    own, slots = dict_of(value), slots_of(cls)
    for name in state:
        if name not in slots and (name in fields or is_method(cls, name)):
            raise ValueError("its attribute %s would hide one of the class" % short(name))
    for name, inner in {**fields, **state}.items():
        if name in unset:
            continue
        if name in slots:
            slots[name].__set__(value, inner)
        elif own is not None:
            own[name] = inner
        else:
            raise ValueError("%s has no attribute %s here" % (cls.__qualname__, short(name)))
    return value


def write_result(writer: Writer, value: Any) -> Tag:
    """The readable value has the items of a result that is a dict, or else its public attributes."""
    state = dict(dict_of(value) or {})
    if isinstance(value, dict):
        public = dict(value)
    else:
        public = {name: state.pop(name) for name in list(state) if not name.startswith("_")}
    return with_state(writer, tag("result", attributes(writer, public), **{"class": class_name(value)}), state)


def read_result(reader: Reader, made: Tag) -> Any:
    cls, public = class_for(reader, made, "result"), reader.fields(made["value"])
    if cls is None:
        return public
    value, state = (dict if issubclass(cls, dict) else object).__new__(cls), state_of(reader, made, cls)
    (value if isinstance(value, dict) else state).update(public)
    for name in state:
        if is_method(cls, name):
            raise ValueError("its attribute %s would hide one of the class" % short(name))
    vars(value).update(state)
    return value


def is_method(cls: type, name: str) -> bool:
    methods = types.FunctionType, classmethod, staticmethod
    return any(isinstance(vars(base).get(name), methods) for base in cls.__mro__)


def write_url(writer: Writer, value: Any) -> Tag:
    """Writes a URL of pydantic. In version 1, it is a text that has its parts as attributes."""
    made = tag("url", str(value), **{"class": class_name(value)})
    if isinstance(value, str):
        made["state"] = attributes(writer, {name: getattr(value, name) for name in slots_of(type(value))})
    elif type(value)(str(value)) != value:
        raise refuse(value, " that its text does not describe: use str() of it")
    return made


def read_url(reader: Reader, made: Tag) -> Any:
    cls, text = class_for(reader, made, "url"), expect(made["value"], str)
    if cls is None:
        return text
    if not issubclass(cls, str):
        return cls(text)
    value, state = str.__new__(cls, text), reader.fields(made["state"])
    for name, slot in slots_of(cls).items():
        slot.__set__(value, state[name])
    return value


def write_placeholder(writer: Writer, value: Any) -> Any:
    writer.has_placeholders = True
    return value._reference()


def refuse_other(writer: Writer, value: Any) -> Tag:
    cls = type(value)
    if isinstance(value, tuple) and (hasattr(cls, "n_fields") or hasattr(cls, "_fields") or dict_of(value)):
        raise refuse(value, ", a tuple with named fields: use a dict of those that you need, or pytasks.Executor")
    for base in lineage(cls)[1:]:
        if base in CONVERSIONS:
            raise refuse(value, ", a subclass of %s: use %s of it" % (base.partition(".")[2], CONVERSIONS[base]))
    if "torch.Tensor" in lineage(cls):
        raise refuse(value, ", a subclass of Tensor: use its as_subclass(torch.Tensor)")
    advice = ADVICE.get(cls.__name__)
    if hasattr(cls, "load_state_dict"):
        advice = "use its state_dict()"
    if hasattr(cls, "readable") and isinstance(getattr(value, "name", None), str):
        advice = "close it, and use pytasks.File(%r)" % value.name
    elif hasattr(cls, "__next__"):
        advice = advice or "use list() of it"
    advice = advice or "use a dataclass or a dict, or pytasks.Executor, which takes what pickle takes"
    raise refuse(value, ": " + advice)


def writer_for(cls: type) -> Callable[[Writer, Any], Any]:
    sort = sort_of(cls)
    if sort == "enum":
        return write_enum
    if sort == "namedtuple":
        return write_namedtuple
    if sort == "url":
        return write_url
    if sort is not None:
        return lambda writer, value: writer.mutable(value, write_result if sort == "result" else write_instance)
    return write_placeholder if {"pytasks.Placeholder", "pytasks.Future"} & set(lineage(cls)) else refuse_other


def is_simple(cls: type) -> bool:
    """Reports whether a class is a dataclass whose instances have all their state in their __dict__."""
    has_hooks = any("__getattribute__" in vars(base) for base in cls.__mro__[:-1] if base.__name__ != "Generic")
    return sort_of(cls) == "dataclass" and not slots_of(cls) and not has_hooks


def write_records(writer: Writer, items: list[Any]) -> Tag | None:
    """Writes a long list of instances of one dataclass field by field. A tag for each would take five times as long.
    Returns None unless all items are different instances that have their fields, and nothing else."""
    cls = type(items[0])
    if not is_simple(cls) or dict_of(items[0]) is None or len(set(map(type, items))) > 1:
        return None
    fields, by_id = fields_of(cls, "dataclass"), dict(zip(map(id, items), items))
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
        made["class"] = class_name(items[0])
    except Refused as err:
        raise err.inside("[0]")
    return made


def read_records(reader: Reader, made: Tag) -> list[Any]:
    cls, fields = class_for(reader, made, "dataclass"), expect(made["fields"], list)
    columns = [reader.items(column) for column in expect(made["columns"], list)]
    if len(columns) != len(fields) or len(set(map(len, columns))) != 1:
        raise ValueError("its columns do not match")
    states = [dict(zip(fields, row)) for row in zip(*columns)]
    if cls is None:
        return states
    check_fields(cls, "dataclass", fields)
    slots, is_plain = slots_of(cls), is_simple(cls)
    items = [object.__new__(cls) for _ in states]
    for item, state in zip(items, states):
        if is_plain:
            item.__dict__.update(state)
            continue
        for name, value in state.items():  # the class differs from the sender's
            if name in slots:
                slots[name].__set__(item, value)
            else:
                expect(dict_of(item), dict)[name] = value
    return items


READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "attrs": lambda reader, made: read_instance(reader, made, "attrs"),
    "dataclass": lambda reader, made: read_instance(reader, made, "dataclass"),
    "enum": read_enum,
    "namedtuple": read_namedtuple,
    "pydantic": lambda reader, made: read_instance(reader, made, "pydantic"),
    "records": read_records,
    "result": read_result,
    "url": read_url,
}
