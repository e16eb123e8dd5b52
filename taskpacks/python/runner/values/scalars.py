"""Converts JSON to the classes that have no hints inside, such as Decimal and bytes, and to the keys of dicts.

Classes are recognised by name, so that only the modules that a pack uses are imported."""

from __future__ import annotations

import binascii
import json
import sys
from itertools import chain
from typing import Any, Callable, Dict, Optional, Tuple

from pytasks._values import converted

from .kinds import fits

Convert = Optional[Callable[[Any], Any]]
Kind = Dict[str, Any]
TEXT: Kind = {"kind": "str"}
NUMBER: Kind = {"kind": "float"}
TEXT_OR_NUMBER: Kind = {"kind": "union", "any_of": [TEXT, NUMBER]}
ROWS: Kind = {"kind": "list", "of": {"kind": "dict"}}
TENSOR: Kind = {"kind": "union", "any_of": [{"kind": "list"}, NUMBER, {"kind": "bool"}]}


def read_scalar(cls: type) -> Optional[Tuple[Kind, Callable[[Any], Any]]]:
    """Returns the type for the node and a function that converts JSON, or None for other classes."""
    for base in cls.__mro__:
        entry = SCALARS.get("%s.%s" % (base.__module__.partition(".")[0], base.__name__))
        if entry:
            kind, make = entry
            return kind, lambda value: make(cls, value)
    return None


def is_model(cls: type) -> bool:
    """Reports whether a class of pydantic must read its JSON itself. For a dataclass, that takes an alias."""
    if hasattr(cls, "__dataclass_fields__"):
        return any(info.validation_alias or info.alias for info in getattr(cls, "__pydantic_fields__", {}).values())
    return any(base.__module__.startswith("pydantic.") and base.__name__ == "BaseModel" for base in cls.__mro__)


def read_model(cls: Any) -> Tuple[Kind, Callable[[Any], Any]]:
    """Reads a class of pydantic, which checks its fields itself."""
    def validate(value: Any) -> Any:
        if not hasattr(cls, "__pydantic_validator__"):
            return cls.parse_obj(value)  # pydantic 1
        read = getattr(cls, "model_validate", None) or cls.__pydantic_validator__.validate_python
        try:
            return read(value)
        except ValueError as err:
            try:
                return read(value, by_alias=False, by_name=True)  # as REST callers see a result; new in pydantic 2.11
            except (TypeError, ValueError):
                raise err from None

    is_root = getattr(cls, "__pydantic_root_model__", False) or getattr(cls, "__custom_root_type__", False)
    return {"kind": "any" if is_root else "dict"}, validate


def constructor(cls: Any, names: Dict[str, str]) -> Callable[[Dict[str, Any]], Any]:
    """Returns a function that makes an instance of its fields. names has the constructor's name for each field that it
    takes. The class computes the others, so they must already have the value that the caller sends."""
    def make(values: Dict[str, Any]) -> Any:
        made = cls(**{names[name]: value for name, value in values.items() if name in names})
        for name in values.keys() - names.keys():
            if not hasattr(made, name):
                raise TypeError("%s has no field %s" % (cls.__name__, name))
            if converted.convert(getattr(made, name)) != converted.convert(values[name]):
                raise ValueError("%s computes another value for its field %s: leave it out" % (cls.__name__, name))
        return made

    return make


def read_special_dict(cls: Any, kind: Kind, convert: Convert) -> Tuple[Kind, Callable[[Any], Any]]:
    """Reads OrderedDict, Counter and defaultdict, given the pair for a dict. JSON cannot name a default."""
    def make(values: Any) -> Any:
        return cls(None, values) if cls.__name__ == "defaultdict" else cls(values)

    def change(values: Any) -> Any:
        return make(convert(values) if convert else values)

    setattr(change, "make", make)
    return kind, change


def convert_items(values: Dict[str, Any], kind: Kind, convert_key: Convert, convert: Convert) -> Dict[Any, Any]:
    """Converts a JSON object to a dict whose keys have this kind. Other keys than strings are JSON, as in "7"."""
    items = {}
    for text, value in values.items():
        try:
            key = text if fits(kind, text, None) else json.loads(text)
        except ValueError:
            key = text
        if not fits(kind, key, None):
            raise ValueError("the key %.40r does not fit the type of the keys" % text)
        key = convert_key(key) if convert_key else key
        if key in items:
            raise ValueError("the key %.40r is there twice" % text)
        items[key] = convert(value) if convert else value
    return items


def to_bytes(cls: Any, text: str) -> Any:
    import base64

    try:
        return cls(base64.b64decode("".join(text.split()), validate=True))
    except (binascii.Error, ValueError):
        raise ValueError("%.40r is not Base64" % text) from None


def to_number(cls: Any, value: Any) -> Any:
    """Converts by way of text, so that 0.1 does not become the binary fraction that is nearest to it."""
    text = str(value).replace(" ", "")
    exponent = text.lower().partition("e")[2].lstrip("+-")
    try:
        if cls.__name__ == "Fraction" and len(exponent) > 4:  # it would compute all digits
            raise ValueError
        return cls(text)
    except (ArithmeticError, ValueError):
        raise ValueError("%.40r is not a %s" % (value, cls.__name__)) from None


