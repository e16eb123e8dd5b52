"""Finds the code of a script that a call of a named run can reach.

It is the analysis of digests.py, on the caller's machine. Programs keep their plots and their command line beside the
work, so it knows more libraries and more kinds of definitions, and which dynamic code cannot see comments."""

from __future__ import annotations

import ast
import copy
from typing import Any, Iterable, Iterator, Mapping, NamedTuple

from .digests import MODULES, Files, Pack, Part, Sight, module_sight, sight_of
from .statements import DEFINITIONS, STATELESS, bound_by, chain_of, run_now

KNOWN = {**MODULES, **dict.fromkeys("""
    PIL argparse click cv2 h5py jax joblib lightgbm matplotlib networkx numba polars pyarrow seaborn skimage sklearn
    torch tqdm xarray xgboost sys.argv sys.path warnings.catch_warnings pytasks.Executor pytasks.Pool pytasks.connect
    pytasks.joblib_backend pytasks.run
""".split(), Sight.NAMES)}
WRAPPERS = STATELESS | {"argument", "cache", "command", "field", "jit", "lru_cache", "njit", "option"}
# These give Sight.SOURCE, but do not show the text of a file. With anything else that does, comments count.
BLIND = frozenset("""
    __dict__ __import__ __subclasses__ attrgetter delattr dir eval exec getattr getEffectiveLevel globals hasattr
    isEnabledFor lineno locals methodcaller pathname popen setattr system vars
""".split())
BLIND_MODULES = {**KNOWN, **dict.fromkeys(
    "ctypes gc importlib.import_module inspect.signature subprocess sys.modules timeit warnings".split(), Sight.CODE,
)}
PYTHONS = frozenset(("py", "python", "python3"))  # a command with these words may run the main block
TO_FOLDER = frozenset(("dirname", "parent", "parents", "with_name"))


class Archive(Files):
    """The Python files of a script, in memory."""

    def __init__(self, contents: Mapping[str, bytes]) -> None:
        self.contents = contents
        self.paths = self.sources = sorted(path for path in contents if path.endswith(".py"))
        self.imported = set(self.paths)

    def is_outside(self, name: str) -> bool:
        return False

    def read(self, path: str) -> bytes:
        return self.contents[path]

    def parse(self, path: str) -> ast.Module | None:
        """Gives each import a statement of its own, and hides the uses of __file__ that only find its folder."""
        tree = super().parse(path)
        if tree is not None:
            tree.body = [one for node in tree.body for one in single_imports(node)]
            for node in ast.walk(tree):
                if getattr(getattr(node, "func", node), "attr", "") in TO_FOLDER:
                    for inner in ast.walk(node):
                        if isinstance(inner, ast.Name) and inner.id == "__file__":
                            inner.id = "<folder>"
        return tree

    def hash(self, parsed: Iterable[str]) -> tuple[bytes, bytes]:
        return b"", b""


def single_imports(node: Any) -> list[ast.stmt]:
    if isinstance(node, (ast.Import, ast.ImportFrom)):
        return [type(node)(**{**vars(node), "names": [alias]}) for alias in node.names]
    return [node]


class Reached(NamedTuple):
    code: list[tuple[str, bytes]]  # a name for the user and a digest for each piece, in the order of the source
    modules: set[str]  # that it may import
    texts: set[str]  # the strings in the definitions that it names
    is_dynamic: bool  # it may use any definition or variable
    names: set[str]  # in the definitions that it leads to, without the code that always counts


class Reachable(Pack):
    """The code of a script, in parts."""

    known = KNOWN

    def __init__(self, contents: Mapping[str, bytes], script: str) -> None:
        super().__init__(Archive(contents), "", script)
        for part in self.parts:
            part.node = self.definitions.without_options(part.node) if isinstance(part.node, ast.stmt) else part.node

    def split(self, part: Part) -> tuple[str, list[ast.AST]]:
        node = part.node
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            (name, source), = part.uses.imports
            is_known = source in ("sys", "pytasks") or module_sight(source, KNOWN) == Sight.NAMES
            return name if is_known and name != "*" and not source.startswith("__future__") else "", []
        if isinstance(node, DEFINITIONS) and "__" not in node.name and all(map(self.only_defines, run_now(node))):
            return node.name, []
        return super().split(part)

    def only_defines(self, node: ast.AST) -> bool:
        """Reports whether a node of a def or class changes nothing else. A base class may keep a registry."""
        if isinstance(node, ast.ClassDef) and (node.bases or node.keywords):
            return False
        if isinstance(node, (ast.Attribute, ast.Subscript)):
            return isinstance(node.ctx, ast.Load) and self.definitions.is_inert(node, is_hint=True)
        calls: Any = [node] if isinstance(node, ast.Call) else getattr(node, "decorator_list", [])
        return not isinstance(node, (ast.AugAssign, ast.Global, ast.Import, ast.ImportFrom, ast.NamedExpr)) and all(
            self.definitions.is_foreign(called) and chain_of(called)[-1] in WRAPPERS
            for called in (getattr(call, "func", call) for call in calls)
        )

    def types(self) -> set[str]:
        """Returns the names of its classes and imports, which a value may need without any code that names them."""
        return {part.name for part in self.parts if isinstance(part.node, (ast.ClassDef, ast.Import, ast.ImportFrom))}

    def reached_from(self, names: set[str], outline: str) -> Reached:
        """outline is code that uses the same names as the functions that travel without source."""
        start = Part("", ast.parse(outline))
        start.sight = self.sight(start)
        reached = self.reach(names | start.uses.names, self.always)
        parts = [part for part in self.parts if part.name in reached]
        used = [start, *(part for part in parts if names & bound_by(part.node))]
        nodes = (node for part in used for node in ast.walk(part.node))
        texts = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
        called = self.reach(names | start.uses.names, set())
        named = {name for part in (*used, *(one for one in parts if one.name in called)) for name in part.uses.names}
        dynamic = [part for part in (start, *parts) if part.sight > Sight.NAMES]
        parts = self.parts if dynamic else parts
        code = list(self.describe(parts, with_docs=bool(dynamic)))
        if any(map(self.sees_text, (start, *parts))) or self.unread or not texts.isdisjoint(self.files.paths):
            code += [("the text of " + path, self.files.read(path)) for path in self.files.paths]
        modules = {source for part in (start, *parts) for _, source in part.uses.imports}
        return Reached(code, modules.union(*(part.uses.words for part in dynamic)), texts, bool(dynamic), named)

    def sees_text(self, part: Part) -> bool:
        if part.sight < Sight.SOURCE:
            return False
        uses = copy.copy(part.uses)
        vars(uses).update({name: names - BLIND for name, names in vars(uses).items() if isinstance(names, set)})
        sight = sight_of(uses, self.names.imported, self.names.modules, BLIND_MODULES)
        return sight == Sight.SOURCE or not PYTHONS.isdisjoint(uses.names)

    def describe(self, parts: list[Part], with_docs: bool) -> Iterator[tuple[str, bytes]]:
        for part in parts:
            node: Any = part.node
            label = "the top level of " + part.path
            if isinstance(node, DEFINITIONS):
                label = "the %s %s" % ("class" if isinstance(node, ast.ClassDef) else "function", node.name)
            elif isinstance(node, (ast.Assign, ast.AnnAssign)) and bound_by(node):
                label = "the global " + min(bound_by(node))
            yield label, ascii(part.path).encode() + part.hash(with_docs)
        if with_docs:
            yield "the docstring of a module", self.docs
