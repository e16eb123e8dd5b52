"""Gives the modules of a worker the variables of the caller: the state of an Executor, or the settings of a @task."""

from __future__ import annotations

import contextvars
import functools
import json
import os
import sys
import types

from .._base.module_names import module_for
from . import options

TYPE_CHECKING = False
if TYPE_CHECKING:
    import ast
    from typing import Any, Callable, Sequence

    from .plots import WorkerPlots

UNSET = object()
CURRENT, CACHED, MEMO = "<current>", "<result>", "<results>"  # see statements.py
MAX_KEPT = 16  # how many layers a worker keeps that the current call does not use


class Layer:
    """Values that lie over those of the import. Taking them off keeps what the calls have made of them, so a counter
    or a random generator continues when they are put on again."""

    def __init__(self) -> None:
        self.entries: list[tuple[object, Sequence[str], object]] = []  # each has the value that is not in place now

    def set(self, owner: object, path: Sequence[str], value: object) -> None:
        self.entries.append((owner, path, put(owner, path, value)))

    def swap(self) -> None:
        """Takes the values off, or puts them on again."""
        self.entries = [(owner, path, put(owner, path, value)) for owner, path, value in reversed(self.entries)]

    def run(self, scope: dict[str, Any], node: ast.stmt) -> None:
        """Runs a statement of a module again."""
        import ast

        from .._source.statements import bound_by

        for name in bound_by(node) - {"*"}:
            self.entries.append((scope, [name], scope.get(name, UNSET)))
        feature = scope.get("annotations")  # from __future__
        flags = getattr(feature, "compiler_flag", 0) if type(feature).__module__ == "__future__" else 0
        exec(compile(ast.Module([node], []), scope["__file__"], "exec", flags, dont_inherit=True), scope)


