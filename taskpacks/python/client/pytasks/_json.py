"""Writes the arguments and results of tasks as JSON.

Every process that runs tasks loads this file when it starts, so it imports little."""

import json
import re


class JSONError(TypeError):
    """A value cannot be written as JSON."""


def simplify(value):
    """Converts a value that the module json does not support. The result may contain more such
    values.

    Classes are recognised by name or by their methods, because importing numpy to check for its
    types takes longer than most tasks."""
    cls = type(value)
    for base in cls.__mro__:
        convert = SIMPLIFIERS.get("%s.%s" % (base.__module__.partition(".")[0], base.__name__))
        if convert:
            return convert(value)
    if hasattr(cls, "__dataclass_fields__"):
        import dataclasses

        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if hasattr(cls, "__attrs_attrs__"):
        return {field.name: getattr(value, field.name) for field in cls.__attrs_attrs__}
    for method in ("tolist", "to_list", "to_dicts", "to_pylist"):  # pandas, torch, array, polars, pyarrow
        if hasattr(cls, method):
            return getattr(value, method)()
    import collections.abc as abc

    if isinstance(value, abc.Mapping):
        return dict(value)
    if isinstance(value, (abc.Sequence, abc.Set, abc.ValuesView)):
        return list(value)
    hint = ADVICE.get(cls.__name__) or ("use a list" if hasattr(cls, "__next__") else "")
    if hasattr(value, "readable") and isinstance(getattr(value, "name", None), str):  # an open file
        hint = "close it, and use pytasks.File(%r)" % value.name
    article = "an" if cls.__name__[:1] in "AEIOUaeiou" else "a"
    raise JSONError("is %s %s" % (article, cls.__name__) + (hint and ": " + hint))


def simplify_set(value):
    try:
        return sorted(value)  # so that equal sets give equal results
    except TypeError:
        return list(value)


def simplify_bytes(value):
    import binascii

    return binascii.b2a_base64(value, newline=False).decode()


def simplify_pydantic(value):
    if not hasattr(value, "model_dump"):
        return value.dict()  # pydantic 1
    try:
        return value.model_dump(mode="json")
    except Exception:
        return value.model_dump()  # it contains a value that pydantic cannot convert; maybe simplify can


def simplify_numpy(value):
    unit = str(value.dtype)
    if unit.startswith(("datetime64[", "timedelta64[")) and unit.endswith(("[ns]", "[ps]", "[fs]", "[as]")):
        # For finer units than microseconds, tolist returns integers.
        value = value.astype(unit[:unit.index("[")] + "[us]")
    inner = value.tolist()
    return float(inner) if type(inner) is type(value) else inner  # tolist returns a longdouble unchanged


SIMPLIFIERS = {
    "builtins.bytearray": simplify_bytes,
    "builtins.bytes": simplify_bytes,
    "builtins.frozenset": simplify_set,
    "builtins.memoryview": simplify_bytes,
    "builtins.set": simplify_set,
    "datetime.date": lambda value: value.isoformat(),  # also for datetime, its subclass
    "datetime.time": lambda value: value.isoformat(),
    "datetime.timedelta": lambda value: value.total_seconds(),
    "decimal.Decimal": lambda value: str(value) if value.is_finite() else None,
    "enum.Enum": lambda value: value.value,
    "ipaddress._IPAddressBase": str,
    "numpy.generic": simplify_numpy,
    "numpy.ndarray": simplify_numpy,
    "pandas.DataFrame": lambda value: value.to_dict("records"),
    "pandas.NAType": lambda value: None,
    "pandas.NaTType": lambda value: None,
    "pathlib.PurePath": str,
    "pydantic.BaseModel": simplify_pydantic,
    "pytasks.File": lambda value: value._reference(),
    "pytasks.Placeholder": lambda value: value._reference(),  # in a workflow
    "uuid.UUID": str,
}

