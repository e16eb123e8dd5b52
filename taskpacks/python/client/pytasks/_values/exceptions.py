"""Describes an exception as JSON on the worker, and reads that description in the client.

    {"classes": ["json.decoder.JSONDecodeError", "ValueError"], "args": [...], "attributes": {"pos": 0}}

It is only data: the client imports nothing and calls no constructor because of it. The classes are the built-in ones
and those of the standard library among the bases of the exception. A group also has "exceptions", a description with
"type" and "message" for each of its members.

"own" names the classes of the program and of its libraries, such as "shop.cards:Declined", and "left_out" their
attributes that did not travel. "exact" has those of the args and attributes whose type encode_typed does not keep, as
exact values.

A TaskFailed inherits from these own classes. Such a class expects that its constructor has run, and it may use the
names of TaskFailed's attributes. Fact and LeftOut tell the caller where the error differs from the original."""

from __future__ import annotations

import builtins
import json
import re
import sys
import types
from typing import Any, Dict, Iterable, List, Optional, Sequence, cast

from .._base.stdlib import is_library_file
from .plain import MAX_DEPTH, MAX_SIZE, NotData, encode_typed, message_of, to_json

# The attributes of built-in exceptions, which are not in their __dict__.
FIELDS = (
    "errno", "strerror", "filename", "filename2", "characters_written", "name", "path", "msg", "encoding", "object",
    "start", "end", "reason", "lineno", "offset", "text", "end_lineno", "end_offset",
)
RESERVED = ("_args", "_message", "_task", "shadowed")  # TaskFailed needs them
MAX_LEFT_OUT = 20  # names

FACTS = ("id", "reason", "type", "traceback", "url")  # the attributes that describe the task
# Exceptions that would have a special meaning where the client raises them: they end loops or cancel futures.
NOT_RAISED = ("StopIteration", "StopAsyncIteration", "BaseExceptionGroup")
MODULES_NOT_RAISED = ("asyncio", "concurrent", "queue", "_queue")
STATELESS = ("abc", "builtins", "typing", "collections.abc")  # modules whose classes are safe as further bases


def describe(err: BaseException, message: str) -> Optional[Dict[str, Any]]:
    """Returns the description of an exception. It is None if the name of the class and message say the same."""
    described = describe_within(err, MAX_SIZE, 0)
    plain = [type(err).__name__] if find_class(type(err).__name__) not in (None, Exception) else []
    if described["classes"][:1] == plain and described == {"classes": described["classes"], "args": [message]}:
        return None
    return described


