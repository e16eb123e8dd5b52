"""Decides how a worker gets the caller's value of a variable. The value travels, unless something proves that the
worker's import makes the same, or that it is meant to make its own. A name on no list here takes that path.

An Executor and a @task both ask way_of. They differ in how a copy travels, and in their handling of secrets."""

from __future__ import annotations

import ast
import enum
import math
import os
import re
import sys
import threading
import weakref
from types import FunctionType, MethodType, ModuleType
from typing import Any

from .._base import runtime
from .._base.conventions import is_inside
from .._base.notices import tell
from .._source.sources import UNSET, Scope, imports_in, is_own
from .._source.statements import CACHED, DEFINITIONS, FUNCTIONS, MEMO, bound_by, chain_of
from .._transport.features import UPGRADE, has_nodes_below
from . import pickling, state
from .comparison import (
    FULL, MODELS, PLAIN, WEIGHTS, WRAPPERS, Description, databases_in, file_names_of, is_model, is_plain_wrapper,
)
from .expected import Expected, describe_machine, digest_of
from .loader import Missing
from .origins import Origins, in_modules, is_code, part_for
from .reach import Markers, Variable, attributes_of, is_data, may_be_drawn, reduce_singleton
from .values import CLIENTS, TOOLS, is_per_process, is_proxy, is_tool, package_of, parts_of, reference_to, secret_in

LARGE = 1 << 20  # bytes; a value of this size is read again only if the program may have changed it
LEVEL = 6  # from this cluster level on, workers know Expected
LOCKS = {type(make()): make for make in (threading.Lock, threading.RLock)}
PROCESS_LOCKS = ("Lock", "RLock", "Semaphore", "BoundedSemaphore", "AcquirerProxy")
STREAMS = ("stdin", "stdout", "stderr")
INSIDE = "create it inside the function, or in the initializer of a pool"
KEPT = "it belongs to an installed library: pass what you need of it as an argument, or set it inside the function"


class Way(enum.Enum):
    OWN = "the worker keeps what its import has made"
    PROOF = "it does so if a digest shows that the value is equal: see expect"
    COPY = "it gets a copy; if there can be none, this becomes PROOF"


def way_of(variable: Variable, origins: Origins, is_rebound: bool = False) -> Way:
    """is_rebound says that the caller has seen the variable get another object."""
    value: Any = variable.value
    if not origins.is_sent(variable.scope):  # see may_be_drawn
        return Way.OWN if is_proxy(value) or is_per_process(value) else Way.PROOF
    if is_new(variable, origins):
        return Way.PROOF if is_definition(variable) and variable.module not in pickling.without_source else Way.COPY
    if is_proxy(value) or is_per_process(value):
        return Way.OWN
    origin = origins.of_variable(variable)
    is_rebound = is_rebound or origins.is_changed(variable, by_name=True)
    if len(variable.path) == 1 and (is_code(value) or reference_to(value) or is_plain_wrapper(value)):
        is_other = is_rebound or origins.is_defined_again(variable.scope, variable.name)
        if not is_other and not has_hidden_parts(value) and is_fixed(variable.scope, variable.name, origins):
            return Way.OWN
        return Way.COPY if (is_other or origin.is_input) and not is_definition(variable) else Way.PROOF
    if has_metaclass(variable):  # the class has a proof, if it needs one
        return Way.COPY if is_rebound else Way.OWN
    if variable.path[-1] == MEMO and (not value or all(is_tool(one, TOOLS | CLIENTS) for one in value.values())):
        return Way.OWN
    if variable.path[-1] in (CACHED, MEMO):
        return Way.PROOF if models_in(value) else Way.COPY
    if isinstance(value, FunctionType) and isinstance(owner_of(variable), type):  # a method: see reach.is_added
        is_mine = is_own(value.__globals__) or has_hidden_parts(value)
        return Way.PROOF if is_rebound or is_mine and not origins.of_all(variable).is_certain else Way.OWN
    if is_rebound or origin.is_input or is_in_callers_home(variable, origins):
        return Way.COPY
    if len(variable.path) == 1 and (source := origins.source_in_library(variable)):
        return Way.PROOF if may_be_drawn(*source) else Way.OWN
    if origin.machine and origins.of_all(variable).is_certain and not origins.is_changed_in_place(variable):
        return Way.OWN
    is_table = hasattr(type(value), "shape") and not origin.gpu and math.prod(getattr(value, "shape")) > LARGE // 8
    is_loaded_there = is_pretrained(value) and not origins.is_changed(variable)
    return Way.PROOF if origin.machine and not is_table or is_loaded_there else Way.COPY


