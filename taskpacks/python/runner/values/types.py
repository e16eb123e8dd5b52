"""Turns hints into the types that a node checks, and into functions that convert JSON values to them.
A worker loads this file only for hints that are not simple."""

import collections
import collections.abc as abc
import enum
import re
import typing

from pytasks._base.signature import annotations_of
from pytasks._source.hints import Lenient, Scope, Text, Unknown, is_alias, value_of
from pytasks._source.hints import fields_of, name_of, split, wrappers_of
from pytasks._values.plain import message_of, to_array, to_date, to_datetime

from .kinds import HIDDEN_DEFAULT, Recursion, describe_param, fits, is_any, or_none, read_simple, with_annotation_text
from .scalars import constructor, convert_items, is_model, read_model, read_scalar, read_special_dict

JSON_TYPES = (
    "int, float, str, bool, list, dict, Optional, Union, Literal, datetime, an Enum, a dataclass,"
    " a TypedDict or a pydantic model. To send other objects, use pytasks.Executor"
)
MAX_NESTING = 8  # of one generic type in itself, each time with other arguments
WRAPPERS = ("Required", "NotRequired", "ReadOnly", "Final")


class TypeReader:
    """Reads hints. The result is always a pair: the type for the node, and a function that
    converts a JSON value to the annotated type, or None if there is nothing to convert.

    If no JSON value can ever fit an annotation, strict decides: either raise a TypeError that
    explains why, or accept any value.
    """

    imports = True  # whether to import what a module imports only for type checkers
    knows_all = True  # False for the types that only @task converts: packs for the old pytasks expect JSON for them

    def __init__(self, strict, is_exact=False):
        self.strict, self.is_exact = strict, is_exact
        self.unfinished = []  # the classes and aliases that are being read, because they may contain themselves
        self.unread = []  # why parts of the hint became "any"

    def read(self, hint):
        try:
            simple = read_simple(hint, self.is_exact)
            return simple or self.read_indirect(hint) or self.read_generic(hint) or self.read_class(hint)
        except TypeError as err:
            if self.strict:
                raise
            self.unread.append(str(err))
            return {"kind": "any"}, None

    def read_indirect(self, hint):
        """Reads hints that stand for others: text, aliases and NewType. Returns None for all others."""
        origin, args = split(hint)
        if isinstance(hint, Unknown):
            self.unread.append("its type cannot be evaluated (%s)" % hint.why)
            return {"kind": "any"}, None
        if isinstance(hint, Lenient):
            strict, self.strict = self.strict, False
            try:
                return self.read(hint.hint)
            except Exception as err:  # such as "Dict[str]", which Python has not checked
                self.unread.append("its type cannot be read (%s)" % message_of(err))
                return {"kind": "any"}, None
            finally:
                self.strict = strict
        if isinstance(hint, Text):
            return self.read_alias(hint, lambda: hint.scope.evaluate(hint.text, self.imports), checks=False)
        if is_alias(origin):
            return self.read_alias(hint, lambda: value_of(origin, args, self.imports), checks=True)
        if hasattr(hint, "__supertype__") and not isinstance(hint, type):  # NewType("Id", int)
            return self.read(Scope(hint).hint(hint.__supertype__))
        return None

    def read_alias(self, hint, expand, checks):
        """Reads the hint that expand returns. Where it contains itself, the node does not check the value. If that
        does not fit, checks decides: either the conversion fails, or the value stays as it is."""

        def inner(whole):
            def convert(value):
                kind, to = whole
                if fits(kind, value, None):
                    return to(value) if to else value
                if checks:
                    raise ValueError("%.100r does not fit the type %s" % (value, getattr(hint, "origin", hint)))
                return value

            return Recursion(lambda: whole[0]), convert

        return self.read_once(hint, lambda: self.read(expand()), inner)

    def read_once(self, hint, read, inner):
        """Returns read(), or inner(whole) if the hint is inside itself. whole is a list, which gets the pair for the
        outer hint when that has been read."""
        for other, whole in self.unfinished:
            if other == hint:
                return inner(whole)
        origin = getattr(hint, "origin", None)
        if origin and sum(getattr(other, "origin", None) is origin for other, _ in self.unfinished) >= MAX_NESTING:
            raise TypeError("the type %s contains itself more than %d times with other arguments" % (
                origin.__name__, MAX_NESTING
            ))
        whole = []
        self.unfinished.append((hint, whole))
        try:
            whole += read()
        finally:
            self.unfinished.pop()
        return tuple(whole)

    def read_generic(self, hint):
        """Reads types with brackets, and types from the module typing. Returns None for all
        others."""
        origin, args = split(hint)
        if hint is typing.Any:
            return {"kind": "any"}, None
        if name_of(origin) in WRAPPERS and args:
            return self.read(args[0])
        if origin is typing.Union and args:
            return self.read_union(args)
        if origin is typing.Literal and args:
            return self.read_literal([(getattr(v, "value", v), v) for v in args])

        if origin is tuple and args and args[-1] is not Ellipsis:
            return self.read_tuple(args)
        if origin in (abc.Mapping, abc.MutableMapping, dict):
            return self.read_mapping(args)
        if self.knows_all and origin in (collections.OrderedDict, collections.Counter, collections.defaultdict):
            return read_special_dict(origin, *self.read_mapping(args + (object,) if len(args) == 1 else args))
        makers = {tuple: tuple, set: set, frozenset: frozenset, abc.Set: set, abc.MutableSet: set}
        if self.knows_all:
            makers[collections.deque] = collections.deque
        if origin in makers or origin in (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable):
            return self.read_sequence(args[0] if args else object, makers.get(origin))
        return read_array(origin, args)

    def read_class(self, hint):
        """Reads enums, TypedDicts, dataclasses, named tuples, dates, UUIDs and paths."""
        import datetime

        whole, hint = hint, split(hint)[0]
        if isinstance(hint, type):
            if issubclass(hint, enum.Enum):
                return self.read_enum(hint)
            if issubclass(hint, dict) and hasattr(hint, "__total__"):
                return self.read_record(whole, self.read_typed_dict)
            if self.knows_all and is_model(hint):
                return read_model(hint)
            if hasattr(hint, "__dataclass_fields__"):
                return self.read_record(whole, self.read_dataclass)
            if self.knows_all and hasattr(hint, "__attrs_attrs__"):
                return self.read_record(whole, self.read_attrs)
            if issubclass(hint, tuple) and hasattr(hint, "_fields"):
                return self.read_once(whole, lambda: self.read_named_tuple(whole), inside_itself("list"))
            if hint is datetime.datetime:
                return {"kind": "datetime"}, to_datetime
            if hint is datetime.date:
                return {"kind": "datetime"}, to_date
            if hint.__module__ == "pytasks" and hint.__name__ == "File":
                return {"kind": "file"}, None
            if hint.__module__ == "uuid" or hint.__module__.split(".")[0] == "pathlib":
                return {"kind": "str"}, hint
            scalar = self.knows_all and read_scalar(hint)
            if scalar:
                return scalar
        name = getattr(hint, "__name__", hint)
        raise TypeError("JSON has no value for the type %s: use %s" % (name, JSON_TYPES))

    def read_enum(self, cls):
        """Callers name a member by its value, or by its name if JSON lacks the values."""
        if not self.knows_all or all(isinstance(member.value, (int, float, str, type(None))) for member in cls):
            return self.read_literal([(member.value, member) for member in cls])
        return self.read_literal([(member.name, member) for member in cls])

    def read_sequence(self, hint, make):
        of, convert = self.read(hint)
        kind = {"kind": "list"} if is_any(of) else {"kind": "list", "of": of}
        if convert is None:
            return kind, make
        if make is None:
            return kind, lambda values: [convert(value) for value in values]
        return kind, lambda values: make(convert(value) for value in values)

    def read_tuple(self, hints):
        """Reads a tuple with a fixed length, such as tuple[int, str]."""
        members = [self.read(hint) for hint in hints]
        same = all(of == members[0][0] for of, _ in members)
        kind = {"kind": "list", "of": members[0][0]} if same else {"kind": "list"}

        def convert(values):
            if len(values) != len(members):
                raise ValueError("expected %d values, got %d" % (len(members), len(values)))
            return tuple(to(value) if to else value for value, (_, to) in zip(values, members))

        return kind, convert

    def read_named_tuple(self, hint):
        cls, args = split(hint)
        hints = {name: field for name, (_, field) in fields_of(cls, args).items()}
        members = [self.read_field(cls, name, hints.get(name, object)) for name in cls._fields]
        same = members and all(of == members[0][0] for of, _ in members) and members[0][0]["kind"] != "any"
        least = len(members) - len(getattr(cls, "_field_defaults", ()))

        def convert(values):
            if not isinstance(values, list) or not least <= len(values) <= len(members):
                raise ValueError("%s needs a list with %s" % (cls.__name__, ", ".join(cls._fields)))
            for name, value, (of, _) in zip(cls._fields, values, members):
                if not fits(of, value, None):
                    raise ValueError("%.100r does not fit %s.%s" % (value, cls.__name__, name))
            return cls(*(to(value) if to else value for value, (_, to) in zip(values, members)))

        return {"kind": "list", "of": members[0][0]} if same else {"kind": "list"}, convert

    def read_mapping(self, args):
        if not args:
            return {"kind": "dict"}, None
        key, convert_key = self.read(args[0])
        if not self.knows_all and (key["kind"] not in ("str", "any") or convert_key is not None):
            raise TypeError("the keys of JSON objects are strings: use dict[str, ...]")
        of, convert = self.read(args[1])
        kind = {"kind": "dict"} if is_any(of) else {"kind": "dict", "of": of}
        if key["kind"] in ("str", "any") and convert_key is None:
            return kind, convert and (lambda values: {key: convert(value) for key, value in values.items()})
        return kind, lambda values: convert_items(values, key, convert_key, convert)

    def read_union(self, hints):
        origins = [getattr(hint, "origin", hint) for hint in hints]
        # From NumPy 2.5 on, NDArray is an alias in the same module.
        modules = [str(getattr(one, "__module__", "")) for one in origins if getattr(one, "__name__", "") != "NDArray"]
        if any(module.startswith(("numpy._typing", "numpy.typing")) for module in modules):
            return {"kind": "any"}, None  # ArrayLike contains classes that only numpy has
        members = [self.read(hint) for hint in hints if hint is not type(None)]
        if not members:
            return self.read(None)
        if any(is_any(of) for of, _ in members):
            return {"kind": "any"}, None
        kind, convert = members[0]
        if len(members) > 1:
            kind = {"kind": "union", "any_of": [of for of, _ in members]}
            convert = union_converter(members) if any(to for _, to in members) else None
        if len(members) < len(hints):
            kind, convert = or_none(kind, convert)
        if any(isinstance(of, Recursion) for of, _ in members):
            return Recursion(lambda: kind), convert
        return kind, convert

    def read_literal(self, pairs):
        """Takes pairs of a JSON value and the value that the code gets for it."""
        for value, _ in pairs:
            if value is not None and not isinstance(value, (int, float, str)):
                raise TypeError("the value %r cannot be written as JSON" % (value,))
        kind = {"kind": "literal", "values": [value for value, _ in pairs]}
        if all(value is member for value, member in pairs):
            return kind, None
        members = {(type(value), value): member for value, member in pairs}

        def convert(value):
            if (type(value), value) in members:
                return members[type(value), value]
            for known, member in pairs:
                if known == value:
                    return member
            raise ValueError("%r is not one of %s" % (value, ", ".join(repr(known) for known, _ in pairs)))

        return kind, convert

    def read_record(self, hint, read):
        """Reads a class with fields. If the class contains itself, the node accepts any object for
        the inner one, which is only checked when it is converted."""
        def read_fields():
            cls, args = split(hint)
            fields, make = read(cls, fields_of(cls, args))
            converters = {field["name"]: convert for field, convert in fields if convert}

            def convert(value):
                return make({k: converters[k](v) if k in converters else v for k, v in value.items()})

            kind = {"kind": "object", "fields": [field for field, _ in fields]}
            return kind, convert if converters or make is not dict else None

        return self.read_once(hint, read_fields, inside_itself("dict"))

    def read_dataclass(self, cls, hints):
        import dataclasses

        fields = []
        for field in dataclasses.fields(cls):
            if not field.init:  # the class computes it, but it is in the JSON of an instance
                fields.append((describe_param(field.name, {"kind": "any"}, HIDDEN_DEFAULT, None), None))
                continue
            kind, convert = self.read_field(cls, field.name, hints[field.name][1])
            missing = dataclasses.MISSING
            default = field.default if field.default_factory is missing else HIDDEN_DEFAULT
            kind = with_annotation_text(kind, field.type)
            fields.append((describe_param(field.name, kind, default, missing), convert))
        return fields, constructor(cls, {field.name: field.name for field in dataclasses.fields(cls) if field.init})

    def read_attrs(self, cls, _):
        fields, names = [], {}
        for field in cls.__attrs_attrs__:
            owner = next((base for base in cls.__mro__ if field.name in annotations_of(base)), cls)
            hint = Scope(owner).hint(field.type) if field.init and field.type and not field.converter else object
            kind, convert = self.read_field(cls, field.name, hint)
            is_required = field.init and repr(field.default) == "NOTHING"
            fields.append((describe_param(field.name, kind, None if is_required else HIDDEN_DEFAULT, None), convert))
            if field.init:
                names[field.name] = getattr(field, "alias", None) or field.name.lstrip("_")
        return fields, constructor(cls, names)

    def read_typed_dict(self, cls, hints):
        required = getattr(cls, "__required_keys__", hints if cls.__total__ else ())
        fields = []
        for name, (annotation, hint) in hints.items():
            kind, convert = self.read_field(cls, name, hint)
            wrappers = wrappers_of(hint, WRAPPERS, self.imports)
            must = "Required" in wrappers or "NotRequired" not in wrappers and name in required
            default = None if must else HIDDEN_DEFAULT
            kind = with_annotation_text(kind, annotation)
            fields.append((describe_param(name, kind, default, None), convert))
        return fields, dict

    def read_field(self, cls, name, hint):
        try:
            return self.read(hint)
        except TypeError as err:
            raise TypeError("%s.%s: %s" % (cls.__name__, name, err)) from None


