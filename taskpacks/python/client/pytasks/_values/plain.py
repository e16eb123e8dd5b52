"""The values that the client and the runner exchange: how they become JSON, and how they come back.

Both sides use this module, and a worker always uses the node's copy. Every worker loads it when it starts, so it
imports little."""

import _thread
import json
import math
import os
import re
import sys

from .._base.json_text import JSONError, dump_long, loads

# ---- Writing arguments and results ----


def simplify(value):
    """Converts a value that the module json does not support. The result may contain more such
    values.

    Classes are recognised by name or by their methods, because importing numpy to check for its
    types takes longer than most tasks."""
    cls = type(value)
    for convert, _ in simplifiers_of(cls):
        return convert(value)
    if hasattr(cls, "__dataclass_fields__"):
        return simplify_pydantic(value) if hasattr(cls, "__pydantic_fields__") else fields_in(value)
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


def simplifiers_of(cls):
    """Yields the entries of SIMPLIFIERS for a class and its bases."""
    for base in getattr(cls, "__mro__", ()):
        entry = SIMPLIFIERS.get("%s.%s" % (base.__module__.partition(".")[0], base.__name__))
        if entry:
            yield entry


def simplify_file(file):
    if file._source is not None:
        return file._as_json()
    send = getattr(writing, "send_file", None)
    if send is None:
        raise JSONError("is a File: only arguments and results can contain files")
    return send(file)


def simplify_set(value):
    try:
        return sorted(value)  # so that equal sets give equal results
    except TypeError:
        return list(value)


def simplify_bytes(value):
    import binascii

    return binascii.b2a_base64(value, newline=False).decode()


def simplify_pydantic(value):
    """Returns the form that the class accepts, or the dump while Results writes what REST callers see."""
    from .models import accepted, may_differ

    dumped = dump_pydantic(value)
    form = accepted(value, dumped) if may_differ(type(value)) else dumped
    aliased = getattr(writing, "aliased", None)
    if aliased is None:
        return form
    if form is not dumped:
        aliased.append(value)
    return dumped


def fields_in(dataclass):
    import dataclasses

    return {field.name: getattr(dataclass, field.name) for field in dataclasses.fields(dataclass)}


def dump_pydantic(value):
    if hasattr(type(value), "__dataclass_fields__"):
        return fields_in(value)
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


# For each class: how to convert a value, and the kind of JSON that a return annotation with the class promises. With
# None, the runner reads the annotation like that of a parameter. A datetime without a time zone does not fit the kind
# "datetime".
SIMPLIFIERS = {
    "builtins.bytearray": (simplify_bytes, "str"),
    "builtins.bytes": (simplify_bytes, "str"),
    "builtins.frozenset": (simplify_set, None),
    "builtins.memoryview": (simplify_bytes, None),
    "builtins.set": (simplify_set, None),
    "datetime.date": (lambda value: value.isoformat(), "str"),  # also for datetime, its subclass
    "datetime.time": (lambda value: value.isoformat(), "str"),
    "datetime.timedelta": (lambda value: value.total_seconds(), "float"),
    "decimal.Decimal": (lambda value: str(value) if value.is_finite() else None, "str"),
    "enum.Enum": (lambda value: value.value, None),
    "ipaddress._IPAddressBase": (str, "str"),
    "numpy.generic": (simplify_numpy, None),
    "numpy.ndarray": (simplify_numpy, None),
    "pandas.DataFrame": (lambda value: value.to_dict("records"), "list"),
    "pandas.NAType": (lambda value: None, None),
    "pandas.NaTType": (lambda value: None, None),
    "pathlib.PurePath": (str, "str"),
    "pyarrow.Scalar": (lambda value: value.as_py(), None),
    "pydantic.BaseModel": (simplify_pydantic, "dict"),
    "pytasks.File": (simplify_file, None),
    "pytasks.Placeholder": (lambda value: value._reference(), None),  # in a workflow
    "pytasks.Future": (lambda value: value._reference(), None),
    "uuid.UUID": (str, "str"),
}
if os.name == "nt":
    from .._base.conventions import portable

    SIMPLIFIERS["pathlib.Path"] = portable, "str"

ADVICE = {
    "BytesIO": "use its getvalue()",
    "Figure": "save it, and use pytasks.File with its path",  # of matplotlib
    "Future": "pass its result(). Only a future of pytasks can stand for its result here",
    "StringIO": "use its getvalue()",
    "complex": "use a list of two floats",
    "coroutine": "await it",
}

# to_json writes NaN and Infinity, which are not JSON. encode replaces them.
to_json = json.JSONEncoder(separators=(",", ":"), default=simplify).encode
NOT_FINITE = r'("[^"\\]*(?:\\.[^"\\]*)*")|NaN|-?Infinity'  # not compiled here, because that takes a millisecond
writing = _thread._local()  # its send_file is that of the call of encode in this thread


def encode(value, name="result", send_file=None, floats=False):
    """Returns a value as JSON. NaN and infinity become null, because JSON cannot represent them. name is
    what errors call the value. send_file passes a File of this machine on, and returns the JSON object for it.
    With floats, the text keeps NaN and Infinity."""
    outer, writing.send_file = getattr(writing, "send_file", None), send_file
    try:
        text = dump(value, name)
    except RecursionError:
        why = "it has too many levels"
    except JSONError as err:
        why = str(err)
    else:
        if not floats and ("NaN" in text or "Infinity" in text):
            text = re.sub(NOT_FINITE, lambda match: match.group(1) or "null", text)
        return text
    finally:
        writing.send_file = outer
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
        return dump_long(simple)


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