def to_timedelta(cls: Any, value: Any) -> Any:
    from pytasks._base.forms import parse_duration

    return cls(seconds=parse_duration(value) if isinstance(value, str) else value)


def to_time(cls: Any, text: str) -> Any:
    return cls.fromisoformat(text[:-1] + "+00:00" if text.endswith("Z") else text)


def to_zone(cls: Any, text: str) -> Any:
    """Reads a name such as Europe/Berlin, or UTC, +02:00 or UTC+02:00."""
    datetime = sys.modules["datetime"]
    if cls.__name__ == "ZoneInfo":
        return cls(text)
    offset = text[3:] if text.startswith("UTC") else text
    if text in ("UTC", "Z") or offset.startswith(("+", "-")) or cls is datetime.timezone:
        return to_time(datetime.time, "00:00" + (offset or "Z")).tzinfo
    import importlib

    return importlib.import_module("zoneinfo").ZoneInfo(text)


def to_range(cls: Any, numbers: Any) -> Any:
    step = numbers[1] - numbers[0] if len(numbers) > 1 else 1
    made = cls(numbers[0], numbers[-1] + (1 if step > 0 else -1), step or 1) if numbers else cls(0)
    if len(made) != len(numbers) or list(made) != numbers:
        raise ValueError("the numbers of a range must have equal steps")
    return made


def to_tensor(cls: Any, values: Any) -> Any:
    """null becomes NaN, because NaN is null in JSON."""
    def numbers(value: Any) -> Any:
        return float("nan") if value is None else list(map(numbers, value)) if type(value) is list else value

    torch = sys.modules["torch"]
    tensor = torch.tensor(numbers(values), dtype=cls.dtype if type(cls).__name__ == "tensortype" else None)
    return cls(tensor, tensor.is_floating_point()) if cls is torch.nn.Parameter else tensor


def to_dtype(cls: Any, name: str) -> Any:
    from pytasks._values.exact.tensors import dtype_of

    return dtype_of(name)


def to_table(cls: Any, rows: Any) -> Any:
    """Takes the columns from all rows. By themselves, the libraries look only at the first ones."""
    columns = {name: [row.get(name) for row in rows] for name in dict.fromkeys(chain.from_iterable(rows))}
    return cls.from_pydict(columns) if hasattr(cls, "from_pydict") else cls(columns, strict=False)


def of_library(name: str, function: str) -> Callable[[Any, Any], Any]:
    return lambda cls, value: getattr(sys.modules[name], function)(value)


def call(cls: Any, value: Any) -> Any:
    return cls(value)


SCALARS: Dict[str, Tuple[Kind, Callable[[Any, Any], Any]]] = {
    "builtins.bytearray": (TEXT, to_bytes),
    "builtins.bytes": (TEXT, to_bytes),
    "builtins.complex": (TEXT_OR_NUMBER, to_number),
    "builtins.range": ({"kind": "list", "of": {"kind": "int"}}, to_range),
    "datetime.time": (TEXT, to_time),
    "datetime.timedelta": (TEXT_OR_NUMBER, to_timedelta),
    "datetime.tzinfo": (TEXT, to_zone),
    "decimal.Decimal": (TEXT_OR_NUMBER, to_number),
    "fractions.Fraction": (TEXT_OR_NUMBER, to_number),
    "ipaddress._IPAddressBase": (TEXT, call),
    "numpy.complexfloating": (TEXT_OR_NUMBER, to_number),
    "numpy.datetime64": (TEXT, call),
    "numpy.dtype": (TEXT, call),
    "numpy.str_": (TEXT, call),
    "numpy.timedelta64": (NUMBER, lambda cls, seconds: cls(round(seconds * 1e6), "us")),
    "pandas.Index": ({"kind": "list"}, call),
    "pandas.Timestamp": ({"kind": "datetime"}, call),
    "polars.DataFrame": (ROWS, to_table),
    "polars.Series": ({"kind": "list"}, lambda cls, values: cls(values, strict=False)),
    "pyarrow.Array": ({"kind": "list"}, of_library("pyarrow", "array")),
    "pyarrow.ChunkedArray": ({"kind": "list"}, lambda cls, values: sys.modules["pyarrow"].chunked_array([values])),
    "pyarrow.DataType": (TEXT, of_library("pyarrow", "type_for_alias")),
    "pyarrow.RecordBatch": (ROWS, to_table),
    "pyarrow.Scalar": ({"kind": "any"}, of_library("pyarrow", "scalar")),
    "pyarrow.Schema": ({"kind": "dict", "of": TEXT}, of_library("pyarrow", "schema")),
    "pyarrow.Table": (ROWS, to_table),
    "torch.Size": ({"kind": "list", "of": {"kind": "int"}}, call),
    "torch.device": (TEXT, call),
    "torch.dtype": (TEXT, to_dtype),
    **{"torch.%sTensor" % name: (TENSOR, to_tensor) for name in ("", "Bool", "Double", "Float", "Half", "Int", "Long")},
}