def describe_within(err: BaseException, size: int, depth: int) -> Dict[str, Any]:
    """Describes an exception in about size bytes. If it is too large, the largest attributes are left out."""
    names = [name_of(cls) for cls in type(err).__mro__]
    described: Dict[str, Any] = {"classes": [name for name in names if find_class(name) not in (None, Exception)]}
    own = own_names(type(err))
    if own:
        described["own"] = own
    if depth:
        described.update(type=type(err).__name__, message=shorten(message_of(err), 200))
    members = getattr(err, "exceptions", ()) if "ExceptionGroup" in described["classes"] else ()
    if members:
        described["args"] = [shorten(str(getattr(err, "message", "")), 200)]
        if own:
            add_state(described, attributes_of(err, True), (), size // 2)
        described["exceptions"] = describe_members(members, size - size_of(described), depth + 1)
        return described
    share = max(50, (size - size_of(described)) // 2 // max(1, len(err.args)))
    described["args"] = [argument(value, share) for value in err.args[:size // 100]]
    add_state(described, attributes_of(err, bool(own)), err.args[:size // 100], size)
    return described


def add_state(described: Dict[str, Any], attributes: Dict[str, object], args: Sequence[object], size: int) -> None:
    """Adds the attributes and the exact args to a description, the smallest first, as long as it stays within size."""
    entries = []
    for name, value in attributes.items():
        tree = exact_form(value)
        try:
            entries.append(("attributes", name, encode_typed(value)) if tree is None else ("exact", name, tree))
        except NotData:
            pass
    trees = enumerate(map(exact_form, args))
    entries += [("exact", str(index), tree) for index, tree in trees if tree is not None]
    names = [name for name in attributes if len(name) <= 40] if "own" in described else []
    room = size - size_of(described) - len(',"attributes":{},"exact":{},"left_out":') - size_of(names[:MAX_LEFT_OUT])
    for part, name, data in sorted(entries, key=lambda entry: size_of(entry[2])):
        room -= size_of({name: data})
        if room >= 0:
            described.setdefault(part, {})[name] = data
    left_out = [name for name in names if all(name not in described.get(part, ()) for part in ("attributes", "exact"))]
    while left_out and size_of(left_out) > size_of(names[:MAX_LEFT_OUT]):
        left_out.pop()
    if left_out:
        described["left_out"] = left_out


def exact_form(value: object) -> Optional[object]:
    """Returns the exact tree of a value. It is None if there is no small one, or if encode_typed is as good."""
    if value is None or type(value) in (bool, int, float, str):
        return None
    from .exact import encode

    try:
        tree = encode(value, inline=4 * MAX_SIZE)
        text = json.dumps(tree)  # fails if it has a File
    except (TypeError, ValueError):
        return None
    kinds = set(re.findall(r'\{"\$pytasks": "(\w+)"', text))
    # The node could not hide a secret in base64.
    if kinds <= {"dict", "escaped", "float", "frozenset", "set", "tuple"} or kinds & {"bytearray", "bytes", "str"}:
        return None
    return cast(object, tree)


def describe_members(members: Any, size: int, depth: int) -> List[Dict[str, Any]]:
    """Describes the exceptions of a group. If not all fit, it prefers one of each class, so that the same except*
    clauses run."""
    firsts = {type(member): index for index, member in reversed(list(enumerate(members)))}
    described: Dict[int, Dict[str, Any]] = {}
    for index in sorted(range(len(members)), key=lambda index: firsts[type(members[index])] != index):
        if size < 100 or depth > MAX_DEPTH:
            break
        member = describe_within(members[index], max(size // (len(members) - len(described)), min(size, 1000)), depth)
        size -= size_of(member) + 1
        if size >= 0:
            described[index] = member
    return [described[index] for index in sorted(described)]


def is_sent(name: str, is_own: bool) -> bool:
    """Reports whether an attribute travels. The methods of own classes need their private attributes."""
    private = "__" if is_own else "_"
    return name == "__notes__" or name.isidentifier() and not name.startswith(private) and name not in RESERVED


def attributes_of(err: BaseException, is_own: bool) -> Dict[str, object]:
    found = {name: value for name, value in vars(err).items() if is_sent(name, is_own)}
    for name, slot in slots_of(type(err)).items():
        try:
            found[name] = slot.__get__(err)
        except AttributeError:
            pass  # it has no value
    if "_task" in vars(err):  # a TaskFailed: these describe the other task
        for name in (*FACTS, "__notes__"):
            found.pop(name, None)
        found.update(vars(err).get("shadowed", {}))
        found = {**{name: left for name, left in vars(type(err)).items() if type(left) is LeftOut}, **found}
    for cls in type(err).__mro__:
        for name in FIELDS if cls.__module__ == "builtins" else ():
            try:
                value = vars(cls)[name].__get__(err)  # a subclass may have a __getattr__ that fails
            except (KeyError, AttributeError):
                continue
            if value is not None:
                found[name] = value
    return found


def argument(value: object, size: int) -> object:
    """Returns an argument of an exception as JSON. If it is not data or too large, it becomes text."""
    try:
        data = encode_typed(value)
        if size_of(data) <= size:
            return data
    except NotData:
        pass
    try:
        text = value if isinstance(value, str) else repr(value)
    except Exception:
        text = "<%s>" % type(value).__name__
    while size_of(text) > size:
        text = shorten(text, min(size, len(text) * 3 // 4))
    return text


def name_of(cls: type) -> str:
    return cls.__name__ if cls.__module__ == "builtins" else "%s.%s" % (cls.__module__, cls.__name__)


def find_class(name: str) -> Optional[type]:
    """Returns the class with a name if the error of a task may inherit from it. It looks only in modules that are
    loaded: a program cannot catch a class without having imported it."""
    path, _, short = name.rpartition(".")
    module = sys.modules.get(path) if path else builtins
    if module is None or path.partition(".")[0] in MODULES_NOT_RAISED:
        return None
    if path and path not in sys.builtin_module_names and not is_library_file(module):
        return None
    cls = vars(module).get(short)
    if not isinstance(cls, type) or not issubclass(cls, Exception):
        return None
    if cls.__name__ == "ExceptionGroup":
        return cls
    # Other bases, such as the file in an HTTPError, do not work without their constructors.
    usable = all(issubclass(base, BaseException) and base.__name__ not in NOT_RAISED for base in cls.__mro__[:-1])
    return cls if usable else None


def size_of(data: object) -> int:
    return len(to_json(data))


def shorten(text: str, length: int) -> str:
    return text if len(text) <= length else text[:length - 3] + "..."


def is_standard(cls: type) -> bool:
    module = sys.modules.get(cls.__module__)
    return cls.__module__ in sys.builtin_module_names or module is not None and is_library_file(module)


def is_own(cls: Optional[type]) -> bool:
    """Reports whether cls is an exception of the program or of a library, from which a TaskFailed may inherit."""
    if cls is None or not issubclass(cls, Exception) or is_standard(cls) or cls.__module__ == "pytasks":
        return False
    for base in cls.__mro__[:-1]:
        if base.__module__ == "pytasks" and base.__name__ in ("ClusterError", "TaskFailed"):
            return False  # the client would take it for an error of its own
        if base.__name__ in NOT_RAISED and (base.__name__, base.__module__) != ("BaseExceptionGroup", "builtins"):
            return False
        if is_standard(base) and (
            base.__module__.partition(".")[0] in MODULES_NOT_RAISED
            or not issubclass(base, BaseException) and base.__module__ not in STATELESS
        ):
            return False
    return True


def own_names(cls: type) -> list[str]:
    """Returns the names of those among a class and its bases that is_own accepts."""
    from .exact import classes

    found = [classes.name_of(base) for base in cls.__mro__ if is_own(base) and classes.is_findable(base)]
    return [name for name in found if len(name) <= 200][:10]


def find_own(name: str) -> Optional[type]:
    from .exact import classes

    cls = classes.find(name)
    return cls if is_own(cls) else None


def slots_of(cls: type) -> Dict[str, Any]:
    """Returns the descriptors of the attributes that the own classes among cls and its bases keep outside __dict__."""
    return {
        name: slot for base in cls.__mro__ if not is_standard(base) for name, slot in vars(base).items()
        if isinstance(slot, types.MemberDescriptorType) and not name.startswith("__")
    }


def allocate(cls: Any, *args: object) -> Any:
    """Returns an instance of cls without calling a __new__ that is written in Python."""
    for base in cls.__mro__:
        new = vars(base).get("__new__")
        if isinstance(new, types.BuiltinFunctionType):
            try:
                return new(cls, *args)
            except TypeError:
                pass  # another base decides the layout
    raise TypeError("cannot create a %s" % cls.__name__)


def keep_shadowed(error: Any, own: Sequence[type], attributes: Dict[str, object]) -> None:
    """Sets error.shadowed to those attributes of the original error and its classes that TaskFailed has, too."""
    given = {name: value for cls in reversed(own) for name, value in vars(cls).items() if name in FACTS}
    given.update((name, attributes[name]) for name in FACTS if name in attributes)
    shadowed = vars(error)["shadowed"] = {}
    for name, value in given.items():
        try:
            shadowed[name] = value.__get__(error) if isinstance(value, property) else value
        except Exception:
            shadowed[name] = None  # it needs an attribute that did not travel


class Fact:
    """An attribute of TaskFailed. It keeps its meaning, and warns if the original error had one of the same name."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __get__(self, error: Any, cls: Any = None) -> Any:
        if error is None:
            return self
        state = vars(error)
        if self.name in state.get("shadowed", ()):
            import warnings

            warnings.warn(
                "%s.%s describes the task. The value that the task's code gave it is in its shadowed[%r]"
                % (type(error).__name__, self.name, self.name), RuntimeWarning, stacklevel=2,
            )
        return state[self.name]

    def __set__(self, error: Any, value: object) -> None:
        vars(error)[self.name] = value


class LeftOut:
    """An attribute that did not travel. Without this, the caller might read the default of the class."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __get__(self, error: Any, cls: Any = None) -> Any:
        if error is None:
            return self
        raise AttributeError(
            "%s.%s stayed on the cluster, because it is too large or not data" % (type(error).__name__, self.name)
        )


def namespace(left_out: Iterable[str]) -> Dict[str, Any]:
    """Returns the body of a class that inherits from TaskFailed and from own classes."""
    return {
        **{name: LeftOut(name) for name in left_out},
        **{name: Fact(name) for name in FACTS},
        "__setattr__": Exception.__setattr__,  # raising sets attributes, which a frozen dataclass refuses
    }
