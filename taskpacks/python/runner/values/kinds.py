"""Types as a node knows them: dicts such as {"kind": "list", "of": {"kind": "int"}}."""

import json

from pytasks._base.json_text import JSONError
from pytasks._values.plain import dump, match_time

SIMPLE_TYPES = {int: "int", str: "str", bool: "bool", list: "list", dict: "dict", type(None): "null", None: "null"}
HIDDEN_DEFAULT = object()  # stands for a default that callers cannot see


class Recursion(dict):
    """The type of an alias inside itself. The node accepts any value there, and fits looks at the real type."""

    def __init__(self, real=None):
        super().__init__(kind="any")
        self.real = real


def read_simple(hint, is_exact=False):
    """Does what types.TypeReader does, for the hints that need none of its imports. Returns None for all others."""
    if hint is None or type(hint) is type and hint in SIMPLE_TYPES:
        return {"kind": SIMPLE_TYPES[hint]}, None
    if hint is float:
        return {"kind": "float"}, None if is_exact else float
    if hint is object:
        return {"kind": "any"}, None
    return None


def or_none(kind, convert):
    return {"kind": "optional", "of": kind}, convert and (lambda value: None if value is None else convert(value))


def is_any(kind):
    return kind["kind"] == "any" and not isinstance(kind, Recursion)


def fits(kind, value, exact):
    """Reports whether a JSON value fits a type. The node has already checked the arguments by the
    same rules; this function only finds the matching type in a union. If exact, an integer does not
    fit a float. If exact is None, anything fits an alias inside itself, as it does for the node."""
    if isinstance(kind, Recursion):
        return exact is None or fits(kind.real(), value, exact)
    name = kind["kind"]
    if name == "any":
        return True
    if name == "float":
        return type(value) is float or type(value) is int and not exact
    if name in ("int", "str", "bool"):
        return type(value).__name__ == name
    if name == "null":
        return value is None
    if name == "optional":
        return value is None or fits(kind["of"], value, exact)
    if name == "union":
        return any(fits(of, value, exact) for of in kind["any_of"])
    if name == "literal":
        return any(type(value) is type(known) and value == known for known in kind["values"])
    if name == "file":
        return type(value).__module__ == "pytasks"
    if name == "datetime":
        return isinstance(value, str) and match_time(value) is not None
    if name == "list":
        return isinstance(value, list) and ("of" not in kind or all(fits(kind["of"], v, exact) for v in value))
    if not isinstance(value, dict):
        return False
    if name == "dict":
        return "of" not in kind or all(fits(kind["of"], v, exact) for v in value.values())
    fields = {field["name"]: field for field in kind["fields"]}
    return all(k in fields and fits(fields[k]["type"], v, exact) for k, v in value.items()) and all(
        name in value for name, field in fields.items() if field.get("required")
    )


def refuse_constant(word):
    """Called by json.loads for NaN and Infinity."""
    raise JSONError("%s is not JSON" % word)


def describe_param(name, kind, default, no_default):
    """Describes a parameter or a field for the node. If there is no default, default must be
    no_default."""
    p = {"name": name, "type": kind}
    if default is no_default:
        p["required"] = True
    elif default is not HIDDEN_DEFAULT:
        try:
            p["default"] = json.loads(dump(default), parse_constant=refuse_constant)
        except (RecursionError, JSONError):
            pass  # the parameter is still optional, but callers cannot see its default
    return p


def with_annotation_text(kind, annotation):
    """Adds the text of an annotation to its type if the node would write the type differently."""
    text = str(annotation)
    if "ForwardRef(" in text:
        from pytasks._source.hints import text_of

        text = text_of(annotation)
    if annotation is None or text == "<class '%s'>" % kind["kind"]:
        text = "None" if kind["kind"] == "null" else ""
    if isinstance(kind, Recursion):
        return kind
    return dict(kind, text=text) if text else kind
