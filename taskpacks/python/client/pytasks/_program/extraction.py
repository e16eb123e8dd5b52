"""Takes definitions out of a notebook, or out of a script whose top level must not run on a worker.

Whole cells may load data or run for hours. The result has only the functions and classes that are needed, the imports
that they use, and variables with simple values such as N = 100, as they are now."""

from __future__ import annotations

import __future__
import ast
import inspect
import linecache
import re
import sys
import types
from typing import Any, Iterable, Iterator, NamedTuple, Sequence

from .._base.errors import REASONS
from .._base.module_names import NoSource
from .._base.notices import tell
from .._base.secret_names import SECRET_NAME
from .._source.digests import Uses, local_names
from .._source.hints import is_alias
from .._source.sources import UNSET, Cell, Part, Scope, cells_of, header_in, imports_in
from .._source.statements import (
    DEFINITIONS, FUNCTIONS, Chain, bound_by, called, chain_of, chains_in, changed_by, configures, first_line, run_now,
)
from . import hooks
from .classifier import has_hidden_parts
from .reach import Reach, attributes_of, closure_of, is_builtin_of_shell
from .values import is_namespace, literal, reference_to, secret_in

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
        self.nodes: dict[str, ast.stmt] = {}  # the statements that define some of them
        self.literals: dict[str, str] = {}  # those of them that are simple values, with their text
        self.absent: dict[str, str] = {}  # variables that calls must bring, with the definition that uses them
        self.needed: set[str] = set()  # the variables that definitions read while they run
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
        if is_builtin_of_shell(name, value):
            return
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
        self.nodes[name] = node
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
            value = vars(cls).get(member)
            if home is None and isinstance(value, types.FunctionType) and has_hidden_parts(value):
                continue  # it is proved or sent, like a variable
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
                if not is_own or all(callable(item) for _, item in kept):  # calls bring the data in a closure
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
        # An Executor sends a function by value, and without any source also a class.
        needs_source = self.all_values or self.cells and not isinstance(value, types.FunctionType)
        if is_here and "<" not in getattr(value, "__qualname__", "<") and needs_source:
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
        is_cache = called(made) == "Memory" and type(value).__module__ == "joblib.memory"  # it decorates functions
        return is_wrapper or is_cache or called(made) in FACTORIES and is_made and not isinstance(value, re.Pattern)
    return made is not None and (is_alias(value) or type(value).__module__ in ("typing", "types") and not codes
                                 and type(value) is not types.SimpleNamespace)


def hinted_names(node: ast.stmt) -> set[str]:
    """Returns the words in annotations that are written as strings."""
    hints = [getattr(inner, field, None) for inner in ast.walk(node) for field in ("annotation", "returns")]
    texts = [inner.value for hint in hints if hint for inner in ast.walk(hint) if isinstance(inner, ast.Constant)]
    return {word for text in texts if isinstance(text, str) for word in re.findall(r"\w+", text)}


# ---- The script of a @task in a notebook or an interactive session ----

DURATIONS = ("timeout", "expires", "deadline", "lost_after", "cache")  # a spec has these options in nanoseconds


def task_statement(function: str, name: str | None, spec: dict[str, Any]) -> str:
    """Returns a line that does what task(function) has done in a notebook. The cluster keeps the script, and workers of
    any release run it, so it uses only the public decorator."""
    options = {key: repr(value) for key, value in {**spec, "name": name}.items() if value is not None}
    options.update({key: '"%dns"' % spec[key] if spec[key] >= 0 else "True" for key in DURATIONS if key in spec})
    if "retry_on" in spec:  # the cluster knows an exception only by its name
        stand_in = '__import__("types").new_class(%r, (Exception,))'
        options["retry_on"] = "[%s]" % ", ".join(("%r" if x in REASONS else stand_in) % x for x in spec["retry_on"])
    arguments = ", ".join([function, *map("=".join, options.items())])
    return 'if not hasattr(%s, "remote"): __import__("pytasks").task(%s)' % (function, arguments)


