"""Writes the arguments of a call.

An exact task gets every value exactly, and another task those of its declared parameters. The worker knows the types,
so it decides whether a value has the declared one. This side knows only the text of each annotation."""

from __future__ import annotations

import collections
import inspect
import itertools
import json
import math
import re
import time
from typing import Any, Dict, Iterator, Mapping, Tuple

from .._base.json_text import JSONError, loads
from .._transport.features import knows_tensors, refusal
from .._values import converted
from .._values.annotations import NOT_ARRAYS, Annotation, read_annotation
from .._values.converted import (
    SCALARS, SMALL_TEXT, convert, escape, has_floats, is_huge, not_json, null_floats, tag_floats, wrap,
)
from .._values.plain import dump, encode, writing
from . import inputs
from .received import kind_of, warn_once
from .submission import Members, Submission

Call = Tuple[Tuple[Any, ...], Dict[str, Any]]  # positional and named arguments

MAX_TEXT = 63 << 20  # of one argument; nodes take 64 MiB of arguments at most
SHARED_TEXT = 32 << 10  # a longer argument of all calls of a map becomes a file
STEP_TEXT = 8 << 10  # the same in a workflow, where all of them together may have 16 KiB
MAX_SHAPES = 64  # of calls, that Parameters.bind remembers
ENCODE_AGAIN = 1200  # the cluster may delete a file after an hour, so a map sends it again; in seconds
UNDECLARABLE = re.compile(
    r"builtins\.(slice|ellipsis|type|method)|(array|types|scipy|numpy\.(ma|polynomial|lib))\..*"
    r"|numpy\.(matrix|poly1d|bytes_|void|record|(rec\.)?recarray)|pandas\.(?!.*(Frame|Series|Index|Time\w+)$).*"
)


class Shared:
    """An argument of many calls, which is written once."""

    def __init__(self, value: Any, max_text: int = SHARED_TEXT) -> None:
        self.value, self.max_text = value, max_text
        self.written: dict[Any, tuple[str, float]] = {}  # its JSON and the time of that, by parameter
        self.seen: list[dict[int, object]] = []  # as in Writer
        self.files: dict[Any, list[Any]] = {}  # the Files in written, which the cluster may need again


def is_small(value: Any) -> bool:
    return type(value) in SCALARS and (type(value) is not str or len(value) < SMALL_TEXT)


def share(value: Any, max_text: int = SHARED_TEXT) -> Any:
    """Returns a Shared for a value, unless writing it takes no time."""
    return value if is_small(value) else Shared(value, max_text)


def share_repeated(calls: Iterator[Call], found: list[Shared]) -> Iterator[Call]:
    """Yields calls with a Shared for each object that the first two both get, and adds those to found."""
    first = list(itertools.islice(calls, 2))
    values = [[*args, *named.values()] for args, named in first]
    pairs = zip(*values) if len(first) == 2 else ()
    repeated = {id(one): share(one) for one, other in pairs if one is other and not is_small(one)}
    found += repeated.values()
    if not repeated:
        yield from itertools.chain(first, calls)
    for args, named in itertools.chain(first, calls) if repeated else ():
        yield tuple(repeated.get(id(v), v) for v in args), {name: repeated.get(id(v), v) for name, v in named.items()}


def has_item(value: Any) -> bool:
    """Reports whether pytasks.item, or a part of it, is in a value."""
    if converted.passes_through(type(value)):
        return type(value).__name__ == "Item"
    if hasattr(type(value), "__dataclass_fields__"):
        value = converted.convert_outside(value)
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple, set)) else ()
    return any(has_item(part) for part in parts if type(part) not in SCALARS)


def is_declarable(value: Any) -> bool:
    """Reports whether a worker takes the class of an exact value as an annotation."""
    return not UNDECLARABLE.fullmatch("%s.%s" % (type(value).__module__, type(value).__name__))


