"""Takes definitions out of a notebook, or out of a script whose top level must not run on a worker.

Whole cells may load data or run for hours. The result has only the functions and classes that are needed, the imports
that they use, and variables with simple values such as N = 100, as they are now."""

from __future__ import annotations

import __future__
import ast
import inspect
import re
import sys
import types
from typing import Any, Iterable, NamedTuple

from .._base.module_names import NoSource
from .._base.notices import tell
from .._source.cells import Cell, Part, Scope
from .._source.definitions import chain_of
from .._source.hints import is_alias
from .._source.main_block import imports_in
from .._source.statements import DEFINITIONS, Chain, bound_by, called, chains_in, configures, first_line, run_now
from .._source.used_names import FUNCTIONS, Uses, local_names
from .history import History, fixed_parts
from .patches import defines, has_own_methods, patches_of
from .reach import Reach, attributes_of, closure_of
from .values import SECRET_NAME, is_namespace, literal, reference_to, secret_in

# What these calls return cannot be copied, but calling them again is harmless.
FACTORIES = frozenset((
    "namedtuple", "NamedTuple", "TypedDict", "make_dataclass", "Enum", "IntEnum", "Flag", "IntFlag", "StrEnum", "type",
    "TypeVar", "NewType", "ParamSpec", "Lock", "RLock", "Semaphore", "BoundedSemaphore", "Condition", "local",
    "ContextVar", "getLogger", "object", "vectorize", "compile",
))
NO_OPTIONS = ("builtins", "matplotlib", "plt", "pytasks", "sns", "sys")  # what they set concerns only the caller


class Piece(NamedTuple):
    text: str  # ends with a line break
    label: str | None = None  # of its Cell; None if it is generated
    line: int = 0  # of its start in the Cell