ADVICE = {
    "BytesIO": "use its getvalue()",
    "Figure": "save it, and use pytasks.File with its path",  # of matplotlib
    "StringIO": "use its getvalue()",
    "TaskFuture": 'pass its result(). To let the cluster pass it on, make both calls inside `with workflow("name"):`',
    "complex": "use a list of two floats",
    "coroutine": "await it",
}

# to_json writes NaN and Infinity, which are not JSON. encode replaces them.
to_json = json.JSONEncoder(separators=(",", ":"), default=simplify).encode
NOT_FINITE = r'("[^"\\]*(?:\\.[^"\\]*)*")|NaN|-?Infinity'  # not compiled here, because that takes a millisecond


def encode(value, name="result"):
    """Returns a value as JSON. NaN and infinity become null, because JSON cannot represent them. name is
    what errors call the value."""
    try:
        text = dump(value, name)
    except RecursionError:
        why = "it has too many levels"
    except JSONError as err:
        why = str(err)
    else:
        if "NaN" in text or "Infinity" in text:
            text = re.sub(NOT_FINITE, lambda match: match.group(1) or "null", text)
        return text
    raise JSONError("the %s cannot be written as JSON: %s" % (name, why))


def dump(value, name="result"):
    """Returns a value as JSON, but with NaN and Infinity. If that is impossible, the error says where in
    the value the problem is."""
    try:
        return to_json(value)
    except RecursionError:
        raise
    except Exception as err:
        if is_cluster_error(err):
            raise
    # A key or a value is not supported. simplify_all is slower, but it also converts keys, and
    # its errors name the path.
    simple = simplify_all(value, name, ())
    try:
        return to_json(simple)
    except ValueError:  # an integer has more digits than Python converts by default
        from ._integers import dump_long

        return dump_long(simple)


def loads(text, **options):
    """Does the same as json.loads, but reads integers of any size."""
    try:
        return json.loads(text, **options)
    except json.JSONDecodeError:
        raise
    except ValueError:
        from ._integers import from_digits

        return json.loads(text, parse_int=from_digits, **options)


def is_cluster_error(err):
    """Reports whether the cluster did not take a File. That says nothing about the value."""
    return (type(err).__module__, type(err).__name__) == ("pytasks", "ClusterError")


def simplify_all(value, where, above):
    """Returns a copy of value that json can write. where is the path of value, such as
    result["a"][1]. above are the values that contain it."""
    if value is None or isinstance(value, (str, int, float)):
        return value
    if any(value is outer for outer in above):
        raise JSONError("%s contains itself" % where)
    above += (value,)
    if isinstance(value, dict):
        copy = {}
        for key, inner in value.items():
            text = to_json(key) if isinstance(key, str) else repr(key)
            copy[simplify_key(key, where)] = simplify_all(inner, "%s[%s]" % (where, text), above)
        return copy
    if isinstance(value, (list, tuple)):
        return [simplify_all(inner, "%s[%d]" % (where, n), above) for n, inner in enumerate(value)]
    try:
        inner = simplify(value)
    except JSONError as err:
        raise JSONError("%s %s" % (where, err)) from None
    except Exception as err:
        if is_cluster_error(err):
            raise
        names = type(value).__name__, type(err).__name__, message_of(err)
        raise JSONError("%s is a %s, and reading it raised %s: %s" % (where, *names)) from None
    if hasattr(type(value), "__dataclass_fields__"):
        return {name: simplify_all(field, "%s.%s" % (where, name), above) for name, field in inner.items()}
    return simplify_all(inner, where, above)


def simplify_key(key, where):
    try:
        name = key if isinstance(key, (str, int, float, type(None))) else simplify(key)
    except JSONError:
        name = ()
    if not isinstance(name, (str, int, float, type(None))):
        raise JSONError("%s has the key %r: use strings or numbers as keys" % (where, key))
    return name


def message_of(err):
    try:
        return str(err)
    except Exception as second:
        return "(no message: its __str__ raised %s)" % type(second).__name__