class Variables:
    """The variables that calls have set in this worker."""

    def __init__(self, after_import: Callable[[str, Callable[[Any], None]], None]) -> None:
        """after_import calls a function with a module, now or as soon as that is imported."""
        self.after_import = after_import
        self.plots: WorkerPlots | None = None  # from the first call that has settings of matplotlib
        self.environment: dict[str, str] = {}  # of an Executor
        self.argv: list[str] | None = None  # the same
        self.context: dict[contextvars.ContextVar[Any], object] = {}  # the same; each call has a new context
        self.options: dict[str, Any] = {}  # what the options of libraries were before the caller's
        self.has_state = False
        self.layers: dict[object, Layer] = {}  # by what they were made of, the last used last
        self.active: list[Layer] = []

    def apply(self, state: dict[str, dict[str, Any]]) -> None:
        """Sets the variables of a Program. They stay, because the worker serves only that Executor."""
        from .. import stored

        before = contextvars.copy_context()
        for module, values in state.items():
            for name, value in values.items():
                if module in stored.OPTIONS.values():
                    self.set_options(json.loads(value))
                elif module == "sys":
                    sys.argv[:] = value  # the program may have imported the list by its name
                elif module:
                    owner, path = module_for(module, load=True), name.split(".")
                    if type(value).__module__ == "pytasks._program.expected":
                        value = value.settle(functools.partial(functools.reduce, get, path, owner), put)
                    put(owner, path, value)
                elif value is not None:
                    self.environment[name] = value
                elif self.environment.pop(name, None) is not None:
                    os.environ.pop(name, None)
        follow_objects()
        now = contextvars.copy_context()
        self.context.update({name: value for name, value in now.items() if before.get(name, UNSET) is not value})
        os.environ.update(self.environment)
        self.argv = state.get("sys", {}).get("argv", self.argv)
        if not self.has_state:
            self.has_state = True
            seed_again()

    def set_options(self, values: dict[str, Any]) -> None:
        before, self.options = self.options, {}
        options.apply(before)
        self.options = options.apply(values)
        if self.plots is None and "matplotlib" in values:
            from .plots import WorkerPlots

            self.plots = WorkerPlots(self.after_import)
        if self.plots is not None:
            self.plots.set(values.get("matplotlib"))

    def prepare(self, settings: Any) -> None:
        """Runs before each call. settings is its argument $settings, or None: see settings.py."""
        os.environ.update(self.environment)  # the worker has restored its own after the last call
        if self.argv is not None:
            sys.argv[:] = self.argv
        for variable, value in self.context.items():
            variable.set(value)
        if (self.options or self.plots) and not self.has_state:
            self.set_options({})
        while self.active:
            self.active.pop().swap()
        while len(self.layers) > MAX_KEPT + sum(len((settings or {}).get(kind, ())) for kind in ("values", "expected")):
            del self.layers[next(iter(self.layers))]
        if settings is None:
            return
        if "argv" in settings:
            sys.argv = [sys.argv[0], *settings["argv"]]  # the worker restores it after the call
        values = settings.get("values", {})
        members = [key for key in values if "." in key.partition(":")[2]]
        for key in values.keys() - members:
            self.set_value(key, values[key])
        if "again" in settings:
            self.run_again(settings["again"])
        for key, fields in settings.get("expected", {}).items():
            self.settle(key, fields, settings.get("again", {}).get("id"))
        for key in members:
            module, _, name = key.partition(":")
            if name.endswith(CURRENT):  # it ends with the context of the call
                put(module_for(module, load=True), name.split("."), unpack(values[key]))
            else:
                self.set_value(key, values[key])
        for view in settings.get("views", ()):
            self.join(view, values)
        follow_objects()
        if "options" in settings:
            self.set_options(settings["options"])

    def enter(self, key: object) -> Layer | None:
        """Puts a layer on. It returns the layer if that is new, and must be filled."""
        layer = self.layers.pop(key, None)
        self.active.append(layer or Layer())
        if layer is None:
            return self.active[-1]
        layer.swap()
        self.layers[key] = layer
        return None

    def set_value(self, key: str, packed: dict[str, Any]) -> None:
        known = key, packed["id"], os.environ.get(packed.get("variable", ""))
        layer = self.enter(known)
        if layer is not None:
            module, _, name = key.partition(":")
            owner, path = module_for(module, load=True), name.split(".")
            own = functools.reduce(get, path, owner)
            value = unpack(packed, own)
            if not can_stay(own, value):
                layer.set(owner, path, value)
            self.layers[known] = layer

    def settle(self, key: str, packed: dict[str, Any], again: object) -> None:
        """packed has the fields of an Expected. again is the id of the statements that have run again."""
        known = key, packed["id"], again
        layer = self.enter(known)
        if layer is not None:
            from .expected import Expected

            module, _, name = key.partition(":")
            owner, path = module_for(module, load=True), name.split(".")
            expected = Expected._make([*packed["fields"], unpack(packed) if "value" in packed else None])
            layer.set(owner, path, expected.settle(functools.partial(functools.reduce, get, path, owner), layer.set))
            self.layers[known] = layer

    def join(self, view: dict[str, Any], values: dict[str, Any]) -> None:
        """Lets some arrays share memory, as they do in the caller."""
        known = json.dumps(view), *(values[key]["id"] for key in view["arrays"])
        layer = self.enter(known)
        if layer is not None:
            from .views import joined

            places = [(unpack(values[key]), offset, strides) for key, (offset, strides) in view["arrays"].items()]
            for key, array in zip(view["arrays"], joined(view["size"], places)):
                module, _, name = key.partition(":")
                layer.set(module_for(module, load=True), name.split("."), array)
            self.layers[known] = layer

    def run_again(self, again: dict[str, Any]) -> None:
        key = again["id"], *map(os.environ.get, again["secrets"])
        layer = self.enter(key)
        if layer is None:
            return
        argv, environment = sys.argv, dict(os.environ)
        sys.argv = [argv[0], *again["argv"]]
        os.environ.update(again["environment"])
        try:
            for module, digest in again["statements"]:
                scope = vars(module_for(module, load=True))
                layer.run(scope, find_statement(scope["__file__"], digest))
        finally:
            sys.argv = argv
            for name in again["environment"]:
                os.environ.pop(name, None)
                os.environ.update({name: environment[name]} if name in environment else {})
        self.layers[key] = layer

    def use_secrets(self, statements: Sequence[tuple[dict[str, Any], ast.stmt]], names: Sequence[str]) -> None:
        """Runs the statements from origins.statements_for, with the environment of the running call."""
        key = id(statements), *map(os.environ.get, names), *map(id, self.active)
        layer = self.enter(key)
        if layer is not None:
            for scope, node in statements:
                layer.run(scope, node)
            self.layers[key] = layer


def statements_with(names: Sequence[str], fn: object, modules: Any) -> list[tuple[dict[str, Any], ast.stmt]]:
    """Returns what origins.statements_for does. It first looks whether a file of the pack may read one of the variables
    outside of a function, because few do. modules is a _pytasks_runner.base.modules.Modules."""
    for path in sorted(modules.imported() - {""}):
        with open(os.path.join(modules.folder, path), "rb") as file:
            lines = file.read().splitlines()
        is_in_function = False
        for line in lines:
            if line[:1].isalpha():
                is_in_function = line.startswith((b"def ", b"async def "))
            is_named = any(name.encode() in line for name in names) and b"secrets" not in line
            if is_named and not is_in_function:
                from .origins import statements_for

                return statements_for(fn, names, modules.contains)
    return []


