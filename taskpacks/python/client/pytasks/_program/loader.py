"""Imports the files of a script on a worker, if the client has left instructions for them in the manifest.

Some statements work only on the caller's machine, such as parse_args() with a required option. If one of these fails,
the import continues, and its variables are Missing until a call brings the caller's values."""

from __future__ import annotations

import __future__
import ast
import linecache
import re
import sys
import types
from importlib.machinery import SourceFileLoader
from importlib.util import decode_source
from typing import Any, Iterator

from .._base import runtime
from .._source.statements import FUNCTIONS, bound_by, changed_by, first_line, has_docstring, same_scope


class Missing:
    """Stands for a value that the worker does not have. During the import, it passes for anything that is merely
    handed on, as in def f(n=flags.n). Any other use raises an error that says why the value is missing."""

    def __init__(self, reason: str, cause: BaseException | None = None, is_told: bool = False) -> None:
        """With is_told, the caller hears of a use even if the call catches the error."""
        vars(self).update(_reason=reason, _cause=cause, _is_told=is_told)

    def _fail(self, *args: object, **kwargs: object) -> Any:
        runtime.notices.update([vars(self)["_reason"]] if vars(self)["_is_told"] else [])
        raise RuntimeError(vars(self)["_reason"]) from vars(self)["_cause"]

    def _pass(self, *args: object, **kwargs: object) -> Any:
        return self if runtime.runtime.importing else self._fail()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") and name != "__version__":  # Python and libraries probe for the others
            raise AttributeError(name)
        return self._pass()

    def __repr__(self) -> str:
        return "..." if runtime.runtime.importing else str(self._fail())


for _name in "add sub mul truediv floordiv mod pow matmul and or".split():
    setattr(Missing, "__%s__" % _name, Missing._pass)
    setattr(Missing, "__r%s__" % _name, Missing._pass)
for _name in "call getitem setitem setattr neg".split():
    setattr(Missing, "__%s__" % _name, Missing._pass)
for _name in "bool str format int float index len iter contains eq ne lt le gt ge enter fspath reduce_ex array".split():
    setattr(Missing, "__%s__" % _name, Missing._fail)
for _name in "exit mro_entries next reversed delitem abs round bytes await aiter aenter aexit".split():
    setattr(Missing, "__%s__" % _name, Missing._fail)