# ---- Reading arguments and results ----


class Tagged(dict):
    """An answer of the API with tags in its arguments, results or items. See _passing."""


def decode_answer(text, nodes):
    """Decodes an answer of the API. Files become objects of the class File, which fetch their content from nodes."""
    if b'"$file"' not in text:
        return loads(text)
    answer, files = decode_with_files(text, lambda value: True)
    for file in files:
        file._path = None  # only the node's runner knows the paths of files on this machine
        file._source = nodes, answer.get("id") if isinstance(answer, dict) else None
    return answer


def decode_request(frame):
    """Decodes what a node sends to a worker. If the arguments contain files, the request begins with the paths where
    the node has put them. Any other path comes from the caller, who must not choose what the task reads."""
    begin = b'{"files":'
    if not frame.startswith(begin):
        return json.loads(frame)
    text = frame.decode()
    paths = set(json.JSONDecoder().raw_decode(text, len(begin))[0])
    return decode_with_files(text, lambda value: isinstance(value.get("path"), str) and value["path"] in paths)[0]


def decode_with_files(text, may_be_file):
    """Returns the value of a JSON text, and the files in it. may_be_file gets each JSON object."""
    from .files import from_json

    files = []

    def convert(value):
        file = from_json(value) if may_be_file(value) else value
        if file is not value:
            files.append(file)
        return file

    return loads(text, object_hook=convert), files


def match_time(text):
    """Matches a date, or a time in RFC 3339 whose zone may be missing."""
    pattern = r"(\d{4})-(\d\d)-(\d\d)(?:[T ](\d\d):(\d\d):(\d\d)(?:\.(\d+))?(?:(Z)|([+-])(\d\d):(\d\d))?)?"
    return re.fullmatch(pattern, text, re.ASCII)


def to_datetime(text):
    import datetime

    match = match_time(text)
    if match is None:
        raise ValueError("%r is not a time such as 2006-01-02T15:04:05Z" % text)
    year, month, day, hour, minute, second = (int(part or 0) for part in match.groups()[:6])
    fraction, utc, sign, hours, minutes = match.groups()[6:]
    zone = datetime.timezone.utc if utc else None
    if sign:
        offset = datetime.timedelta(hours=int(hours), minutes=int(minutes))
        zone = datetime.timezone(-offset if sign == "-" else offset)
    return datetime.datetime(year, month, day, hour, minute, second, int((fraction or "0").ljust(6, "0")[:6]), zone)


def to_date(text):
    if len(text) != len("2006-01-02"):
        raise ValueError("%r is not a date such as 2006-01-02" % text)
    return to_datetime(text).date()


def to_array(values, dtype):
    """Returns a numpy array. null becomes NaN, because NaN is null in JSON."""
    numpy = sys.modules["numpy"]
    array = numpy.array(values)
    if array.dtype == object and {type(None)} < {type(value) for value in array.flat} <= {type(None), int, float}:
        array = array.astype(float)
    converted = array if dtype is None else array.astype(dtype)
    if converted.dtype.kind in "iub" and (converted != array).any():
        raise ValueError("%s cannot represent all its values" % converted.dtype)
    return converted


# ---- The values in exceptions, which keep their types ----

MAX_SIZE = 16 << 10  # of the description of an exception, in bytes; every node stores it with the task
MAX_DEPTH = 8  # of values and of groups
CONTAINERS = {"tuple": tuple, "set": set, "frozenset": frozenset}


class NotData(Exception):
    """A value cannot be written as JSON, or is too large."""


def encode_typed(value, depth=0):
    """Returns a value as JSON. What JSON does not have becomes an object with one key, which is the type."""
    if depth > MAX_DEPTH or isinstance(value, (str, bytes, list, tuple, dict, set)) and len(value) > MAX_SIZE:
        raise NotData
    if value is None or isinstance(value, (bool, str)) or isinstance(value, int) and value.bit_length() < 4096:
        return value
    if isinstance(value, float):
        return value if math.isfinite(value) else {"float": repr(float(value))}
    if isinstance(value, (bytes, bytearray)):
        return {"bytes": value.decode("latin-1")}  # readable, so that the node can hide secrets in it
    if isinstance(value, list):
        return [encode_typed(item, depth + 1) for item in value]
    if isinstance(value, dict):
        return {"dict": [[encode_typed(part, depth + 1) for part in pair] for pair in value.items()]}
    for name, cls in CONTAINERS.items():
        if isinstance(value, cls):
            return {name: [encode_typed(item, depth + 1) for item in value]}
    if type(value).__module__.partition(".")[0] == "pathlib":
        return {"path": os.fspath(value)}
    raise NotData


def decode_typed(data):
    """Reverses encode_typed. A type that this client does not know stays as it is."""
    if isinstance(data, list):
        return [decode_typed(item) for item in data]
    if not isinstance(data, dict) or len(data) != 1:
        return data
    (kind, inner), = data.items()
    if kind in CONTAINERS:
        return CONTAINERS[kind](decode_typed(inner))
    if kind == "dict":
        return dict(decode_typed(inner))
    if kind == "bytes":
        return inner.encode("latin-1", "replace")
    if kind == "path":
        from .paths import arrived

        return arrived("PosixPath", inner)
    return float(inner) if kind == "float" else data


def message_of(err):
    try:
        return str(err)
    except Exception as second:
        return "(no message: its __str__ raised %s)" % type(second).__name__