class Notebook:
    """The parts of the cells that a function needs."""

    def __init__(self, fn: Any, options: tuple[str | None, dict[str, Any]]) -> None:
        """options are the name and the spec of its task."""
        self.scope: Scope = fn.__globals__
        self.cell_count = len(self.scope.get("In", ()))
        cells = cells_of(self.scope)
        self.definitions = found = Definitions(self.scope, cells, all_values=True)
        place = found.find(fn.__name__, fn)
        if place is None:
            raise no_source(fn.__name__)
        found.done.add(fn.__name__)
        found.sources[fn.__name__] = self.scope.get(fn.__name__, UNSET)
        found.add_statement(*place, fn.__name__)
        if not any("task" in ast.dump(item) for item in getattr(place[1], "decorator_list", ())):  # as in task(fn)
            found.write(task_statement(fn.__name__, *options))
        own_hooks = hooks.defined_in(self.scope, hooks.start_hooks + hooks.task_hooks)
        found.add((hook.__name__,) for hook in own_hooks)
        self.reach = Reach(lambda scope: scope is self.scope, self.scope)
        self.reach.add([fn, *own_hooks])
        used = [variable for variable in self.reach.variables.values() if variable.scope is self.scope]
        found.add(variable.path[:1] for variable in used)  # such as the class of a value
        for cell in cells:
            found.add_registrations(cell.body, cell, self.reach)
        self.source = found.text(header_in(cell.text for cell in cells if "In" in self.scope))[0]
        self.sends_values = False  # whether the cluster is known to take settings

    def check_classes(self, error: ValueError) -> None:
        """Raises a better error if a variable cannot be sent because a cell has defined its class again."""
        for variable in self.reach.variables.values():
            if "the variable %s," % variable.name not in str(error):
                continue
            inside = Reach(lambda scope: scope is self.scope, self.scope)
            inside.add([[variable.value]])
            for cls in map(type, inside.seen.values()):
                if cls.__module__ == self.scope["__name__"] and self.scope.get(cls.__name__, cls) is not cls:
                    raise ValueError(
                        "the variable %s holds an object of an earlier definition of the class %s, and a task gets only"
                        " the latest one: create %s again" % (variable.name, cls.__name__, variable.name)
                    ) from None

    def is_outdated(self) -> bool:
        """Reports whether the script must be made again. A loop that changes a value needs no new script for each
        round, because the calls can carry the value."""
        found = self.definitions
        if self.cell_count != len(self.scope.get("In", ())):
            return True
        if any(self.scope.get(name, UNSET) is not value for name, value in found.sources.items()):
            return True
        if self.reach.has_more():
            return True
        if any(callable(self.scope.get(name)) for name in (*found.absent, *found.literals)):
            return True
        names = found.needed & found.literals.keys() if self.sends_values else set(found.literals)
        return any(literal(self.scope.get(name, UNSET)) != found.literals[name] for name in names)


# ---- What a variable was when a definition read it ----

# A worker runs the definition again, but has only the latest values: after S = 2, @scale(S) and S = 10, it would scale
# by 10.

LOOPS = (ast.For, ast.While)