def is_new(variable: Variable, origins: Origins) -> bool:
    """Reports whether a worker's import leaves a global variable unset."""
    is_global = len(variable.path) == 1 and origins.is_sent(variable.scope)
    return is_global and not origins.makers_of(variable) and not origins.statements_around(variable, by_name=True)


def is_definition(variable: Variable) -> bool:
    """Reports whether a variable has the function or class with its name, so that a pickle would only name it."""
    value = variable.value
    return not is_proxy(value) and reference_to(value) == (variable.module, variable.name)


def has_hidden_parts(code: Any) -> bool:
    """Reports whether a function of the program is more than its definition, as after most decorators."""
    home = (reference_to(code) or ("__main__",))[0]
    while is_plain_wrapper(code):
        code = code.__wrapped__
    if isinstance(code, (type, ModuleType)) or not is_own(attributes_of(sys.modules.get(home))):
        return False
    return not isinstance(code, FunctionType) or bool(code.__closure__)


def is_fixed(scope: Scope, name: str, origins: Origins, depth: int = 0) -> bool:
    """Reports whether every import gives a name the same code. It may still depend on the machine and its packages."""
    def is_sure(node: Any) -> bool:
        if bound_by(node).isdisjoint((name, "*")) or isinstance(node, ast.Import):
            return True
        if isinstance(node, (ast.If, ast.Try, ast.ExceptHandler)):
            blocks = [getattr(node, field, ()) for field in ("body", "handlers", "orelse", "finalbody")]
            is_decided = not isinstance(node, ast.If) or origins.of_parts(scope, [node.test]).is_certain
            return is_decided and all(is_sure(inner) for block in blocks for inner in block)
        if isinstance(node, ast.ImportFrom):
            return all(
                is_fixed(inner, name if alias.name == "*" else alias.name, origins, depth + 1)
                for _, inner, alias in imports_in(node, scope)
                if (alias.asname or alias.name) in (name, "*") and origins.is_sent(inner)
            )
        if isinstance(node, DEFINITIONS):
            return is_made_as_written(scope, node, origins)
        chain = chain_of(node.value) if isinstance(node, ast.Assign) else ()
        if chain:
            home, rest = origins.resolve(scope, chain)
            return is_code(home.get(rest[0], print)) and is_fixed(home, rest[0], origins, depth + 1)
        made = part_for(name, node)
        made = made.value if isinstance(made, ast.Assign) else made
        is_wrapped = isinstance(made, ast.Call) and list(map(chain_of, made.args)) == [(name,)]  # f = task(f)
        return is_wrapped and names_wrapper(scope, made.func) or origins.of_parts(scope, [node]).is_certain

    is_set_elsewhere = origins.statements_around(Variable(scope, (name,), scope.get(name)), by_name=True)
    return depth < 10 and not is_set_elsewhere and all(map(is_sure, origins.source(scope).makers_of(name)))


def is_made_as_written(scope: Scope, node: Any, origins: Origins) -> bool:
    """A decorator may return any function. A library may keep the values from the body of a class anywhere."""
    value = scope.get(node.name, UNSET)
    if is_built(value):
        body = [one for one in node.body if not isinstance(one, FUNCTIONS)]
        origin = origins.of_parts(scope, [*node.decorator_list, *body])
        return not origin.is_input and origin.unknown <= set(map(package_of, (type(value), *value.__mro__)))
    decorators = node.decorator_list if isinstance(node, FUNCTIONS) else []
    for decorator in decorators:  # it may leave a function alone only here
        call = vars(decorator).setdefault("as_call", ast.Call(decorator, [], []))  # Origins needs it to stay
        if not names_wrapper(scope, decorator) and not origins.of_parts(scope, [call]).is_certain:
            return False
    return not node.decorator_list or getattr(value, "__name__", "") == node.name


def names_wrapper(scope: Scope, decorator: ast.expr) -> bool:
    """Reports whether a decorator is like task or lru_cache(8), which leave the results of a function as they are."""
    chain = chain_of(decorator.func if isinstance(decorator, ast.Call) else decorator)
    return bool(chain) and package_of(in_modules(scope.get(chain[0]), chain[1:])) in ("pytasks", *WRAPPERS)


def is_built(cls: Any) -> bool:
    """Reports whether a library has made a class of its body, as for an Enum, a NamedTuple or a model of Django."""
    if not isinstance(cls, type):
        return False
    return issubclass(cls, tuple) or type(cls).__module__ not in ("builtins", "abc", cls.__module__)


def owner_of(variable: Variable) -> Any:
    return Variable(variable.scope, variable.path[:-1], None).read() if len(variable.path) > 1 else None


