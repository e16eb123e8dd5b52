"""Turns annotations into hints, which are the same in each version of Python. The runner reads them.

A hint is a class or another plain value, or one of the classes here. typing.get_type_hints would not do: it fails as a
whole for one name that only type checkers import, or for list[int] on Python 3.8, and it does not fill in type
variables. In each of these cases, a task would get a dict instead of its dataclass."""

from __future__ import annotations

import ast
import builtins
import re
import sys
import types
import typing
from typing import Any, Dict, Iterator, List, NamedTuple, Optional, Set, Tuple

from .._base.signature import annotations_of


class Applied(NamedTuple):
    """A type with brackets. The args are hints, except those of Literal."""

    origin: Any
    args: Tuple[Any, ...]


class Text(NamedTuple):
    """An annotation that is not evaluated yet. It may stand for a type that contains it."""

    text: str
    scope: Scope


class Lenient(NamedTuple):
    """A hint that plain evaluation would not have found. If JSON has no value for it, the pack still loads."""

    hint: Any


class Unknown(NamedTuple):
    why: str


def name_of(form: Any) -> str:
    """Returns "Literal" for typing.Literal and for its twin in typing_extensions, and "" for classes of users."""
    if getattr(form, "__module__", "") not in ("typing", "typing_extensions", "types"):
        return ""
    return str(getattr(form, "_name", None) or getattr(form, "__name__", ""))


def split(hint: Any) -> Tuple[Any, Tuple[Any, ...]]:
    return (hint.origin, hint.args) if isinstance(hint, Applied) else (hint, ())


def is_alias(value: Any) -> bool:
    """Reports whether a value comes from a type statement."""
    return type(value).__name__ == "TypeAliasType"


def lenient(hint: Any) -> Lenient:
    return hint if isinstance(hint, Lenient) else Lenient(hint)