class Loader(SourceFileLoader):
    """Runs a file statement by statement."""

    def __init__(self, name: str, path: str, shown: str, plan: dict[str, Any]) -> None:
        """shown is the path for messages. plan may have these keys:

        optional: the first lines of the statements that may fail, or true for all
        reads:    true if a statement that sets a variable may also fail, as for want of a file; calls bring the value
        absent:   variables that the file uses, but does not set
        places:   where the parts of the file are from: see Definitions.text"""
        super().__init__(name, path)
        self.shown, self.plan = shown, plan

    def exec_module(self, module: types.ModuleType) -> None:
        scope, optional = vars(module), self.plan.get("optional", ())
        for name in self.plan.get("absent", ()):
            scope[name] = Missing("%s is a variable of the program that has sent %s, and this call lacks its value" % (
                name, self.shown,
            ))
        for line, node, code in self.statements():
            try:
                exec(code, scope)
            except (Exception, SystemExit) as err:
                if optional is not True and line not in optional and not ("reads" in self.plan and makes_data(node)):
                    raise
                if isinstance(node, FUNCTIONS) and self.define_without_defaults(node, code, scope, err):
                    continue
                if optional is not True and isinstance(node, FUNCTIONS) and node.decorator_list:
                    raise  # it may be a task, and "there is no such task" would not say why
                self.leave_out(node, scope, err)
                if isinstance(err, SystemExit):  # argparse has printed an error
                    print("pytasks: the worker skips line %d of %s" % (node.lineno, self.shown), file=sys.stderr)

    def statements(self) -> Iterator[tuple[int, ast.stmt, types.CodeType]]:
        """Yields each statement with its line in the file, and its code."""
        text = decode_source(self.get_data(self.path))
        tree, flags = ast.parse(text, self.path), 0
        lines = [line + "\n" for line in text.split("\n")]
        original = list(lines)
        for index, node in enumerate(tree.body):
            if isinstance(node, ast.ImportFrom) and node.module == "__future__":
                flags |= sum(getattr(__future__, alias.name).compiler_flag for alias in node.names)
            if has_docstring(ast.Module([node], [])) and index > 0:
                continue
            line = first_line(node)
            for start, count, label, origin in self.plan.get("places", ()):
                if label == "" and start <= (node.end_lineno or 0) < start + count:  # for cells, see name_cells
                    ast.increment_lineno(node, origin - start)
                    node.lineno = max(node.lineno, 1)  # of the line "if True:" before a piece
                    original += ["\n"] * (origin - 1 + count - len(original))
                    original[origin - 1:origin - 1 + count] = lines[start - 1:start - 1 + count]
                    linecache.cache[self.path] = 0, None, original, self.path
                    break
            yield line, node, compile(ast.Module([node], []), self.path, "exec", flags, dont_inherit=True)

    def define_without_defaults(
        self, node: ast.FunctionDef | ast.AsyncFunctionDef, code: types.CodeType, scope: dict[str, Any],
        err: BaseException,
    ) -> bool:
        """Defines a function whose defaults cannot be computed. Calls bring them. Returns False if that fails, too."""
        def replace(default: Any) -> Any:
            if default is None or isinstance(default, ast.Constant):
                return default
            return ast.copy_location(ast.Name("_pytasks_missing", ast.Load()), default)

        scope["_pytasks_missing"] = self.missing("a default of " + node.name, node, err)
        node.args.defaults = list(map(replace, node.args.defaults))
        node.args.kw_defaults = list(map(replace, node.args.kw_defaults))
        flags = code.co_flags & __future__.annotations.compiler_flag
        try:
            exec(compile(ast.Module([node], []), code.co_filename, "exec", flags, dont_inherit=True), scope)
        except Exception:
            return False
        finally:
            del scope["_pytasks_missing"]
        return True

    def leave_out(self, node: ast.stmt, scope: dict[str, Any], err: BaseException) -> None:
        """Marks the variables that a failed statement should have set or changed."""
        changed = {name for name in changed_by(node) & scope.keys() if is_data(scope[name])}
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            names = bound_by(node) - scope.keys()  # in "import a, b", a may have worked
        else:
            names = bound_by(node) | changed
        scope.update({name: self.missing(name, node, err) for name in names})

    def missing(self, name: str, node: ast.stmt, err: BaseException) -> Missing:
        cause = err.__cause__ if isinstance(err, RuntimeError) and err.__cause__ else err
        return Missing("the cluster has no value for %s, because line %d of %s failed there: %s: %s" % (
            name, node.lineno, self.shown, type(cause).__name__, cause,
        ), cause)


def name_cells(traceback: str, file: str, places: list[list[Any]]) -> str:
    """Returns a traceback with the notebook's cells in place of its script. The code itself must keep the script as its
    file, because numba's cache and others need a real one."""
    def place_of(match: re.Match[str]) -> str:
        for start, count, label, origin in places:
            if label and start <= int(match[1]) < start + count:
                return 'File "%s", line %d' % (label, int(match[1]) + origin - start)
        return match[0]

    return re.sub(r'File "%s", line (\d+)' % re.escape(file), place_of, traceback)


def makes_data(node: ast.stmt) -> bool:
    is_import = any(isinstance(inner, (ast.Import, ast.ImportFrom)) for inner in same_scope(node))
    return not is_import and bool(bound_by(node) | changed_by(node))


def is_data(value: object) -> bool:
    return not isinstance(value, (types.ModuleType, type, types.FunctionType)) and type(value).__module__ != "logging"


class LeftOut:
    """Says why the client has not sent a module. It is the last entry of sys.meta_path, so a node that has the module
    uses its own."""

    def __init__(self, reasons: dict[str, str]) -> None:
        self.reasons = reasons

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name in self.reasons:
            raise ModuleNotFoundError("No module named %r: %s" % (name, self.reasons[name]), name=name)