def dump_without_files(tree: Any) -> str:
    return str(encode(tree, "arguments", lambda file: None))


def write_small(arguments: dict[str, Any]) -> Members | None:
    """Writes the arguments of most calls quickly. Returns None if one of them may need tags."""
    members = {}
    for name, value in arguments.items():
        if type(value) is int and value.bit_length() < 64 or type(value) is float and math.isfinite(value):
            members[name] = repr(value)  # several times faster than dump
        else:
            members[name] = dump(value)
            if converted.needs_tags(members[name]):
                return None
    return members


class WithInputs(Dict[str, str]):
    """Written arguments, and the futures that they refer to."""

    inputs: Tuple[Any, ...] = ()


IMMUTABLE = SCALARS | {bytes, tuple, Shared}


class Parameters:
    """The parameters of a task type."""

    def __init__(
        self, type: str, signature: inspect.Signature, texts: Mapping[str, str] | None, is_exact: bool = False
    ) -> None:
        """texts has the annotation of each parameter, and that of **kwargs under "**". It is None if the task reads
        no tags, because it is not in Python or the nodes are old."""
        self.type, self.is_exact, self.reads_tags = type, is_exact, texts is not None
        self.annotations = {name: read_annotation(text) for name, text in (texts or {}).items()}
        kinds = {p.kind: p.name for p in signature.parameters.values()}
        self.rest, self.keywords = kinds.get(inspect.Parameter.VAR_POSITIONAL), kinds.get(inspect.Parameter.VAR_KEYWORD)
        self.names = signature.parameters.keys() - {self.keywords}
        self.is_simple = not any(annotation.is_ambiguous for annotation in self.annotations.values())
        self.signature = signature
        self.remedies: dict[tuple[str, str], str] = {}  # by a parameter, and what it has lost as JSON
        self.bound: dict[tuple[Any, ...], list[str]] = {}  # see bind

    @classmethod
    def of_function(cls, type: str, signature: inspect.Signature, is_exact: bool) -> Parameters:
        texts = {
            "**" if p.kind is p.VAR_KEYWORD else p.name: "" if p.annotation is p.empty else str(p.annotation)
            for p in signature.parameters.values()
        }
        return cls(type, signature, texts, is_exact)

    def bind(self, args: tuple[Any, ...], named: dict[str, Any]) -> dict[str, Any]:
        """Returns the arguments of a call by name, or raises a TypeError. Which parameters get them depends only on
        their number and names, so this asks the signature once for each such shape."""
        shape = (len(args), *named)
        names = self.bound.get(shape)
        if names is None:
            arguments = dict(self.signature.bind(*args, **named).arguments)
            if self.rest not in arguments and self.keywords not in arguments and len(self.bound) < MAX_SHAPES:
                self.bound[shape] = list(arguments)
            return arguments
        arguments = dict(zip(names, args))
        for name in names[len(args):]:
            arguments[name] = named[name]
        return arguments

    def write(self, arguments: dict[str, Any], cluster: Any) -> Members:
        """Returns the JSON of each bound argument. Their values may still be on their way: see Nodes.upload_soon."""
        if self.keywords in arguments:
            for name, value in arguments.pop(str(self.keywords)).items():
                # The node must not take the name for that of *args, of a positional-only parameter, or for its own.
                arguments["**" + name if name in self.names or name.startswith(("$", "**")) else name] = value
        if self.is_exact and not cluster._queue.nodes.takes_tags(max_age=0):
            raise refusal("%s is exact, which this cluster cannot take." % self.type, cluster._queue.nodes)
        members = write_small(arguments) if self.is_simple and converted.is_small_json(arguments) else None
        if members is not None:
            return members
        outer, writing.reference = getattr(writing, "reference", None), inputs.reference
        try:
            written = WithInputs(self.write_any(arguments, cluster))
        finally:
            writing.reference = outer
        written.inputs = inputs.take(written)
        return written

    def write_any(self, arguments: dict[str, Any], cluster: Any) -> Members:
        writer = Writer(self, cluster._queue.nodes)
        if self.is_exact:
            values = [value for name, value in arguments.items() if name != self.rest]
            values += arguments.get(str(self.rest), ())
            ids = collections.Counter(id(value) for value in values if type(value) not in IMMUTABLE)
            writer.objects = {key: n for n, (key, count) in enumerate(ids.items()) if count > 1}
        members = self.write_all(writer, arguments)
        if self.is_exact and writer.has_common_parts() and writer.join(values):
            members = self.write_all(writer, arguments)
        if not (self.reads_tags and writer.nodes.has_tags):
            self.refuse_nan(arguments)
        return members

    def write_all(self, writer: Writer, arguments: dict[str, Any]) -> Members:
        members = {}
        for name, value in arguments.items():
            if name == self.rest:
                parts = (writer.write(name, inner, "[%d]" % n) for n, inner in enumerate(value))
                members[name] = "[%s]" % ",".join(parts)
            else:
                members[name] = writer.write(name, value)
        return members

    def refuse_nan(self, arguments: dict[str, Any]) -> None:
        """Raises a ValueError if an argument must be a number and is NaN or infinite. Without tags it is null, and the
        node's error would not say why."""
        for name, value in arguments.items():
            if isinstance(value, float) and not math.isfinite(value):
                annotation = getattr(self.signature.parameters.get(name), "annotation", None)
                if getattr(annotation, "__name__", str(annotation)) == "float":
                    why = "%s is %s, which JSON cannot represent" % (name, value)
                    raise ValueError(why + ": declare it as Optional[float], and pass None")

    def write_item(self, value: Any, where: str, cluster: Any) -> str:
        """Returns an item of a map in a workflow. Only the worker knows which parameters get its parts."""
        writer = Writer(self, cluster._queue.nodes)
        writer.where = writer.noun = where
        if not self.is_exact and not (not_json(value) and writer.takes_tags()):
            return writer.as_json(value, MAX_TEXT)
        return writer.exactly(value, Annotation(True, False, False, frozenset()), MAX_TEXT)