class Scope:
    """Where an annotation stands: in a function, a class or an alias. args are the hints for its type variables."""

    def __init__(self, owner: Any, args: Tuple[Any, ...] = ()) -> None:
        while hasattr(owner, "__wrapped__") and not isinstance(owner, type):
            owner = owner.__wrapped__
        self.owner = owner
        module = sys.modules.get(getattr(owner, "__module__", None) or "")
        self.globals: Dict[str, Any] = getattr(owner, "__globals__", None) or getattr(module, "__dict__", {})
        declared = getattr(owner, "__type_params__", ())
        self.locals = {variable.__name__: variable for variable in declared}
        self.variables = bind(declared if is_alias(owner) else getattr(owner, "__parameters__", ()), args)

    def top(self, annotation: Any) -> Any:
        """Returns the hint for a whole annotation. Only here is text as strict as a plain type."""
        return Text(annotation, self) if isinstance(annotation, str) else self.hint(annotation)

    def hint(self, annotation: Any) -> Any:
        if isinstance(annotation, (Applied, Text, Lenient, Unknown)):
            return annotation
        if annotation is None:
            return type(None)
        if isinstance(annotation, str):
            return Lenient(Text(annotation, self))
        if isinstance(annotation, typing.ForwardRef):
            return Lenient(Text(annotation.__forward_arg__, self.of_reference(annotation)))
        if isinstance(annotation, typing.TypeVar):
            return self.variables[annotation][0] if annotation in self.variables else self.unbound(annotation)
        if hasattr(annotation, "__metadata__") and not isinstance(annotation, type):  # Annotated
            return self.hint(annotation.__origin__)
        origin = typing.get_origin(annotation)
        if origin is None:
            return annotation
        is_bare = getattr(annotation, "_special", False)  # List has the argument T in Python 3.8
        return self.apply(origin, () if is_bare else typing.get_args(annotation))

    def apply(self, origin: Any, args: Tuple[Any, ...]) -> Any:
        name = name_of(origin)
        if name == "Literal":
            return Applied(typing.Literal, args)
        if name == "Annotated":
            return self.hint(args[0])
        hints = [hint for arg in args for hint in self.unpacked(arg)]
        if name in ("Union", "UnionType", "Optional"):
            members: List[Any] = []
            for hint in hints + [type(None)] * (name == "Optional"):
                inner = hint.args if isinstance(hint, Applied) and hint.origin is typing.Union else [hint]
                members += [member for member in inner if member not in members]
            return Applied(typing.Union, tuple(members))
        return Applied(origin, tuple(hints))

    def unpacked(self, arg: Any) -> Tuple[Any, ...]:
        """Returns the hints for one argument in brackets: several for *Ts."""
        if name_of(typing.get_origin(arg)) == "Unpack":
            variable = typing.get_args(arg)[0]
            if type(variable).__name__ == "TypeVarTuple":
                return self.variables.get(variable, (object, ...))
        return (self.hint(arg),)

    def unbound(self, variable: Any) -> Any:
        """Returns the hint for a type variable that has no argument."""
        try:
            if variable.__bound__ is not None:
                return self.hint(variable.__bound__)
            if variable.__constraints__:
                return Lenient(self.apply(typing.Union, variable.__constraints__))
            if getattr(variable, "has_default", bool)() and not isinstance(self.owner, types.FunctionType):
                return lenient(self.hint(variable.__default__))
        except Exception as err:  # these are evaluated late
            return Unknown(str(err))
        return object

    def of_reference(self, reference: Any) -> Scope:
        """Returns the scope for a ForwardRef. It may be inherited from another module, or bring its own values."""
        module = sys.modules.get(getattr(reference, "__forward_module__", None) or "")
        values = getattr(reference, "__extra_names__", None)
        if not values and (module is None or vars(module) is self.globals):
            return self
        scope = Scope(self.owner)
        scope.globals = vars(module) if module else self.globals
        scope.locals, scope.variables = {**self.locals, **(values or {})}, self.variables
        return scope

    def evaluate(self, text: str, imports: bool) -> Any:
        """Returns the hint for a Text. imports allows importing what the module imports only for type checkers."""
        try:
            node = ast.parse("(%s\n)" % text.strip(), mode="eval").body
        except (SyntaxError, ValueError):
            return Unknown("%r is not a type" % text)
        try:
            hint = self.hint(self.value(node, imports=False))
        except Exception:
            return lenient(self.hint(self.piecewise(node, imports)))
        return lenient(hint) if loaded_names(node) - self.globals.keys() - vars(builtins).keys() else hint

    def value(self, node: ast.expr, imports: bool) -> Any:
        names = dict(self.locals)
        for name in loaded_names(node) - names.keys() - self.globals.keys() - vars(builtins).keys():
            if isinstance(self.owner, type) and name in vars(self.owner):
                names[name] = vars(self.owner)[name]
            elif isinstance(self.owner, type) and name == self.owner.__name__:  # it is defined in a function
                names[name] = self.owner
            elif imports:
                names[name] = for_type_checkers(self.globals, name)
        return eval(compile(ast.Expression(node), "<annotation>", "eval"), self.globals, names)

    def piecewise(self, node: Any, imports: bool) -> Any:
        """Evaluates as much of an annotation as possible, also with syntax that this Python cannot run."""
        try:
            return self.value(node, imports)
        except Exception as err:
            unknown = Unknown(str(err))
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr):
            return self.apply(typing.Union, (self.piecewise(node.left, imports), self.piecewise(node.right, imports)))
        if not isinstance(node, ast.Subscript):
            return unknown
        origin = self.piecewise(node.value, imports)
        inside: Any = node.slice if sys.version_info >= (3, 9) else getattr(node.slice, "value", node.slice)
        args = tuple(self.piecewise(arg, imports) for arg in (inside.elts if type(inside) is ast.Tuple else [inside]))
        if isinstance(origin, Unknown) or name_of(origin) == "Literal" and Unknown in map(type, args):
            return unknown
        if not isinstance(origin, type) and not name_of(origin) and not is_alias(origin):
            return unknown
        if not is_alias(origin) and typing.get_args(origin) and not getattr(origin, "_special", False):
            scope = Scope(self.owner)  # an alias such as Pair = Tuple[T, T]
            scope.variables = bind(getattr(origin, "__parameters__", ()), tuple(map(self.hint, args)))
            return scope.hint(origin)
        return self.apply(typing.get_origin(origin) or origin, args)


def bind(variables: Any, args: Tuple[Any, ...]) -> Dict[Any, Tuple[Any, ...]]:
    """Returns the hints for each type variable that has any. Only a TypeVarTuple can have several."""
    bound, rest = {}, [arg if arg is ... else lenient(arg) for arg in args]
    for index, variable in enumerate(variables if args else ()):
        is_variadic = type(variable).__name__ == "TypeVarTuple"
        count = max(0, len(rest) - (len(variables) - index - 1)) if is_variadic else 1
        if rest or is_variadic:
            bound[variable], rest = tuple(rest[:count]), rest[count:]
    return bound


def value_of(alias: Any, args: Tuple[Any, ...], imports: bool) -> Any:
    """Returns the hint for what a type statement stands for."""
    scope = Scope(alias, args)
    lent: List[str] = []
    try:
        while True:
            try:
                hint = scope.hint(alias.__value__)
                return lenient(hint) if lent else hint
            except NameError as err:
                # Before Python 3.14, an alias can only be evaluated with the variables of its module.
                name = getattr(err, "name", None)
                if not imports or not name or name in scope.globals:
                    raise
                scope.globals[name] = for_type_checkers(scope.globals, name)
                lent.append(name)
    except Exception as err:
        return Unknown(str(err))
    finally:
        for name in lent:
            del scope.globals[name]


