"""Decorators above @task, and how to call those below it.

    @retrying
    @task
    def fetch(url): ...

@task only sees the function below it, but fetch(url) calls what the upper decorator has returned. So that is what the
cluster runs, too. It finds this wrapper under the name of the function."""

from __future__ import annotations

import ast
import dis
import functools
import inspect
import sys
from types import CodeType
from typing import Any, Callable, Dict, Iterator, List, Optional, Tuple

from .._base.runtime import cells_of, original
from .._base.signature import signature as signature_of
from .exact_default import read_file
from .statements import DEFINITIONS, FUNCTIONS, first_line, is_main_check

Function = Callable[..., Any]
METHODS = ("remote", "submit", "stream", "map", "options")  # that @task adds to a function
ADVICE = "put @task above the other decorators of a function at the top level of its file"


def prepare(fn: Function) -> Tuple[Optional[Callable[[Dict[str, Any]], Any]], str]:
    """Returns a function that calls the wrapper of a task's function, or None if a worker calls the function itself.
    With it comes a warning for the author, or ""."""
    source = source_of(fn)
    wrapper = wrapper_of(fn, source)
    if wrapper is not None:
        why = why_not_run(wrapper, fn)
        if not why:
            return caller(wrapper, fn), ""
    elif has_decorator_above(fn, source):
        why = "the name %s does not lead to it" % fn.__name__
    else:
        return below(fn), ""
    return below(fn), "runs without the decorator above @task, because %s: %s" % (why, ADVICE)


def below(fn: Function) -> Optional[Callable[[Dict[str, Any]], Any]]:
    """Returns a function that calls fn as the decorators below @task need it, or None for a call by name."""
    return caller(fn, fn) if needs_positions(fn, fn) else None


def wrapper_of(fn: Function, source: bytes) -> Optional[Function]:
    """Returns what the name of a task's function means after its file has run, if a decorator has replaced the
    function. source is the content of the file."""
    inner = original(fn)
    value: Optional[Function] = inner.__globals__.get(fn.__name__)
    if value is fn or not callable(value) or "<locals>" in fn.__qualname__:
        return None
    in_cell = inner.__code__.co_filename != inner.__globals__.get("__file__")  # then source has other line numbers
    wrapped = found = False
    for node in statements(ast.parse(source).body):
        if isinstance(node, FUNCTIONS) and node.name == fn.__name__:
            found = in_cell or first_line(node) == inner.__code__.co_firstlineno
            wrapped = found and len(node.decorator_list) > 1
        elif isinstance(node, (ast.Assign, ast.AnnAssign)) and has_name(node, fn.__name__, ast.Store):
            found = wrapped = found and has_name(node, fn.__name__, ast.Load)  # f = cache(f)
    # A later definition does not count if it has not run, for example because it is in the other branch of an if.
    if not wrapped and not (any(layer is fn for layer in layers(value)) and has_decorator_above(fn, source)):
        return None
    # The name may also belong to another task: one that a loop has defined later, or one that fn wraps.
    tasks = [vars(layer) for layer in layers(value) if is_own(getattr(layer, "__dict__", None))]  # see Attributes
    if tasks and not any(attributes is vars(fn) for attributes in tasks):
        return None
    return value


def source_of(fn: Function) -> bytes:
    """Returns the content of the file of a function, or nothing if it has no file."""
    return read_file(original(fn).__code__.co_filename) or b""


def statements(body: List[ast.stmt]) -> Iterator[ast.stmt]:
    """Yields the statements that run when a file is imported, in their order."""
    for node in body:
        yield node
        if isinstance(node, ast.If) and is_main_check(node.test):
            yield from statements(node.orelse)
        elif not isinstance(node, DEFINITIONS):
            for block in "body", "handlers", "cases", "orelse", "finalbody":
                yield from statements(getattr(node, block, []))


def has_name(node: ast.AST, name: str, use: type) -> bool:
    return any(isinstance(part, ast.Name) and part.id == name and isinstance(part.ctx, use) for part in ast.walk(node))


def has_decorator_above(fn: Function, source: bytes) -> bool:
    """Reports whether the definition of a task's function has a decorator above @task."""
    line = original(fn).__code__.co_firstlineno
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, FUNCTIONS) and len(node.decorator_list) > 1 and first_line(node) == line:
            top = getattr(node.decorator_list[0], "func", node.decorator_list[0])
            return getattr(top, "attr", getattr(top, "id", "")) != "task"
    return False


def parts_of(value: object) -> Dict[str, object]:
    """Returns the values in which a wrapper may keep its function, by the names that its code uses for them."""
    parts = dict(getattr(value, "__dict__", {}))
    if isinstance(value, functools.partial):
        parts.update({"func": value.func, **{str(index): arg for index, arg in enumerate(value.args)}})
    elif inspect.ismethod(value):
        parts = {"self": value.__self__}
    elif inspect.isfunction(value):
        parts.update({value.__code__.co_freevars[index]: inside for index, inside in cells_of(value).items()})
    return parts