class History:
    """The statements that have run, in their order."""

    def __init__(self, cells: Sequence[Cell], end: int | None) -> None:
        """end is the line that a script has come to."""
        self.steps = [(cell, node) for cell in cells for node in cell.statements if end is None or node.lineno <= end]
        self.index = {id(node): at for at, (_, node) in enumerate(self.steps)}
        self.sets: dict[str, list[int]] = {}
        self.changes: dict[str, list[int]] = {}
        for at, (_, node) in enumerate(self.steps):
            is_block = not isinstance(node, DEFINITIONS) and (hasattr(node, "body") or hasattr(node, "cases"))
            heads = [*getattr(node, "items", ()), getattr(node, "target", ast.Pass())] if is_block else [node]
            for name in set().union(*map(bound_by, heads)):
                self.sets.setdefault(name, []).append(at)
            for name in () if is_block else changed_by(node):
                self.changes.setdefault(name, []).append(at)

    def is_set_after(self, name: str, node: ast.stmt) -> bool:
        """Reports whether a variable has got another value since a statement. Running a cell again does not count."""
        at, sets = self.index.get(id(node), len(self.steps)), self.sets.get(name, [])
        earlier = [self.steps[other][1] for other in sets if other < at]
        if not earlier or sets[-1] <= at:
            return False
        last = self.steps[sets[-1]][1]
        if isinstance(last, (ast.Import, ast.ImportFrom)) and isinstance(earlier[-1], (ast.Import, ast.ImportFrom)):
            return False
        return isinstance(last, ast.AugAssign) or ast.dump(last) != ast.dump(earlier[-1])

    def is_changed_after(self, name: str, node: ast.stmt) -> bool:
        return self.changes.get(name, [-1])[-1] > self.index.get(id(node), len(self.steps))

    def maker(self, name: str, node: ast.stmt) -> ast.stmt | None:
        """Returns the statement that gave a variable the value that another statement read, if that is certain, and
        if it gives the same value at any time."""
        at = self.index.get(id(node), -1)
        earlier = [other for other in self.sets.get(name, ()) if other < at]
        if not earlier:
            return None
        cell, found = self.steps[earlier[-1]]
        for home, block in self.steps:
            if hasattr(block, "body") and not isinstance(block, DEFINITIONS):
                has_maker = home is cell and contains(block, found)
                has_reader = home is self.steps[at][0] and contains(block, node)
                if has_maker and not has_reader:
                    return None
                if has_reader and not has_maker and isinstance(block, LOOPS) and name in bound_by(block):
                    return None
        if isinstance(found, FUNCTIONS):
            return None if found.decorator_list else found
        if not isinstance(found, (ast.Assign, ast.AnnAssign)) or found.value is None or bound_by(found) != {name}:
            return None
        try:
            value = ast.literal_eval(found.value)
        except (ValueError, TypeError, RecursionError):
            return None
        is_plain = all(isinstance(target, ast.Name) for target in getattr(found, "targets", ()))
        is_changed = isinstance(value, (list, dict, set)) and any(
            other > earlier[-1] for other in self.changes.get(name, ())
        )
        return found if is_plain and not is_changed else None


def contains(block: ast.stmt, node: ast.stmt) -> bool:
    return block.lineno <= node.lineno <= (block.end_lineno or 0)


def fixed_parts(node: ast.stmt, value: object) -> list[tuple[ast.AST, object]]:
    """Returns the parts of a definition whose results calls cannot bring, as they do with defaults and the attributes
    of plain classes. Each comes with what it has made."""
    if isinstance(node, FUNCTIONS):
        return [(part, value) for part in node.decorator_list]
    if not isinstance(node, ast.ClassDef):
        return [(node, value)]
    heads = *node.decorator_list, *node.bases, *node.keywords
    parts: list[tuple[ast.AST, object]] = [(part, value) for part in heads]
    is_plain = type(value).__module__ in ("builtins", "abc")
    for inner in node.body:
        if isinstance(inner, DEFINITIONS):
            parts += fixed_parts(inner, getattr(value, "__dict__", {}).get(inner.name))
        elif not is_plain or not isinstance(inner, (ast.Assign, ast.AnnAssign)):
            parts.append((inner, value))
    return parts


# ---- Methods that a class has got after its definition, as with Model.predict = predict in a later cell ----

KINDS = {types.FunctionType: "%s", staticmethod: "staticmethod(%s)", classmethod: "classmethod(%s)"}


class Patch(NamedTuple):
    """How a worker gets a member. Without a cell, there is no way. Without a node, the member was deleted."""

    name: str
    cell: Cell | None = None
    node: ast.stmt | None = None  # an assignment to the member, or the definition of its function
    form: str = ""  # for a definition: the expression that makes the member of the function


def patches_of(cls: type, cell: Cell, node: ast.ClassDef, history: History, scope: Scope) -> Iterator[Patch]:
    """Yields the methods of a class that its definition does not give it. Other values are variables: see reach.py."""
    later = list(assignments(history, node, cls, scope))
    for name, member in list(vars(cls).items()):
        if not hasattr(type(member), "__get__"):
            continue
        fn, sets = function_in(member), [patch for patch in later if patch.name == name]
        code = fn.__code__ if is_function_of(fn, scope) else None
        if code is not None and defines(cell, node, code) and (name == code.co_name or not sets):
            continue
        if not sets and (code is None or code.co_filename == "<string>" or is_assigned(name, node)):
            continue
        homes = [
            Patch(name, home, step, KINDS[type(member)]) for home, step in history.steps
            if code and type(member) in KINDS and getattr(step, "name", "") == code.co_name
            and not getattr(step, "decorator_list") and first_line(step) == code.co_firstlineno
            and defines(home, step, code)
        ]
        homes += [patch for patch in sets if code and defines(patch.cell, patch.node, code)]
        if homes and not (fn.__closure__ or len(sets) > 1 and not homes[-1].form and reads(homes[-1])):
            yield homes[-1]
        elif len(sets) == 1 and is_repeatable(sets[0], history):
            yield sets[0]
        elif sets or not node.decorator_list and len(cls.__mro__) == 2 and type(cls) is type:
            yield Patch(name)  # otherwise a decorator or a base class may have added it
    for inner in node.body:
        if isinstance(inner, ast.FunctionDef) and inner.name not in vars(cls) and is_deleted(inner.name, history):
            yield Patch(inner.name, cell)