def fields_of(cls: type, args: Tuple[Any, ...]) -> Dict[str, Tuple[Any, Any]]:
    """Returns the annotation and the hint of each field of a dataclass, a TypedDict or a named tuple."""
    fields: Dict[str, Tuple[Any, Any]] = {}
    scopes = list(lineage(cls, args))
    own = getattr(cls, "__dataclass_fields__", None)
    for scope in reversed(scopes):
        if own is None:
            for name, annotation in annotations_of(scope.owner).items():
                # A TypedDict repeats the annotations of its bases.
                if name not in fields or text_of(fields[name][0]) != text_of(annotation):
                    fields[name] = annotation, scope.hint(annotation)
        else:
            for name, field in vars(scope.owner).get("__dataclass_fields__", {}).items():
                if name not in fields and own.get(name) is field:
                    fields[name] = field.type, (scope.top if scope.owner is cls else scope.hint)(field.type)
    return {name: fields[name] for name in annotations_of(cls)} if issubclass(cls, dict) and own is None else fields


def lineage(cls: type, args: Tuple[Any, ...]) -> Iterator[Scope]:
    """Yields the scope of a class, and then those of its bases."""
    scope = Scope(cls, args)
    yield scope
    for written in vars(cls).get("__orig_bases__", cls.__bases__):
        base, base_args = split(scope.hint(written))
        if isinstance(base, type) and not name_of(base):
            yield from lineage(base, base_args)


def wrappers_of(hint: Any, names: Tuple[str, ...], imports: bool) -> List[str]:
    """Returns which of the forms with these names, such as NotRequired, are around a hint."""
    hint = hint.hint if isinstance(hint, Lenient) else hint
    if isinstance(hint, Text):
        hint = hint.scope.evaluate(hint.text, imports)
    origin, args = split(hint.hint if isinstance(hint, Lenient) else hint)
    return [name_of(origin), *wrappers_of(args[0], names, imports)] if name_of(origin) in names and args else []


def text_of(annotation: Any) -> str:
    """Returns an annotation as people read it. It is the same in each process: it has no addresses."""
    text = annotation.__forward_arg__ if isinstance(annotation, typing.ForwardRef) else str(annotation)
    text = re.sub(r"""(ForwardRef\((?:'[^']*'|"[^"]*")), [^)]*""", r"\1", text)
    return re.sub(r"__annotationlib_name_\d+__", "...", text)


# ---- Names that exist only for type checkers ----


def for_type_checkers(scope: Dict[str, Any], name: str) -> Any:
    """Returns what a module defines under `if TYPE_CHECKING:`. It runs only the statements that this name needs, and
    leaves the module as it is. Circular imports do no harm here, because the module is complete."""
    statements, names = guarded_statements(scope.get("__file__")), dict(scope)
    started: List[ast.stmt] = []

    def define(wanted: str) -> None:
        for statement in statements:
            for part in parts_defining(statement, wanted) if statement not in started else ():
                if part is statement:
                    started.append(statement)
                for needed in sorted(loaded_names(part) - names.keys()):
                    define(needed)
                module = ast.fix_missing_locations(ast.Module([part], []))
                exec(compile(module, scope["__file__"], "exec"), names)

    try:
        define(name)
    except SystemExit:
        raise ImportError("the import of %s called sys.exit" % name) from None
    if name not in names:
        raise NameError("name %r is not defined" % name)
    return names[name]


def guarded_statements(path: Optional[str]) -> List[ast.stmt]:
    if path is None:
        return []
    with open(path, "rb") as file:
        blocks = [node for node in ast.parse(file.read()).body if isinstance(node, ast.If)]
    guards = [(getattr(block.test, "id", None) or getattr(block.test, "attr", None), block) for block in blocks]
    return [statement for guard, block in guards if guard == "TYPE_CHECKING" for statement in block.body]


def parts_defining(statement: Any, name: str) -> Iterator[ast.stmt]:
    """Yields a statement if it may set a name. Of an import, it yields only the part for this name."""
    if isinstance(statement, (ast.Import, ast.ImportFrom)):
        for alias in statement.names:
            if (alias.asname or alias.name.partition(".")[0]) in (name, "*"):
                part = type(statement)(**{**dict(ast.iter_fields(statement)), "names": [alias]})
                yield ast.copy_location(part, statement)
    elif isinstance(statement, ast.ClassDef):
        if statement.name == name:
            yield statement
    elif any(name in stored_by(node) for node in ast.walk(statement)):
        yield statement


def stored_by(node: ast.AST) -> List[str]:
    if isinstance(node, ast.alias):
        return [node.asname or node.name.partition(".")[0]]
    return [node.id] if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) else []


def loaded_names(node: ast.AST) -> Set[str]:
    return {part.id for part in ast.walk(node) if isinstance(part, ast.Name) and isinstance(part.ctx, ast.Load)}