class Definitions:
    """The pieces of source that some variables need, in an order in which they can run."""

    def __init__(
        self, scope: Scope, cells: list[Cell], all_values: bool, given: Iterable[str] = (), end: int | None = None,
    ) -> None:
        """With all_values, all simple values become source, and not only those that a definition needs to run. given
        are names that the worker has anyway. end is the line that a script has come to."""
        self.history = History(cells, end)
        self.scope, self.cells, self.all_values = scope, cells, all_values
        self.pieces: list[Piece] = []
        self.copied: set[int] = set()  # the ids of their statements
        self.given = set(given)
        self.done = set(self.given)
        self.sources: dict[str, object] = {}  # the variables that are in the pieces, with their values
        self.literals: dict[str, str] = {}  # those of them that are simple values, with their text
        self.absent: dict[str, str] = {}  # variables that calls must bring, with the definition that uses them
        self.needed: set[str] = set()  # the variables that definitions read while they run
        self.computed: set[str] = set()  # the definitions that do so, for example for a default
        self.later: list[tuple[Chain, str]] = []  # what is needed only when a function is called, and by which

    def add(self, chains: Iterable[Chain], user: str = "the program") -> None:
        self.later += [(chain, user) for chain in chains]
        while self.later:
            self.add_chain(*self.later.pop(0), is_needed_now=False)

    def add_options(self, statements: Iterable[ast.stmt], cell: Cell) -> None:
        """Adds the statements that set an option of a library, such as getcontext().prec = 50."""
        for node in statements:
            chain = configures(node)
            if not chain or chain[-1].endswith("seed"):  # all workers would draw the same numbers
                continue
            reads = {name: self.scope[name] for name, *_ in chains_in(ast.walk(node)) if name in self.scope}
            is_imported = {name: bool(self.import_of(name, value)) for name, value in reads.items()}
            if is_imported.get(chain[0]) and all(is_imported[name] or literal(reads[name]) for name in reads):
                is_private = SECRET_NAME.search(ast.dump(node))
                if not is_private and (chain[0] not in NO_OPTIONS or chain[-1] == "setrecursionlimit"):
                    self.add_statement(cell, node, "the program")
        self.add([])

    def add_created_classes(self, statements: Iterable[ast.stmt], cell: Cell) -> None:
        """Adds the statements that have added a class to a library, also those in functions if they need nothing from
        the function."""
        found = []
        for top in statements:
            local = local_names(top.args, list(top.body), frozenset()) if isinstance(top, FUNCTIONS) else frozenset()
            calls = (node for node in ast.walk(top) if isinstance(node, ast.Expr))
            found += [(node, local) for node in calls if self.creates_class(node)]
        names = [ast.dump(getattr(node.value, "args")[0]) for node, _ in found]
        for name, (node, local) in zip(names, found):
            if names.count(name) == 1 and local.isdisjoint(Uses(node).variables):  # of two, either may have run
                self.add_statement(cell, node, "the program")
        self.add([])

    def add_registrations(self, statements: Iterable[ast.stmt], cell: Cell, reach: Reach) -> None:
        """Adds the statements that have registered something with a function that has singledispatch."""
        for node in statements if reach.dispatchers else ():
            calls = [node.value] if isinstance(node, ast.Expr) else getattr(node, "decorator_list", [])
            for chain in (chain_of(call.func if isinstance(call, ast.Call) else call) for call in calls):
                owner: object = self.scope.get(chain[0]) if chain[-1:] == ("register",) else None
                for step in chain[1:-1]:
                    owner = attributes_of(owner).get(step)
                if any(owner is fn for fn, _ in reach.dispatchers):
                    self.add_statement(cell, node, chain[-2])
                    break
        self.add([])

    def creates_class(self, node: ast.stmt) -> bool:
        """Reports whether a statement adds a class to a library, as creator.create("Individual", list) does."""
        call = node.value if isinstance(node, ast.Expr) else None
        if not isinstance(call, ast.Call) or not call.args or not isinstance(call.args[0], ast.Constant):
            return False
        owner = self.scope.get(getattr(getattr(call.func, "value", None), "id", ""))
        return isinstance(owner, types.ModuleType) and isinstance(vars(owner).get(str(call.args[0].value)), type)

    def add_chain(self, chain: Chain, user: str, is_needed_now: bool) -> None:
        name = chain[0]
        if name not in self.scope or name in self.given or name.startswith("__") and name.endswith("__"):
            return
        value = self.scope[name]
        if name not in self.done:
            self.done.add(name)
            self.add_variable(name, value, user)
        text = literal(value) if name in self.absent and (is_needed_now or self.all_values) else None
        if text is not None and not secret_in(name, value):
            del self.absent[name]
            self.literals[name] = text
            self.write("%s = %s" % (name, text))
        if isinstance(value, types.ModuleType):  # "import a" leaves out a.b
            for end in range(2, len(chain) + 1):
                inner = ".".join((value.__name__, *chain[1:end]))
                if inner in sys.modules and inner not in self.done:
                    self.done.add(inner)
                    self.write("import %s as _" % inner if name != value.__name__ else "import " + inner)

    def add_variable(self, name: str, value: Any, user: str) -> None:
        if name == "get_ipython":
            raise ValueError("%s uses a magic or a shell command of IPython, which the cluster does not have" % user)
        if literal(value) is not None:
            self.absent[name] = user
            return
        self.sources[name] = value
        statement = self.import_of(name, value)
        if statement:
            self.write(statement)
            return
        found = self.find(name, value)
        if found is None:
            del self.sources[name]
            self.absent[name] = user
            return
        cell, node = found
        defined = name if name in bound_by(node) else min(bound_by(node))
        if defined == name:
            self.check_bases(value)
            self.add_statement(cell, node, name)
            self.add_patches(name, value, cell, node)
        elif self.scope.get(defined) is value:
            self.add_chain((defined,), user, is_needed_now=True)
            self.write("%s = %s" % (name, defined))
        else:  # the name in its definition now means something else
            self.write("_kept = globals().get(%r)" % defined)
            self.add_statement(cell, node, name)
            self.add_patches(defined, value, cell, node)
            self.write("%s, %s = %s, _kept" % (name, defined, defined))

    def add_patches(self, name: str, cls: object, cell: Cell, node: ast.stmt) -> None:
        """Gives a class the methods that it has got since its definition. name is its variable on the worker."""
        if not isinstance(cls, type) or not isinstance(node, ast.ClassDef):
            return
        for member, home, step, form in patches_of(cls, cell, node, self.history, self.scope):
            if home is None:
                tell("%s.%s was set after the definition of the class, and the cluster does not get that change: define"
                     " the method in the class, or assign a plain function to it" % (cls.__name__, member))
            elif step is None:
                self.write("del %s.%s" % (name, member))
            elif form:
                function = getattr(step, "name")
                self.write("_kept_%s = globals().get(%r)" % (function, function))
                self.add_statement(home, step, name)
                self.write("%s.%s, %s = %s, _kept_%s" % (name, member, function, form % function, function))
            else:
                self.add_statement(home, step, name)

    def check_bases(self, value: object) -> None:
        for base in value.__bases__ if isinstance(value, type) else ():
            if base.__module__ == self.scope["__name__"] and self.scope.get(base.__name__, base) is not base:
                raise ValueError("the class %s is based on an earlier definition of %s: run its cell again" % (
                    getattr(value, "__name__"), base.__name__,
                ))

    def add_statement(self, cell: Cell, node: ast.stmt, user: str) -> None:
        """Adds a statement after what it needs to run."""
        used = Uses(node).variables | hinted_names(node)
        needed = sorted(self.needed_now(node, set()))
        for chain in needed:
            self.add_chain(chain, user, is_needed_now=True)
            if chain[0] in self.literals or chain[0] in self.absent:
                self.needed.add(chain[0])
                self.computed.add(user)
            elif chain[0] in self.given and literal(self.scope[chain[0]]) is not None:
                self.computed.add(user)
        chains = chains_in(ast.walk(node)) | {(name,) for name in used}
        self.later += [(chain, user) for chain in sorted(chains) if chain[0] in used]
        earlier = self.earlier_values(node, {chain[0] for chain in needed} - bound_by(node), user)
        for name, maker in earlier.items():
            for chain in sorted(self.needed_now(maker, {name})):
                self.add_chain(chain, user, is_needed_now=True)
        for name, maker in earlier.items():
            self.write("_kept_%s = globals().get(%r)" % (name, name))
            self.add_statement(next(home for home in self.cells if maker in home.statements), maker, user)
        self.copy(cell, node)
        for name in earlier:
            self.write("%s = _kept_%s" % (name, name))

    def earlier_values(self, node: ast.stmt, names: set[str], user: str) -> dict[str, ast.stmt]:
        """Returns the statements that give variables the values which they had when a definition ran."""
        found, history = {}, self.history
        for name in sorted(names):
            value, maker = self.scope.get(name), history.maker(name, node) if name in self.given else None
            is_local = maker is not None and maker.col_offset > 0  # the main block has set it again
            is_data = isinstance(value, (list, dict, set)) or is_namespace(value)
            if is_local or history.is_set_after(name, node) or is_data and history.is_changed_after(name, node):
                self.computed.add(user)
                maker = history.maker(name, node)
                if maker is not None and not secret_in(name, getattr(getattr(maker, "value", None), "value", None)):
                    found[name] = maker
                elif self.is_built_in(name, node, self.scope.get(user)):
                    tell("%s has changed since the definition of %s read it, and the cluster defines that with the new"
                         " value: run the definition again, or use another variable" % (name, user))
        return found

    def is_built_in(self, name: str, node: ast.stmt, value: object) -> bool:
        """Reports whether a definition has used a variable in a way that calls cannot correct."""
        for part, made in fixed_parts(node, value):
            if any(chain[0] == name for chain in chains_in(run_now(part))):
                maker = self.scope.get(called(part)) if isinstance(part, ast.Call) and called(part) != name else None
                is_own = isinstance(maker, types.FunctionType) and maker.__globals__ is self.scope
                kept = closure_of(made) if isinstance(made, types.FunctionType) else iter(())
                if not is_own or all(callable(item) for _, item in kept):  # see Reach.add_closures
                    return True
        return False

    def copy(self, cell: Cell, node: ast.stmt) -> None:
        start = first_line(node)
        self.copied.add(id(node))
        if isinstance(node, DEFINITIONS):
            text = "\n".join(cell.lines[start - 1:node.end_lineno])
        else:  # other statements may share its line
            text = ast.get_source_segment(cell.text, node) or ""
            text = "%s = (%s)" % (min(bound_by(node)), text) if isinstance(node, Part) else text
        if text[:1].isspace():
            self.write("if True:")
        self.pieces.append(Piece(text + "\n", cell.label, start))

    def needed_now(self, node: ast.stmt, entered: set[str]) -> set[Chain]:
        """Returns what a statement reads while it runs, also through the functions that it calls."""
        nodes = list(ast.walk(node) if entered else run_now(node))
        used = Uses(node).variables
        chains = {chain for chain in chains_in(nodes) if chain[0] in used}
        calls = [inner.func for inner in nodes if isinstance(inner, ast.Call)]
        calls += [decorator for inner in nodes for decorator in getattr(inner, "decorator_list", ())]
        for name in {getattr(call, "id", "") for call in calls} & self.scope.keys() - entered:
            found = None if self.import_of(name, self.scope[name]) else self.find(name, self.scope[name])
            entered.add(name)
            chains |= self.needed_now(found[1], entered) if found else set()
        return chains

    def write(self, statement: str) -> None:
        self.pieces.append(Piece(statement + "\n"))

    def import_of(self, name: str, value: object) -> str:
        """Returns a statement that imports a value under a name, or ""."""
        if isinstance(value, types.ModuleType):
            return "import %s" % name if value.__name__ == name else "import %s as %s" % (value.__name__, name)
        nodes = (node for cell in reversed(self.cells) for node in cell.statements if isinstance(node, ast.ImportFrom))
        for module, scope, alias in (found for node in nodes for found in imports_in(node, self.scope)):
            inner = name if alias.name == "*" else alias.name
            if scope.get(inner, self) is value:
                return "from %s import %s as %s" % (module, inner, name)
        module, inner = reference_to(value) or ("", ".")
        if module != self.scope["__name__"] and "." not in inner:
            return "from %s import %s as %s" % (module, inner, name)
        return ""

    def find(self, name: str, value: Any) -> tuple[Cell, ast.stmt] | None:
        """Returns the statement that has defined a value, or None if it is data."""
        codes = self.codes_in(value)
        if isinstance(value, type) and self.scope.get(value.__name__) is value:
            codes = codes if has_own_methods(value, self.scope) else []  # a later cell may have replaced them all
        names = name, getattr(value, "__name__", name) if codes or isinstance(value, type) else name
        for cell in reversed(self.cells):
            for node in reversed(cell.statements):
                if isinstance(node, DEFINITIONS) and node.name in names:
                    if codes and has_made(cell, node, codes) or not codes and is_made_by(value, node):
                        return cell, node
                elif type(node).__name__ in ("Assign", "AnnAssign", "Part", "TypeAlias") and bound_by(node) == {name}:
                    if is_definition(getattr(node, "value"), value, codes):
                        return cell, node
        is_code = isinstance(value, (type, types.FunctionType)) or codes
        is_here = is_code and getattr(value, "__module__", "") == self.scope["__name__"]
        # Without any source, an Executor sends compiled code.
        if is_here and "<" not in getattr(value, "__qualname__", "<") and (self.all_values or self.cells):
            raise no_source(name)
        return None

    def codes_in(self, value: Any, depth: int = 0) -> list[types.CodeType]:
        """Returns the code of this module in a function, a class, or what a decorator has made of them."""
        if depth > 5 or not callable(value) and not hasattr(type(value), "__get__"):
            return []
        codes = []
        if isinstance(value, types.FunctionType):
            is_here = value.__globals__ is self.scope and value.__code__.co_filename != "<string>"
            codes = [value.__code__] if is_here else []
            inside = [item for _, item in closure_of(value)]
            inside = [item for item in (*inside, vars(value).get("__wrapped__")) if not isinstance(item, type)]
        elif isinstance(value, type):
            inside = list(vars(value).values()) if depth == 0 else []
        else:
            inside = [*attributes_of(value).values(), *(getattr(value, name, None) for name in ("__func__", "fget"))]
        return codes + [code for item in inside for code in self.codes_in(item, depth + 1)]

    def text(self, before: str) -> tuple[str, list[list[Any]]]:
        """Returns a text followed by the pieces. It also returns where each piece is from: its first line in the
        result, its number of lines, its label, and its first line there."""
        if self.scope.get("annotations") is __future__.annotations and "import annotations" not in before:
            before += "from __future__ import annotations\n"
        line, places = before.count("\n") + 1, []
        for piece in self.pieces:
            places.append([line, piece.text.count("\n"), piece.label, piece.line])
            line += piece.text.count("\n")
        return before + "".join(piece.text for piece in self.pieces), places