def make_task(*arguments: Any) -> None:
    """The scripts of notebooks from release 0.3.0 import this function from this file."""
    from .. import stored

    stored.find("make_task")(*arguments)


def seed_again() -> None:
    """Keeps workers from drawing the same numbers because the import has seeded a global generator."""
    for name in "random", "numpy.random":
        seed = getattr(sys.modules.get(name), "seed", None)
        if seed is not None:
            seed()


def find_statement(file: str, digest: str) -> ast.stmt:
    import ast

    from .._source.statements import statements, tree_hash

    with open(file, "rb") as source:
        for node in statements(ast.parse(source.read(), file).body):
            if tree_hash(node, False).hex().startswith(digest):
                return node
    raise RuntimeError("the settings of this task do not fit this version of %s: call it again from the program" % (
        os.path.basename(file),
    ))


def unpack(packed: dict[str, Any], old: object = UNSET) -> Any:
    """Reverses settings.Packer.pack. old is the worker's own value, which supplies attributes that were left out."""
    if "value" in packed:
        from .._values.exact import decode

        return decode(packed["value"])
    if "variable" in packed:
        return os.environ[packed["variable"]]
    if "marker" in packed:
        return marker(*packed["marker"])
    if "dict" in packed:
        return {unpack(key): unpack(value) for key, value in packed["dict"]}
    if "list" in packed or "tuple" in packed:
        return list(map(unpack, packed["list"])) if "list" in packed else tuple(map(unpack, packed["tuple"]))
    module, name = packed.get("name") or packed["new"]
    found: Any = functools.reduce(getattr, filter(None, str(name).split(".")), module_for(module, load=True))
    if "name" in packed:
        return found
    value = found.__new__(found)
    if type(old) is found and module in ("argparse", "types", "optparse"):
        vars(value).update(vars(old))
    vars(value).update({key: unpack(item) for key, item in packed["attributes"].items()})
    return value


def can_stay(own: object, value: object) -> bool:
    """Reports whether the import has made what the caller has sent. Other variables may refer to that object."""
    if type(own) is not type(value) or type(value) in (bool, int, float, str, bytes, type(None)):
        return False
    from .comparison import are_equal

    return are_equal(own, value)


def marker(module: str, name: str) -> object:
    """Returns the worker's own object for one from reach.markers_in or nans_in."""
    try:
        found: object = module_for(module, load=True)
    except ImportError:  # then no code here can compare with it
        return float("nan") if name == "nan" else object()
    found = functools.reduce(get, name.split("."), found)
    return found if type(found) in (object, float) and found is not UNSET else object()


def get(owner: Any, step: str) -> Any:
    """Follows one step of a path, as reach.member does. The result is UNSET if there is nothing."""
    if step == CACHED:
        return owner() if hasattr(owner, "cache_info") and owner.cache_info().currsize else UNSET
    if step == MEMO:
        return memos().results_of(owner) if hasattr(owner, "cache_info") else UNSET
    if isinstance(owner, tuple):
        return owner[int(step)] if int(step) < len(owner) else UNSET
    if isinstance(owner, dict):
        return owner.get(step, UNSET)
    if isinstance(owner, (type, types.ModuleType)):
        return vars(owner).get(step, UNSET)
    return getattr(owner, step, UNSET)


def memos() -> Any:
    from . import memos  # few workers need it

    return memos


def follow_objects() -> None:
    if "pytasks._program.memos" in sys.modules:
        memos().follow_objects()


def put(owner: Any, path: Sequence[str], value: object) -> object:
    """Sets the variable at the end of a path, or deletes it for UNSET. Returns what was there."""
    if len(path) == 2 and path[0] == "__defaults__":
        defaults, index = list(owner.__defaults__ or ()), int(path[1])
        defaults += [None] * (index + 1 - len(defaults))
        old, defaults[index] = defaults[index], value
        owner.__defaults__ = tuple(defaults)
        return old
    if path[0] == CURRENT:
        return owner.set(value).old_value
    if path[0] == MEMO:
        return memos().exchange(owner, value, UNSET) if hasattr(owner, "cache_info") else UNSET
    old = get(owner, path[0])
    if path[0] == CACHED:
        if value is not old and hasattr(owner, "cache_info"):
            memos().fill(owner, {((), (), ""): value} if value is not UNSET else {})
        return old
    if len(path) > 1:
        if old is UNSET or type(old).__name__ == "Missing":
            return UNSET  # its definition has failed, and using it says so
        return put(old, path[1:], value)
    if isinstance(owner, dict):
        owner.update({path[0]: value}) if value is not UNSET else owner.pop(path[0], None)
    elif value is not UNSET:
        setattr(owner, path[0], value)
    elif old is not UNSET:
        delattr(owner, path[0])
    return old