def has_metaclass(variable: Variable) -> bool:
    """Reports whether a variable is an attribute of a class that a library has built, such as a model."""
    owner = owner_of(variable)
    return is_built(owner) and not issubclass(owner, tuple)


def models_in(value: object) -> list[Any]:
    models = [part for part in parts_of(value) if is_model(part)]
    return [one for model in models for one in (model.modules() if hasattr(type(model), "modules") else [model])]


def is_pretrained(value: object) -> bool:
    return any(package_of(type(model)) in MODELS for model in models_in(value))


def is_in_callers_home(variable: Variable, origins: Origins) -> bool:
    """Reports whether a variable is a path such as expanduser("~/project/data") into a folder that goes along. It must
    travel, so that it matches the paths in arguments: a worker has another home."""
    if not runtime.folders or not isinstance(variable.value, (str, os.PathLike)):
        return False
    return is_sent_along(str(variable.value)) and origins.of_variable(variable).home


def is_sent_along(path: str) -> bool:
    return any(is_inside(path, folder) for folder in list(runtime.folders))


# ---- What a worker must prove ----


def expect(
    variable: Variable, origins: Origins, remote: frozenset[int], markers: Markers, is_made_again: bool = False
) -> tuple[Expected | None, list[Any]]:
    """Returns what stands for a variable, and the code that its copy names. The first is None for a connection or the
    like that needs no proof. remote has the first lines of the functions that run on workers. is_made_again says that
    they repeat its statements with the caller's options."""
    value, name, origin = variable.value, variable.name, origins.of_all(variable)
    is_replaced = is_new(variable, origins) or origins.is_changed(variable, remote, by_name=True)
    is_cache = type(value) in (dict, list) and not origins.is_changed(variable, remote)
    is_result = variable.path[-1] in (CACHED, MEMO)
    is_lazy = is_result or not is_replaced and origins.is_changed(variable, by_name=not is_cache)
    is_as_made = not is_replaced and not origins.is_configured(variable, remote)
    is_known = is_as_made and (is_made_again or is_lazy or not origin.is_input and origin.unknown <= TOOLS | CLIENTS)
    is_bare = is_tool(value) and not is_replaced and not file_names_of(value)
    if is_bare or is_known and is_tool(value, TOOLS | CLIENTS) and not databases_in(value):
        return None, []
    is_loaded = is_pretrained(value) and is_as_made and (is_lazy or keeps_weights(variable, origins))
    detail = WEIGHTS if is_loaded else PLAIN if is_as_made and (is_known or not is_tool(value, CLIENTS)) else FULL
    found = Description(value, detail)
    is_secret = bool(secret_in(name, value)) or found.has_secret()
    found = Description(value, detail, max_paths=0) if is_secret else found
    is_kept = is_part_of_library(variable, origins)
    why = KEPT if is_kept else reason_to_stay(variable, found, is_secret)
    digest, copy = digest_of(found, is_secret), None
    named: list[Any] = []
    try:
        copy, named = (None, []) if why else copy_of(variable, markers)
    except Exception as err:
        why = "it cannot be sent (%s): %s" % (re.sub(r" at 0x\w+", "", str(err)), INSIDE)
    if shared_in(found) or copy and any(map(pickling.is_shared, parts_of(value))):  # such a copy refuses writes
        digest = ""
    is_foreign = not is_own(attributes_of(sys.modules.get(type(value).__module__))) and package_of(value) != "builtins"
    has_handles = is_foreign and bool(found.opaque) or any(kind not in LOCKS for kind in found.tools)
    is_set = is_replaced or not origins.names_of(variable).isdisjoint(origins.changes(remote).configured)
    is_warning = is_kept or (is_secret or has_handles) and not is_set and not databases_in(value)
    has_machine = is_loaded or origin.gpu and not is_replaced and not origins.is_changed_in_place(variable)
    return Expected(
        re.sub(r"\.<results?>", "()", name), digest, pickling.PYTHON, found.lambdas.hexdigest(), found.paths, detail,
        [module.training for module in found.modules], is_secret, describe_machine() if has_machine else "", why,
        is_warning and bool(digest), is_lazy and bool(digest),
        "" if is_kept else doubt_about(variable, found, origins, remote), copy,
    ), named


def is_part_of_library(variable: Variable, origins: Origins) -> bool:
    """Reports whether a variable has an object whose library would not use a copy."""
    if origins.is_sent(variable.scope) and (len(variable.path) > 1 or not origins.source_in_library(variable)):
        return False
    return not is_data(variable.value)


