"""Makes the source of a script from a function in a notebook or an interactive session.

The script does not contain whole cells, because they may load data or run for hours. It only has the
function and what the function uses: other functions and classes, imports, and variables with simple values,
such as N = 100. Variables get the values that they have now."""

import ast
import builtins
import inspect
import linecache
import os
import re
import symtable
import sys

from ._hints import is_alias
from ._imports import METADATA
from ._uses import split_attributes


def metadata(scope):
    """Returns the latest block with dependencies of a cell, or ""."""
    for cell in reversed(scope.get("In") or ()):
        match = re.search(METADATA, cell + "\n")
        if match:
            return match.group(0) + "\n"
    return ""


class Cells:
    """The parts of the cells that a function needs."""

    def __init__(self, fn):
        self.scope = fn.__globals__  # the variables of the notebook
        self.metadata = metadata(self.scope)
        self.parts = []  # pieces of source text, in an order in which they can run
        self.seen = set()  # the names that were added
        self.values = {}  # the variables that the function uses, by name; for simple values, their repr
        self.add_definition(fn)
        self.source = self.metadata + "".join(part.rstrip("\n") + "\n" for part in self.parts)

    def is_outdated(self):
        """Reports whether a variable that the function uses has changed, or the dependencies have."""
        return any(
            repr(self.scope.get(name)) != value if isinstance(value, str) else self.scope.get(name) is not value
            for name, value in self.values.items()
        ) or self.metadata != metadata(self.scope)

    def add_definition(self, item):
        """Adds a function or class from a cell, after everything that it uses."""
        self.seen.add(item.__name__)
        source = source_of(item)
        self.add_used(source, item.__name__)
        self.parts.append(source)

    def add_used(self, source, user):
        """Adds the variables of the notebook that a source text uses."""
        used = {name: set() for name in global_names(symtable.symtable(source, "notebook", "exec"))}
        for node in ast.walk(ast.parse(source)):  # finds the attributes after a name: os.path.join is ("path", "join")
            node, attributes = split_attributes(node)
            if isinstance(node, ast.Name) and node.id in used:
                used[node.id].add(attributes)
        for name in sorted(used):
            if name in self.scope and name not in self.seen:
                self.seen.add(name)
                self.add_value(name, self.scope[name], used[name], user)

    def add_value(self, name, value, attributes, user):
        self.values[name] = value
        module = getattr(value, "__module__", None)
        original = getattr(value, "__name__", None) or getattr(value, "_name", None)  # _name is for types from typing
        if inspect.ismodule(value):
            self.parts.append("import %s" % name if original == name else "import %s as %s" % (original, name))
            inner = {".".join((original,) + path[:end]) for path in attributes for end in range(1, len(path) + 1)}
            self.parts += ["import %s" % path for path in sorted(inner) if path in sys.modules]  # "import a" omits a.b
        elif (inspect.isroutine(value) or inspect.isclass(value) or is_alias(value)) and module == self.scope["__name__"]:
            if original == name or original not in self.seen:
                self.add_definition(value)
            if original != name:
                self.parts.append("%s = %s" % (name, original))
        elif isinstance(module, str) and isinstance(original, str) and hasattr(sys.modules.get(module), original):
            self.parts.append("from %s import %s as %s" % (module, original, name))
        elif is_simple(value):
            self.values[name] = repr(value)
            self.parts.append("%s = %r" % (name, value))
        elif not hasattr(builtins, name):
            raise ValueError(
                "%s uses the variable %s, a %s of this session: pass it as an argument, or create it inside the"
                " function" % (user, name, type(value).__name__)
            )


def global_names(table):
    """Yields the names that a source text uses, but does not define itself."""
    for symbol in table.get_symbols():
        if symbol.is_referenced() and (symbol.is_global() or table.get_type() == "module"):
            yield symbol.get_name()
    for inner in table.get_children():
        yield from global_names(inner)


def source_of(item):
    """Returns the source of a function or class from a cell."""
    code = getattr(item, "__code__", None)
    if code is not None:
        cells = [code.co_filename]
    else:  # a class does not know its cell, so take the latest cell that defines a class with this name
        cells = [name for name in reversed(list(linecache.cache)) if not os.path.isfile(name)]
    for cell in cells:
        lines = linecache.getlines(cell)
        try:
            tree = ast.parse("".join(lines))
        except (SyntaxError, ValueError):
            continue
        for node in reversed(tree.body):
            name = getattr(node, "name", None)
            if getattr(name, "id", name) == item.__name__:  # the name of a type statement is a node
                first = min([node.lineno] + [decorator.lineno for decorator in getattr(node, "decorator_list", ())])
                return "".join(lines[first - 1:node.end_lineno])
    raise ValueError(
        "the source of %s is not available, so the cluster cannot run it: define it at the top level of a file or of a"
        " notebook's cell" % item.__name__
    )


def is_simple(value):
    """Reports whether a value is small, and repr shows all of it."""
    try:
        return len(repr(value)) <= 10_000 and ast.literal_eval(repr(value)) == value
    except (SyntaxError, ValueError, RecursionError):
        return False