class Writer:
    """Writes the arguments of one call."""

    def __init__(self, parameters: Parameters, nodes: Any) -> None:
        self.parameters, self.nodes = parameters, nodes
        self.name = self.where = ""  # of the current argument: its parameter, and what errors call it
        self.noun = "arguments"
        self.files: list[Any] = []  # those that it has sent
        self.is_shared = False  # many calls get the JSON of the current argument, so a failed upload must show now
        self.objects: dict[int, int] = {}  # a number for each object that is several arguments, by its id
        self.seen: list[dict[int, object]] = []  # the mutable parts of the latest exact value, by id
        self.parts: dict[int, dict[int, object]] = {}  # those of each argument, by its id
        self.joined: dict[int, Any] = {}  # the tree of each argument by its id, if they are in one scope

    def has_common_parts(self) -> bool:
        """Reports whether a mutable object is in two different arguments of those that were written."""
        groups = sorted(self.parts.values(), key=len)
        others: dict[int, object] = {}
        for group in groups:
            if any(type(group[key]) not in (str, bytes) for key in others.keys() & group.keys()):
                return True
            if group is not groups[-1]:
                others.update(group)
        return False

    def join(self, values: list[Any]) -> bool:
        """Puts the arguments into one scope, so that their common parts stay one object. If that is impossible, it
        warns and returns False."""
        from .._values import exact

        if not any(type(value) is Shared for value in values):
            try:
                tree = exact.encode(values, "arguments", is_current=self.is_current)
            except JSONError:  # they have too many files together
                tree = None
            # The results that replace placeholders have ids of their own.
            if kind_of(tree) == "scope" and not re.search('"[$](from|item)"', dump_without_files(tree)):
                self.joined, self.objects = dict(zip(map(id, values), tree["value"])), {}
                return True
        warn_once(
            "an object is inside several arguments of %s, and arrives as a copy in each: to keep it one, pass them"
            " together in one argument." % self.parameters.type
        )
        return False

    def upload(self, file: Any) -> Any:
        self.files.append(file)
        return self.nodes.upload(file) if self.is_shared else self.nodes.upload_soon(file)

    def takes_tags(self) -> bool:
        return self.parameters.reads_tags and bool(self.nodes.takes_tags())

    def is_current(self) -> bool:
        return knows_tensors(self.nodes)

    def write(self, name: str, value: Any, index: str = "") -> str:
        self.name = name if name in self.parameters.names else "**"
        self.where = "arguments[%s]%s" % (json.dumps(name), index)
        annotation = self.parameters.annotations.get(self.name) or read_annotation("")
        if self.joined:
            return wrap("note", self.choose(value, annotation, MAX_TEXT), ',"scope":true')
        self.seen = value.seen if type(value) is Shared else []
        text = self.write_alone(value, annotation)
        if self.seen and self.parameters.is_exact:
            self.parts[id(value)] = self.seen[-1]
            del self.seen[:-1]
        return text

    def write_alone(self, value: Any, annotation: Annotation) -> str:
        if id(value) in self.objects:
            return wrap("note", self.choose(value, annotation, MAX_TEXT), ',"object":%d' % self.objects[id(value)])
        if type(value) is not Shared:
            return self.choose(value, annotation, MAX_TEXT)
        key = self.nodes, annotation, self.parameters.is_exact, self.nodes.has_tags
        if key not in value.written or time.monotonic() - value.written[key][1] > ENCODE_AGAIN:
            self.files, self.is_shared = [], True
            text = self.choose(value.value, annotation, value.max_text)
            self.is_shared = False
            key = *key[:-1], self.nodes.has_tags  # choose may have asked the cluster
            value.written[key] = text, time.monotonic()
            if self.files:
                from .._transport.transfer import lasting

                value.files[key] = [lasting(file) for file in self.files]
        return value.written[key][0]

    def choose(self, value: Any, annotation: Annotation, max_text: int) -> str:
        if self.parameters.is_exact:
            return self.exactly(value, annotation, max_text)
        if not annotation.is_declared:
            text = self.as_json(value, max_text)
            if self.parameters.reads_tags:
                lost = not_json(value, only_losses=True, is_tree=not converted.has_tags(text))
                remedies, key = self.parameters.remedies, (self.name, lost)
                if lost:
                    self.warn(lost, remedies.get(key) or remedies.setdefault(key, self.remedy_for(value)))
            return text
        is_array = hasattr(value, "dtype") or type(value).__module__.startswith(converted.TABLES)
        if annotation.converts_arrays and is_array and not isinstance(value, (float, str)):
            return self.as_json(value, max_text)
        if not not_json(value) and not (annotation.is_ambiguous and isinstance(value, (str, list, dict))):
            return self.as_json(value, max_text)
        if self.takes_tags():
            return self.exactly(value, annotation, max_text)
        text = self.as_json(value, max_text)
        if type(value).__module__.startswith(("numpy", "pandas", "torch", *converted.TABLES)):
            self.warn(not_json(value, only_losses=True), "")
        return text

    def exactly(self, value: Any, annotation: Annotation, max_text: int) -> str:
        try:
            text = self.tagged(value, max_text)
        except JSONError as err:
            if self.parameters.is_exact:
                raise
            text, why = "", str(err).partition(": ")[2]
        if not text:
            text = self.as_json(value, max_text)
            self.warn(not_json(value, only_losses=True), "It has no exact form: " + why)
            return text
        # The node compares the JSON with the declared type. That would refuse a subclass, or an array without axes.
        is_instance = any(cls.__name__ in annotation.outer - NOT_ARRAYS for cls in type(value).__mro__)
        kind = "note" if self.parameters.is_exact else "converted"
        has_references = '"$from"' in text or '"$item"' in text
        if is_instance and text.startswith('{"%s":' % converted.TAG) and not has_references:
            return wrap(kind, text, ',"as":"any"')
        return text if self.parameters.is_exact and not annotation.is_ambiguous else wrap(kind, text)

    def tagged(self, value: Any, max_text: int) -> str:
        from .._values import exact

        try:
            if self.joined:
                tree = self.joined[id(value)]
            else:
                tree = exact.encode(value, self.where, min(max_text, 1 << 20), self.seen, self.is_current)
        except JSONError as err:
            raise self.renamed(err) from None
        return str(encode(tree, self.where, self.upload))

    def as_json(self, value: Any, max_text: int) -> str:
        """Returns a value as JSON with tags only for NaN and infinity, or as a file with that."""
        if (max_text < MAX_TEXT or is_huge(value, max_text)) and self.parameters.reads_tags:
            try:
                value = convert(value)  # once, also if it then goes into a file
            except Exception:
                pass  # encode says where the problem is
            else:
                if is_huge(value, max_text) and self.takes_tags():
                    return self.tagged(value, max_text)
        try:
            text: str = encode(value, self.where, self.upload, floats=True)
        except JSONError as err:
            raise JSONError(str(self.renamed(err)) + self.advice_for(value)) from None
        if (len(text) > max_text or converted.has_many_floats(text)) and self.takes_tags():
            return self.tagged(convert(value), max_text)
        if converted.has_tags(text) and self.nodes.takes_tags():
            text = escape(text)
        if not has_floats(text):
            return text
        if self.takes_tags():
            return self.tagged(value, max_text) if type(value) is float else tag_floats(text)  # JSON has no -nan
        if not isinstance(value, float) or self.parameters.annotations.get(self.name) != read_annotation("float"):
            self.warn("NaN or infinity", "It arrives as null. ")
        return null_floats(text)

    def why_not_exact(self, value: Any) -> str:
        from .._values import exact

        try:
            exact.encode(value, self.where, is_current=self.is_current)
        except JSONError as err:
            return str(err).partition(": ")[2]
        return ""

    def remedy_for(self, value: Any) -> str:
        """Returns the end of the warning about an argument without a type."""
        why = self.why_not_exact(value)
        if why:
            return "It has no exact form: " + why
        return ("Give the parameter a type, or use" if is_declarable(value) else "Use") + " @task(exact=True)"

    def advice_for(self, value: Any) -> str:
        """Returns the end of the error about a value that JSON lacks."""
        if self.why_not_exact(value) or not self.takes_tags():
            return ""
        return ". With @task(exact=True)%s, it can be sent" % (" or a type for the parameter" * is_declarable(value))

    def renamed(self, err: JSONError) -> JSONError:
        return JSONError(str(err).replace("the " + self.where, "the " + self.noun, 1))

    def warn(self, part: str, effect: str) -> None:
        if part:
            what = "an argument" if self.name in ("", "**") else "the argument " + self.name
            text = "%s of %s has %s, which is converted to JSON. %s" % (what, self.parameters.type, part, effect)
            remedy = "{}." if self.parameters.reads_tags else "Only a task in Python can get it as it is."
            warn_once(text + remedy.format(self.nodes.remedy))


def shrink(request: Submission, nodes: Any) -> Submission:
    """Returns a call with its long arguments in files, for nodes with a low --max-args or --max-body."""
    from .._values import exact

    args = dict(request.args)
    for name, text in request.args.items():
        if len(text) > SMALL_TEXT and '{"$' not in text and nodes.takes_tags():  # it must see files, tags and steps
            args[name] = encode(exact.encode(loads(text), name, SMALL_TEXT // 2), "arguments", nodes.upload)
    return request._replace(args=args)