def keeps_weights(variable: Variable, origins: Origins) -> bool:
    """Reports whether a worker's own model is likely to be equal, so that a copy is not worth its upload."""
    has_weights = any(hasattr(type(model), "modules") or hasattr(model, "model") for model in models_in(variable.value))
    is_trained = not origins.changes().mentioned.isdisjoint(("backward", "fit", "load_state_dict", "train"))
    return not origins.is_changed(variable) or has_weights and not is_trained


def shared_in(found: Description) -> list[str]:
    return [kind.__name__ for kind in found.shared if kind.__name__ not in PROCESS_LOCKS]


def reason_to_stay(variable: Variable, found: Description, is_secret: bool) -> str:
    """Returns why a value gets no copy, or ""."""
    if shared_in(found):
        return (
            "%s has a %s of multiprocessing, which connects the processes of one machine, so calls on the cluster"
            " cannot use it: return the values, and combine them in your program" % (variable.name, shared_in(found)[0])
        )
    if any(kind.__name__ == "memmap" for kind in found.tools):
        return "a memmap is not sent: put its file where the nodes can read it"
    if is_secret:
        return 'it is not sent, because it has something like a secret: read that from secrets=["NAME"]'
    if found.detail == WEIGHTS:
        return "such a model is not sent: change it only where you load it, and seed PyTorch if it has random layers"
    return ""


def can_prove(nodes: Any, name: str) -> bool:
    """Reports whether all workers know Expected, and warns if they do not. name is that of a variable."""
    if nodes not in _current and has_nodes_below(nodes, LEVEL):
        tell("workers use their own %s, because older nodes cannot compare it with yours. %s" % (name, UPGRADE))
        return False
    _current.add(nodes)
    return True


_current: weakref.WeakSet[Any] = weakref.WeakSet()


def copy_of(variable: Variable, markers: Markers) -> tuple[list[Any], list[Any]]:
    """Pickles a value as a fork would copy it: with locks of its own."""
    def reduce(part: Any) -> Any:
        owner = part.__self__ if type(part) is MethodType else part
        if package_of(type(owner)) == "pytasks" and hasattr(type(owner), "map"):
            return Missing, ("%s has a pool of your program, which calls cannot use" % variable.name,)
        if pickling.is_shared(part):
            return pickling.reduce_shared(part, variable.name)
        if name := next((name for name in STREAMS if part is getattr(sys, name)), None):
            return getattr, (sys, name)
        if id(part) in markers:
            return state.marker, markers[id(part)]
        return (LOCKS[type(part)], ()) if type(part) in LOCKS else reduce_singleton(part)

    value: Any = variable.value
    if is_definition(variable) and isinstance(value, type):
        raise pickling.NeedsCode("a class goes by its name")
    if is_definition(variable) and isinstance(value, FunctionType):  # its twin has no name, and so goes by value
        value = FunctionType(value.__code__, value.__globals__, None, value.__defaults__, value.__closure__)
        for name in "__module__", "__name__", "__qualname__", "__kwdefaults__":
            setattr(value, name, getattr(variable.value, name))
    pickled = pickling.dump([value], inspect=reduce, like_joblib=True)
    if pickled.files:
        raise ValueError("it has a File")
    parcel = pickled.parcel(b"".join)
    return [parcel.segments, parcel.buffers, parcel.versions], pickled.named


def doubt_about(variable: Variable, found: Description, origins: Origins, remote: frozenset[int]) -> str:
    """Returns a warning if equal digests do not prove enough. A native object that one call of its own library has
    made, from values that the source spells out, is the same everywhere."""
    name, origin = variable.name, origins.of_all(variable)
    if found.shared:
        return "each worker has made its own %s, so this lock does not keep the other workers out" % name
    is_filled = not origins.names_of(variable).isdisjoint(origins.changes(remote).filled)
    is_foreign = origin.is_input or not origin.unknown <= set(map(package_of, found.opaque)) - {"builtins"}
    if found.opaque and (is_filled or is_foreign or len(origins.makers_of(variable)) > 1):
        return "a worker has made its own %s, whose %s it cannot compare with yours: %s" % (
            name, found.opaque[0].__name__, INSIDE)
    if is_filled and type(variable.value).__module__ == "sqlite3" and found.paths:
        path, connection = found.paths[0], getattr(variable.value, "connection", variable.value)
        is_relative = any(not os.path.isabs(word) and os.path.realpath(word) == path for word in origin.words)
        if is_relative and not is_sent_along(path) and getattr(connection, "total_changes"):
            return 'a worker has opened its own database for %s, which lacks your changes: pass folder="."' % name
    return ""