def no_source(name: str) -> NoSource:
    return NoSource(
        "the source of %s is not available, so the cluster cannot run it: define it at the top level of a file or of a"
        " notebook's cell. Python does not keep the source of python -c, standard input and exec" % name
    )


def has_made(cell: Cell, node: ast.stmt, codes: list[types.CodeType]) -> bool:
    """Reports whether a definition contains one of some functions. A notebook may have several with the same name."""
    if any(defines(cell, node, code) for code in codes if code.co_name != "<lambda>"):
        return True
    return isinstance(node, ast.ClassDef) and not any(isinstance(inner, FUNCTIONS) for inner in ast.walk(node))


def is_made_by(value: object, node: ast.stmt) -> bool:
    """Reports whether a definition may have made a value in which no function of the module can be seen."""
    if isinstance(node, ast.ClassDef):
        return isinstance(value, type)
    return bool(getattr(node, "decorator_list")) and callable(value) and not inspect.isclass(value)


def is_definition(made: ast.expr | None, value: object, codes: list[types.CodeType]) -> bool:
    """Reports whether an assigned expression defines a value in the way that def and class do."""
    if isinstance(made, ast.Lambda):
        return any(code.co_name == "<lambda>" and code.co_firstlineno == made.lineno for code in codes[:1])
    if isinstance(made, ast.Call):
        is_wrapper = bool(codes) and "__wrapped__" in attributes_of(value)  # as in fast = lru_cache()(slow)
        is_made = isinstance(value, type) or not hasattr(value, "__len__") and type(value).__module__ != "__main__"
        return is_wrapper or called(made) in FACTORIES and is_made and not isinstance(value, re.Pattern)
    return made is not None and (is_alias(value) or type(value).__module__ in ("typing", "types") and not codes
                                 and type(value) is not types.SimpleNamespace)


def hinted_names(node: ast.stmt) -> set[str]:
    """Returns the words in annotations that are written as strings."""
    hints = [getattr(inner, field, None) for inner in ast.walk(node) for field in ("annotation", "returns")]
    texts = [inner.value for hint in hints if hint for inner in ast.walk(hint) if isinstance(inner, ast.Constant)]
    return {word for text in texts if isinstance(text, str) for word in re.findall(r"\w+", text)}
