"""Reads the parameters of tasks, and converts their arguments."""

from pytasks._values import message_of

from .errors import ArgumentError
from .kinds import describe_param, fits, or_none, read_simple, with_annotation_text


def read_params(task, warnings=None):
    """Yields a pair for each parameter: its description for the node, and a function that converts
    an argument from JSON to the annotated type. The function is None if there is nothing to
    convert. It adds a line to warnings for each type that it cannot read."""
    from pytasks import _signature

    fn = task.fn
    signature = list(_signature.signature(fn).parameters.values())
    if task.bound:
        signature = signature[1:]
    if task.strict and signature and signature[0].name == "self":
        raise TypeError("remove the parameter self, and call current() for the task's id and attempt")
    for p in signature:
        if p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            if task.strict:
                raise TypeError("%s: tasks cannot have *args or **kwargs; name every parameter" % p)
            continue
        if p.kind == p.POSITIONAL_ONLY:
            raise TypeError("param %s is positional-only, but tasks get their arguments by name: remove the /" % p.name)
        try:
            hint = object if p.annotation is p.empty else hint_in(fn, p.annotation)
            (kind, convert), unread = read_hint(hint, task.strict)
            if p.default is None and not fits(kind, None, False):  # x: int = None means Optional[int]
                kind, convert = or_none(kind, convert)
        except TypeError as err:
            raise TypeError("param %s: %s" % (p.name, err)) from None
        if unread and warnings is not None and not task.is_celery:
            warnings.append("task %s: param %s: %s, %s" % (task.name, p.name, unread[0], _signature.NOT_CONVERTED))
        text = None if p.annotation is p.empty else p.annotation
        yield describe_param(p.name, with_annotation_text(kind, text), p.default, p.empty), convert


def hint_in(fn, annotation):
    """Returns the hint for an annotation of a function: see pytasks._hints."""
    if annotation is None or type(annotation) is type:
        return annotation
    from pytasks._hints import Scope

    return Scope(fn).top(annotation)


def read_hint(hint, strict):
    """Returns the result of TypeReader.read, and why parts of the hint became "any"."""
    simple = read_simple(hint)
    if simple:
        return simple, []
    from .types import TypeReader

    reader = TypeReader(strict)
    return reader.read(hint), reader.unread


def convert_arguments(task, values):
    """Converts the arguments of a call from JSON to the types that the function expects."""
    if task.converters is None:
        task.converters = [(p["name"], convert) for p, convert in read_params(task)]
    for name, convert in task.converters:
        if name in values:
            value = values.pop(name)  # puts them in the order of the parameters, which the cache relies on
            try:
                values[name] = convert(value) if convert else value
            except Exception as err:
                raise ArgumentError("the value of %s cannot be used: %s" % (name, message_of(err))) from err
    return values