def layers(wrapper: object) -> List[object]:
    """Returns a wrapper and the functions inside it, without those that @task has added."""
    found = [wrapper]
    for layer in found:
        for name, part in parts_of(layer).items():
            is_function = (callable(part) or name == "self") and not isinstance(part, type) and name not in METHODS
            if is_function and not is_own(part) and not any(part is other for other in found):
                found.append(part)
    return found


def is_own(value: object) -> bool:
    return type(getattr(value, "__self__", value)).__module__.startswith("pytasks.")


def why_not_run(wrapper: Function, fn: Function) -> str:
    """Says why the cluster runs a task's function without its wrapper, or returns ""."""
    chain = [layer for layer in layers(wrapper) if any(inner is fn for inner in layers(layer))]
    if any(sends_task(layer, chain) for layer in chain if layer is not fn):
        return "it sends the task to the cluster itself"  # on a worker, it would do that again and again
    if hasattr(wrapper, "make_context") and hasattr(wrapper, "callback"):  # of the library click
        return "it makes a command for the shell"
    return ""


def sends_task(layer: object, chain: List[object]) -> bool:
    """Reports whether a wrapper calls a method such as remote of the function inside it."""
    names = {name for name, part in parts_of(layer).items() if any(part is other for other in chain)}
    code = getattr(layer if inspect.isfunction(layer) else getattr(type(layer), "__call__", None), "__code__", None)
    steps = [step.argval for step in dis.get_instructions(code) if step.opname != "PUSH_NULL"] if code else []
    return any(isinstance(name, str) and name in names and method in METHODS for name, method in zip(steps, steps[1:]))


def needs_positions(wrapper: Function, fn: Function) -> bool:
    """Reports whether a decorator of fn would miss or refuse arguments that it gets by name. A memoizer with the
    key args would take all calls as equal."""
    names = list(signature_of(fn).parameters)
    layer: Any = wrapper
    while hasattr(layer, "__wrapped__"):
        own = not inspect.isfunction(layer) and inspect.isfunction(getattr(type(layer), "__call__"))
        function = type(layer).__call__ if own else layer
        if inspect.isfunction(function):
            code = function.__code__
            named, rest, keywords = inspect.getargs(code)
            required = named[own:code.co_argcount - len(function.__defaults__ or ())]
            if set(required) - set(names) or rest and loads_of(code, rest) > loads_of(code, keywords):
                return True
        layer = layer.__wrapped__
    return False


def loads_of(code: CodeType, name: Optional[str]) -> int:
    """Returns in how many places code reads a variable."""
    loads = [step.argval for step in dis.get_instructions(code) if "LOAD_FAST" in step.opname or "DEREF" in step.opname]
    return sum(value.count(name) if isinstance(value, tuple) else value == name for value in loads)


def caller(wrapper: Function, fn: Function) -> Callable[[Dict[str, Any]], Any]:
    """Returns a function that calls a wrapper with the arguments of a task. Tasks get them by name, but a wrapper may
    have other names, or only *args. So it passes required arguments by position, as most calls do, and all that it can
    if a decorator looks only there."""
    parameters = signature_of(fn).parameters.values()
    names = [p.name for p in parameters if p.kind is p.POSITIONAL_OR_KEYWORD]
    required = sum(p.default is p.empty for p in parameters if p.name in names)
    if needs_positions(wrapper, fn):
        required = len(names)
    try:
        own = not inspect.isfunction(wrapper) and inspect.isfunction(getattr(type(wrapper), "__call__"))
        signature = signature_of(getattr(wrapper, "__call__") if own else wrapper, follow_wrapped=False)
    except (TypeError, ValueError):
        signature = None  # it is written in C

    def call(values: Dict[str, Any], positional: Optional[List[Any]] = None) -> Any:
        if positional is not None:  # the function has *args or positional-only parameters
            return wrapper(*positional, **values)
        given = next((index for index, name in enumerate(names) if name not in values), len(names))
        for count in min(required, given), given, 0:
            args = [values[name] for name in names[:count]]
            kwargs = {name: value for name, value in values.items() if name not in names[:count]}
            try:
                if signature is not None:
                    signature.bind(*args, **kwargs)
            except TypeError:
                continue
            return wrapper(*args, **kwargs)
        raise TypeError("the decorator of %s does not take its arguments: give it *args and **kwargs" % fn.__name__)

    return call


def check_copy(fn: Function, handle: object, source: Optional[bytes] = None) -> None:
    """Raises a TypeError unless the cluster runs the wrapper through which a program calls a task. handle is the
    Task whose methods functools.wraps has copied to that wrapper. source is what the cluster gets, if that is not
    the file of the function."""
    wrapper = wrapper_of(fn, source_of(fn) if source is None else source)
    why = why_not_run(wrapper, fn) if wrapper is not None else "it is not at the definition of the function"
    if wrapper is not None and not why:
        chain = layers(wrapper)
        for scope in original(fn).__globals__, vars(sys.modules["__main__"]):
            for name, value in list(scope.items()):
                method = inspect.getattr_static(value, "remote", None)  # runs no code of the value
                if inspect.ismethod(method) and method.__self__ is handle and not any(value is part for part in chain):
                    why = "%s adds it after the definition of the function" % name
    if why:
        raise TypeError("the cluster would run %s without a decorator, because %s: %s" % (fn.__name__, why, ADVICE))