def assignments(history: History, node: ast.stmt, cls: type, scope: Scope) -> Iterator[Patch]:
    """Yields the statements after the definition of a class that set one of its members."""
    for cell, step in history.steps[history.index.get(id(node), len(history.steps)) + 1:]:
        owner: object = None
        name: object = None
        if type(step) is ast.Assign and len(step.targets) == 1 and isinstance(step.targets[0], ast.Attribute):
            owner, name = step.targets[0].value, step.targets[0].attr
        elif isinstance(step, ast.Expr) and isinstance(step.value, ast.Call) and len(step.value.args) == 3:
            if getattr(step.value.func, "id", "") == "setattr":
                owner, name = step.value.args[0], getattr(step.value.args[1], "value", None)
        if isinstance(name, str) and scope.get(getattr(owner, "id", "")) is cls:
            yield Patch(name, cell, step)


def is_assigned(name: str, node: ast.ClassDef) -> bool:
    """Reports whether the body of a class sets a member to something other than a plain function of its own."""
    return any(name in bound_by(inner) and getattr(inner, "decorator_list", True) for inner in node.body)


def is_deleted(name: str, history: History) -> bool:
    targets = [target for _, step in history.steps if isinstance(step, ast.Delete) for target in step.targets]
    return any(getattr(target, "attr", "") == name for target in targets)


def reads(patch: Patch) -> bool:
    """Reports whether an assignment builds on the value that it replaces."""
    return patch.node is not None and any(
        isinstance(part, ast.Attribute) and part.attr == patch.name and isinstance(part.ctx, ast.Load)
        for part in ast.walk(patch.node)
    )


def is_repeatable(patch: Patch, history: History) -> bool:
    """Reports whether a statement is outside of blocks, and the names in it still mean the same."""
    if patch.cell is None or patch.node is None or patch.node not in patch.cell.body:
        return False
    names = {part.id for part in ast.walk(patch.node) if isinstance(part, ast.Name)}
    return not any(history.is_set_after(name, patch.node) for name in names)


def function_in(member: object) -> Any:
    """Returns the function in a static method, a class method or a property, and any other member as it is."""
    if issubclass(type(member), (staticmethod, classmethod)):
        return getattr(member, "__func__")
    return getattr(member, "fget") if issubclass(type(member), property) else member


def is_function_of(value: Any, scope: Scope) -> bool:
    return issubclass(type(value), types.FunctionType) and value.__globals__ is scope


def has_own_methods(cls: type, scope: Scope) -> bool:
    """Reports whether a class still has a method from its body, by which its definition can be recognized."""
    functions = [function_in(member) for member in vars(cls).values()]
    functions = [attributes_of(fn).get("__wrapped__", fn) for fn in functions]
    return any(
        is_function_of(fn, scope) and fn.__code__.co_filename != "<string>"
        and fn.__qualname__.startswith(cls.__qualname__ + ".") for fn in functions
    )


def defines(cell: Cell | None, node: ast.AST | None, code: types.CodeType) -> bool:
    """Reports whether a node has the function or lambda with some code. A notebook may have several with one name."""
    if cell is None or node is None:
        return False
    parts: list[Any] = [part for part in ast.walk(node) if isinstance(part, (*FUNCTIONS, ast.Lambda))]
    places = {(getattr(part, "name", "<lambda>"), first_line(part)) for part in parts}
    if (code.co_name, code.co_firstlineno) not in places:
        return False
    known = "".join(linecache.getlines(code.co_filename)) if cell.label else ""
    return not known or known.strip() == cell.text.strip()