def inside_itself(kind):
    """Returns the function inner of read_once for a class whose values are of this kind."""
    return lambda whole: ({"kind": kind}, lambda value: whole[1](value))


def read_array(cls, args):
    """Reads the types of numpy and pandas. Returns None for all others."""
    module, name = str(getattr(cls, "__module__", "")).partition(".")[0], getattr(cls, "__name__", "")
    if module == "pandas" and name in ("DataFrame", "Series"):
        return {"kind": "list"}, cls
    if module != "numpy":
        return None
    number = re.fullmatch(r"(float|int|uint|bool)(\d*|_)", name)  # such as float64
    if number:
        return {"kind": number.group(1).lstrip("u")}, cls
    if name != "ndarray":
        return None
    dtype = None  # NDArray[float64] is ndarray[..., dtype[float64]]
    for inner in getattr(args[1], "args", ()) if len(args) > 1 and isinstance(args[1], tuple) else ():
        inner = getattr(inner, "hint", inner)  # it is Lenient if NDArray comes from a type statement
        dtype = inner if read_array(inner, ()) else None

    def convert(values):
        return to_array(values, dtype)

    convert.declared_dtype = dtype
    return {"kind": "list"}, convert


def union_converter(members):
    """Returns a function that converts a value to the first type of a union that it fits. An int
    stays an int if possible."""

    def convert(value):
        failed, tried = None, set()
        for exact in (True, False, None):
            for index, (kind, to) in enumerate(members):
                if index not in tried and fits(kind, value, exact):
                    tried.add(index)
                    try:
                        return to(value) if to else value
                    except (TypeError, ValueError) as err:
                        failed = err
        if failed:
            raise failed
        return value

    return convert
