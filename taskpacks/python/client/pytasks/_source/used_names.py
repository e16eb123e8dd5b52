"""Lists the names that a piece of code uses. See _source/digests.py.

The lists may have too many names, but never too few. They do not say which module a name belongs to: f in one file
and helpers.f in another are the same name. So aliases, star imports and monkey patches cannot hide a use."""

from __future__ import annotations

import ast
import re

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
ACCESSORS = ("getattr", "hasattr", "setattr", "delattr")
WORD = re.compile(r"\w+")


class Uses:
    """The names in a node, apart from local variables and docstrings."""

    def __init__(self, node: ast.AST) -> None:
        self.chains: set[tuple[str, ...]] = set()  # os.path.join is ("os", "path", "join"), and f(x).a is ("", "a")
        self.variables: set[str] = set()  # the global variables and built-in names that it reads
        self.attributes: set[str] = set()  # also the names in imports
        self.assigned: set[str] = set()  # the variables and attributes that it sets or deletes, except by an import
        self.words: set[str] = set()  # in its strings
        self.others: set[str] = set()  # the names of its functions, classes and methods, and the like
        self.keywords: set[str] = set()  # the names of the arguments in its calls
        self.imports: list[tuple[str, str]] = []  # the name that an import sets, and its source, such as ".a.b"
        self.visit(node, frozenset())
        self.names = self.variables | self.attributes | self.assigned | self.words | self.others

    def visit(self, node: ast.AST, local: frozenset[str]) -> None:
        """local has the variables of the functions around the node."""
        inside = list(ast.iter_child_nodes(node))
        if isinstance(node, (ast.Name, ast.Attribute)):
            inside = self.add_chain(node, local)
        elif isinstance(node, (ast.Import, ast.ImportFrom)):
            self.add_import(node)
            inside = []
        elif isinstance(node, ast.Constant):
            if isinstance(node.value, (str, bytes)):
                text = node.value if isinstance(node.value, str) else node.value.decode("latin-1")
                self.words.update(WORD.findall(text))
        elif isinstance(node, ast.Call) and is_fixed_access(node):
            name = getattr(node.args[1], "value")
            self.attributes.add(name)
            self.chains.add(("", name))
            self.others.add(getattr(node.func, "id"))  # the pack may have its own
            if getattr(node.func, "id") in ("setattr", "delattr"):
                self.assigned.add(name)
            inside = inside[1:]
        elif isinstance(node, ast.keyword):
            self.keywords.add(node.arg or "")
        elif not isinstance(node, ast.arg):
            self.add_identifiers(node)

        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.ClassDef)):
            body: list[ast.AST] = [node.body] if isinstance(node, ast.Lambda) else list(node.body)
            ids = set(map(id, body))
            inside = [child for child in inside if id(child) not in ids]
            # In a class, "x = x" reads the global x even if the function around the class has an x.
            inner = frozenset() if isinstance(node, ast.ClassDef) else local_names(node.args, body, local)
            for statement in body[has_docstring(node):]:
                self.visit(statement, inner)
        for child in inside:
            self.visit(child, local)

    def add_chain(self, node: ast.expr, local: frozenset[str]) -> list[ast.AST]:
        """Adds a name with its attributes. For f(x).a.b, it adds the attributes and returns the call."""
        is_read = isinstance(getattr(node, "ctx"), ast.Load)
        node, chain = split_attributes(node)
        self.attributes.update(chain)
        if isinstance(node, ast.Name) and node.id not in local:
            if chain or is_read:
                self.variables.add(node.id)
            chain = (node.id, *chain)
        elif chain:
            chain = ("", *chain)
        if chain and not is_read:
            self.assigned.add(chain[-1])
        if chain:
            self.chains.add(chain)
        return [] if isinstance(node, ast.Name) else [node]

    def add_import(self, node: ast.Import | ast.ImportFrom) -> None:
        for alias in node.names:
            source = alias.name
            if isinstance(node, ast.ImportFrom):
                source = "." * node.level + ".".join(filter(None, [node.module, alias.name]))
                if alias.asname:  # the other module may have imported it, and uses of the new name would not show that
                    self.chains.add(("", alias.name))
            self.attributes.update(filter(None, source.split(".")[1:]))
            self.others.add(source.partition(".")[0])
            if isinstance(node, ast.Import) and not alias.asname:
                source = source.partition(".")[0]  # "import a.b" sets a
            name = alias.asname or source.rpartition(".")[2]
            self.others.add(name)
            self.imports.append((name, source))

    def add_identifiers(self, node: ast.AST) -> None:
        """Adds the names in any other node, so that new syntax is covered too."""
        for field, value in ast.iter_fields(node):
            names = [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, str)]
            if field == "kwd_attrs":  # case Point(x=0)
                self.attributes.update(names)
            else:
                self.others.update(names)
                self.assigned.update(names)


def split_attributes(node: ast.expr) -> tuple[ast.expr, tuple[str, ...]]:
    """Returns x and ("a", "b") for x.a.b."""
    attributes: list[str] = []
    while isinstance(node, ast.Attribute):
        attributes.insert(0, node.attr)
        node = node.value
    return node, tuple(attributes)


def is_fixed_access(call: ast.Call) -> bool:
    """Reports whether a call is like getattr(x, "name"), which is the same as x.name."""
    return (
        isinstance(call.func, ast.Name) and call.func.id in ACCESSORS and len(call.args) >= 2
        and not isinstance(call.args[0], ast.Starred)
        and isinstance(call.args[1], ast.Constant) and isinstance(call.args[1].value, str)
    )


def has_docstring(node: ast.AST) -> bool:
    return (
        isinstance(node, (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef))
        and ast.get_docstring(node, clean=False) is not None
    )


def local_names(parameters: ast.arguments, body: list[ast.AST], outer: frozenset[str]) -> frozenset[str]:
    """Returns names that are certainly not global in a function. outer has those of the functions around it."""
    found = {node.arg for node in ast.iter_child_nodes(parameters) if isinstance(node, ast.arg)}
    unsure: set[str] = set()
    todo = list(body)
    while todo:
        node = todo.pop()
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            found.add(node.id)
        elif isinstance(node, ast.Global):
            unsure.update(node.names)
        elif isinstance(node, (ast.Import, ast.ImportFrom)):  # what the function does with a module matters
            unsure.update(alias.asname or alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.comprehension) or isinstance(node, ast.AnnAssign) and node.value is None:
            pass  # these do not always create a variable of the function
        elif not isinstance(node, (*FUNCTIONS, ast.Lambda, ast.ClassDef)):
            todo.extend(ast.iter_child_nodes(node))
    return (outer | found) - unsure
