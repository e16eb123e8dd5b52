"""Reads the parameters of tasks, and converts their arguments."""

from pytasks._base import runtime
from pytasks._values.converted import SCALARS
from pytasks._values.plain import message_of

from ..base.errors import ArgumentError
from ..base.timing import timing
from .kinds import describe_param, fits, or_none, read_simple, with_annotation_text

KEYWORDS = "**"  # stands for the name of **kwargs. Callers put it before a keyword that would mean something else


def is_exact(task):
    definition = getattr(task, "definition", None)  # only functions with @task have one
    return definition is not None and definition.is_exact(getattr(runtime.runtime, "is_exact", False))


def parameters_of(task):
    from pytasks._base import signature

    parameters = list(signature.signature(task.fn).parameters.values())
    if task.bound:
        parameters = parameters[1:]
    if task.strict and parameters and parameters[0].name == "self":
        raise TypeError("remove the parameter self, and call current() for the task's id and attempt")
    if task.is_celery:  # as in the old pytasks
        for p in parameters:
            if p.kind == p.POSITIONAL_ONLY:
                raise TypeError("param %s is positional-only, but tasks get their arguments by name: remove the /" % p.name)
        return [p for p in parameters if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    return parameters


def read_params(task, warnings=None):
    """Yields a pair for each parameter: its description for the node, and a function that converts
    an argument from JSON to the annotated type. The function is None if there is nothing to
    convert. For *args and **kwargs, it converts one of their values. It adds a line to warnings for
    each type that it cannot read."""
    from pytasks._base import signature

    for p in parameters_of(task):
        try:
            hint = object if p.annotation is p.empty else hint_in(task.fn, p.annotation)
            (kind, convert), unread = read_hint(hint, task)
            if p.default is None and not fits(kind, None, False):  # x: int = None means Optional[int]
                kind, convert = or_none(kind, convert)
        except TypeError as err:
            raise TypeError("param %s: %s" % (p.name, err)) from None
        if unread and warnings is not None and not task.is_celery:
            warnings.append("task %s: param %s: %s, %s" % (task.name, p.name, unread[0], signature.NOT_CONVERTED))
        text = None if p.annotation is p.empty else p.annotation
        if p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            outer, variadic = ("list", "args") if p.kind == p.VAR_POSITIONAL else ("dict", "kwargs")
            kind = {"kind": outer, "of": with_annotation_text(kind, text), "text": str(text or "typing.Any")}
            yield {"name": p.name, "type": kind, "variadic": variadic}, convert
        else:
            yield describe_param(p.name, with_annotation_text(kind, text), p.default, p.empty), convert


def hint_in(fn, annotation):
    """Returns the hint for an annotation of a function: see pytasks._source.hints."""
    if annotation is None or type(annotation) is type:
        return annotation
    from pytasks._source.hints import Scope

    return Scope(fn).top(annotation)


def read_hint(hint, task):
    """Returns the result of TypeReader.read, and why parts of the hint became "any"."""
    simple = read_simple(hint, is_exact(task))
    if simple:
        return simple, []
    from .types import TypeReader

    reader = TypeReader(task.strict, is_exact(task))
    reader.knows_all = not task.is_celery
    return reader.read(hint), reader.unread


class Converters:
    """Turns the arguments of a task's calls into a call of its function."""

    def __init__(self, task):
        self.task, self.is_exact = task, is_exact(task)
        self.parameters = {KEYWORDS if p.kind == p.VAR_KEYWORD else p.name: p for p in parameters_of(task)}
        self.converters = dict(zip(self.parameters, (convert for _, convert in read_params(task))))
        self.named = [name for name in self.parameters if name != KEYWORDS]
        kinds = [(p, p.kind in (p.POSITIONAL_ONLY, p.VAR_POSITIONAL)) for p in self.parameters.values()]
        last = max((index for index, (_, needs_position) in enumerate(kinds) if needs_position), default=-1)
        self.positional = [p for p, _ in kinds[:last + 1]]
        self.rest = next((p.name for p in self.positional if p.kind == p.VAR_POSITIONAL), None)
        self.tagged = {}  # a TaggedParameter for each one that has got tags
        # Scalars for exactly these parameters, in this order, need neither converting nor watching.
        self.as_sent = None if self.positional or any(self.converters.values()) else self.named

    def call(self, values, has_tags, results):
        """Converts arguments and runs the task. results gets the warnings for the caller."""
        if not has_tags and list(values) == self.as_sent and SCALARS.issuperset(map(type, values.values())):
            return self.task.run(values)
        converted, objects = {}, {}  # the objects that are several arguments, by their numbers

        def convert(parameter, name, value):
            return self.convert(parameter, name, value, has_tags, results, objects)

        for name in self.named:  # in the order of the parameters, which the cache relies on
            if name in values:
                value = values.pop(name)
                if name == self.rest:
                    converted[name] = [convert(name, name, inner) for inner in items_of(value)]
                else:
                    converted[name] = convert(name, name, value)
        arguments = [(self.rest, value) for value in converted.get(self.rest, ())] if self.rest else []
        arguments += [pair for pair in converted.items() if pair[0] != self.rest]
        args = self.take_positional(converted) if self.positional else []
        for name, value in values.items():
            if KEYWORDS in self.parameters:
                name = name[len(KEYWORDS):] if name.startswith(KEYWORDS) else name
                value = convert(KEYWORDS, name, value)
                p = self.parameters.get(name)
                if name in converted or p is not None and p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY):
                    raise ArgumentError("there are two values for %s" % name)
            converted[name] = value
            arguments.append((name, value))
        task = self.task
        objects.clear()
        if not task.is_celery:
            results.watch(arguments)
        timing.start_computing()  # converting the arguments was transfer
        if not self.positional:
            return task.run(converted)
        if not task.wrapper_is_known:
            task.find_wrapper(warn=False)
        return task.call_wrapper(converted, args) if task.call_wrapper else task.fn(*args, **converted)

    def take_positional(self, values):
        """Removes the values that only a position can pass, with all before them, and returns them."""
        rest = values.pop(self.rest, [])
        named = [p for p in self.positional if p.name != self.rest]
        while named and not rest and named[-1].name not in values:
            named.pop()
        return [values.pop(p.name, p.default) for p in named] + rest

    def convert(self, parameter, name, value, has_tags, results, objects):
        convert = self.converters[parameter]
        try:
            if has_tags and type(value) in (list, dict):
                from .tagged import TaggedParameter

                if parameter not in self.tagged:
                    p = self.parameters[parameter]
                    hint = object if p.annotation is p.empty else hint_in(self.task.fn, p.annotation)
                    self.tagged[parameter] = TaggedParameter(self.task.name, p, hint, self.is_exact, convert)
                is_step = bool(results.request.get("step"))
                return self.tagged[parameter].read_once(value, results.messages, objects, is_step)
            return convert(value) if convert else value
        except Exception as err:
            raise ArgumentError("the value of %s cannot be used: %s" % (name, message_of(err))) from err


def items_of(rest):
    """Returns the arguments for *args. They may be the result of a step, and so inside tags."""
    if type(rest) is list:
        return rest
    from .tagged import items_in

    return items_in(rest)


def call_task(task, values, has_tags, results):
    """Runs a task with the arguments of a request. has_tags is whether there may be tags in them."""
    if task.converters is None:
        try:
            task.converters = Converters(task)
        except TypeError as err:
            raise ArgumentError("task %s: %s" % (task.name, err)) from None
    return task.converters.call(values, has_tags, results) if task.converters else task.run(values)
