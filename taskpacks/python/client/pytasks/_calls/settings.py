"""The settings of a call of a @task in a script or notebook: the variables that may differ on a worker.

They are the argument $settings. So the cache and retries have them, and a sweep needs only one script. Many calls have
none. It is an object with these members:

    values   by "MODULE:NAME": what Packer writes, and an id that changes with it
    views    the arrays among the values that share memory, each with its offset and strides there
    again    statements of the import that the worker runs again with these values, because their results are no data
    expected by the same keys: the fields of an Expected, an id, and its copy as an exact value
    argv     the options of the program, if a function reads them
    options  of libraries, and the time zone: see options.py
    code     the script's release, if the values name its code, which the cache would not know otherwise"""

from __future__ import annotations

import ast
import contextlib
import hashlib
import json
import os
import sys
import time
from types import FunctionType
from typing import AbstractSet, Any, Callable

from .._base.json_text import JSONError
from .._base.notices import tell
from .._base.runtime import original
from .._base.secret_names import looks_secret
from .._checks.process_state import Setters, check_assigned, check_process, sends_command_line
from .._program import hooks
from .._program.classifier import (
    Way, can_prove, expect, has_hidden_parts, has_metaclass, is_definition, is_made_as_written, is_new, way_of,
)
from .._program.comparison import PLAIN, Description
from .._program.constants import is_spelled_out
from .._program.extraction import Definitions
from .._program.options import Options
from .._program.origins import Origin, Origins, is_code
from .._program.reach import Markers, Reach, Variable, attributes_of, markers_in, nans_in, read_code
from .._program.texts import MAX_ITEMS, sources_of
from .._program.pickling import is_shared
from .._program.values import (
    fingerprint, has_environment, has_path, has_secret_option, is_generator, is_immutable, is_namespace, is_per_process,
    is_proxy, literal, memory_of, parts_of, reference_to, secret_in, snapshot,
)
from .._program.views import address_of, bounds_of, is_array, is_plain_tensor, layout_of, overlapping
from .._source.sources import Scope, in_order, is_own, main_frames
from .._source.statements import (
    CURRENT, DEFINITIONS, called, changed_by, configures, names_in, same_scope, tree_hash,
)
from .._transport.features import advice_for, knows_tensors
from .._values import exact
from .._values.plain import encode

SMALL = 4096  # bytes; up to here, keeping a copy is faster than a hash
UPLOAD_AGAIN = 60  # seconds; the cluster deletes a file that no task refers to
LOCAL_TIME = frozenset((
    "fromtimestamp", "timestamp", "astimezone", "now", "today", "localtime", "mktime", "ctime", "asctime", "strftime",
    "tzname", "timezone", "altzone", "tzlocal",
))


class Settings:
    """Follows the settings of one task while the program runs."""

    def __init__(self, task: Any, script: Any) -> None:
        """task is a pytasks._api.task.Task, and script its pytasks._program.script.Script."""
        self.task, self.release = task, script.release
        self.origins: Origins = script.origins
        self.cells: Definitions | None = script.notebook and script.notebook.definitions
        self.written: dict[str, tuple[object, dict[str, Any]]] = {}  # the values that nothing changes, with their forms
        self.named: dict[str, list[Any]] = {}  # the functions and classes in the last copy of each variable
        self.first: dict[tuple[int, str], object] = {}  # the values at the first call, of those that were not sent
        self.look: Look | None = None
        self.text, self.nodes, self.written_at = "", None, 0.0
        self.setters: tuple[object, Setters] | None = None

    def setters_for(self, reach: Reach) -> Setters:
        """Keeps the analysis while only values change, as in a sweep."""
        key = reach.functions, [frame.f_code for frame in main_frames() if is_own(frame.f_globals)]
        if self.setters is None or self.setters[0] != key:
            self.setters = key, Setters(self.origins, reach, self.cells.copied if self.cells else set(), is_task=True)
        return self.setters[1]

    def for_call(self, nodes: Any) -> str:
        """Returns the argument as JSON, or "" if there are no settings. nodes is a pytasks._transport.nodes.Nodes."""
        nodes.use_own_workers()
        look = self.look
        if look is None or look.is_outdated():
            look = Look(self, nodes)
        look.setters.warn()
        is_recent = nodes is self.nodes and time.monotonic() - self.written_at < UPLOAD_AGAIN
        if look is self.look and (look.is_empty() or is_recent):
            return self.text
        self.text = look.write(nodes)
        self.look, self.nodes, self.written_at = look, nodes, time.monotonic()
        return self.text


class Look:
    """The variables of a task at one moment."""

    def __init__(self, settings: Settings, nodes: Any) -> None:
        self.settings, self.origins, self.cells = settings, settings.origins, settings.cells
        self.nodes, self.fn = nodes, original(settings.task.fn)
        self.main: Scope = self.fn.__globals__
        self.secrets = set(settings.task.spec().get("secrets", ()))
        self.packer = Packer(self.main, self.origins.is_sent, lambda: knows_tensors(nodes))
        self.reach = Reach(self.origins.is_sent, self.main)
        self.reach.add([settings.task.fn, *hooks.defined_in(self.main, hooks.task_hooks)])
        self.values: dict[str, dict[str, Any]] = {}
        self.expected: dict[str, dict[str, Any]] = {}
        self.proved: set[Variable] = set()  # those of differing for which a copy is only the second choice
        self.again: dict[int, tuple[Scope, ast.stmt]] = {}
        self.argv: Variable | None = None  # if the functions read it
        self.inputs = Origin()  # what those statements read from outside
        self.differing: list[Variable | None] = []  # None stands for a statement
        self.watched: list[tuple[Variable, Callable[[object], object], object]] = []  # may change in place
        self.origins.watch(self.reach.scopes.values())
        self.add_library_options()
        done = 0
        while done < len(self.reach.variables):  # a statement that runs again, or the code in a copy, needs more
            variables = list(self.reach.variables.values())[done:]
            done += len(variables)
            for variable in variables:
                try:
                    self.add(variable)
                except RecursionError:  # the code is nested too deeply
                    tell("%s uses %s, which may differ on the cluster" % (self.fn.__name__, variable.name))
            if done == len(self.reach.variables):  # only now are all uses of their attributes known
                self.pack_all()
        sent = {self.key_of(item): item for item in self.differing if item and self.key_of(item) in self.values}
        self.views = views_in(sent)
        self.add_command_line()
        check_assigned()
        check_writes(self.fn.__name__, self.reach, self.origins, list(sent.values()))
        check_process(self.reach)
        self.setters = settings.setters_for(self.reach)
        self.libraries = self.follow_options()
        self.options = self.libraries.values

    def pack_all(self) -> None:
        own = (variable for variable in self.reach.variables.values() if variable not in self.differing)
        self.packer.markers = {**markers_in(own), **nans_in(self.reach)} if self.differing else {}
        for variable in filter(None, self.differing):
            self.add_once(variable)
        self.origins.watch(self.reach.scopes.values())

    def follow_options(self) -> Options:
        names = {name for fn in self.reach.functions for name in read_code(fn.__code__)[2]}
        scopes = [vars(sys.modules["__main__"]), *self.reach.scopes.values()]
        has_zone = not LOCAL_TIME.isdisjoint(names) or "TZ" in os.environ and time.tzname != ("UTC", "UTC")
        options = Options("\n".join(text for scope in scopes for text in sources_of(scope)), has_zone)
        options.read()
        options.warn(self.fn.__name__, names)
        return options

    def is_empty(self) -> bool:
        return not self.differing and not self.options

    def is_outdated(self) -> bool:
        if self.reach.is_outdated() or self.libraries.read() is not self.options:
            return True
        for variable, read, known in self.watched:
            if read(variable.value) != known:
                return True
        return False

    def add(self, variable: Variable) -> None:
        if variable.is_guess and (is_proxy(variable.value) or secret_in(variable.name, variable.value)):
            return
        if CURRENT in variable.path:
            differs = True
        elif self.cells is not None and variable.scope is self.main:
            differs = self.differs_from_cells(variable, self.cells)
        else:
            differs = self.differs_from_import(variable)
        if differs:
            self.differing.append(variable)

    def watch(self, variable: Variable) -> None:
        if not is_immutable(variable.value) and not is_code(variable.value):
            known = fingerprint(variable.value)
            if known is None:
                self.watched.append((variable, describe, describe(variable.value)))
            elif known.size < SMALL:
                self.watched.append((variable, snapshot, snapshot(variable.value)))
            else:
                self.watched.append((variable, fingerprint, known))

    def differs_from_cells(self, variable: Variable, cells: Definitions) -> bool:
        value = variable.value
        if len(variable.path) > 1:
            if len(variable.path) == 2 and isinstance(value, FunctionType):  # see patches_of in extraction.py
                self.proved.add(variable)
                return has_hidden_parts(value)
            is_own = is_per_process(value) or has_metaclass(variable) or is_spelled_out(variable, self.origins)
            return not is_own or self.is_rebound(variable) or self.origins.is_changed(variable)
        if variable.name in cells.literals:
            if literal(value) != cells.literals[variable.name] or "version" in self.settings.task.spec():
                return True  # with a version, the cache does not look at the script
            self.watch(variable)
            return False
        node = cells.nodes.get(variable.name)
        if isinstance(node, DEFINITIONS) and (
            has_hidden_parts(value) or not is_made_as_written(self.main, node, self.origins)
        ):
            self.proved.add(variable)
        return variable.name not in cells.sources or variable in self.proved

    def differs_from_import(self, variable: Variable) -> bool:
        value, origin = variable.value, self.origins.of_variable(variable)
        if value is sys.argv:
            return len(sys.argv) > 1 and not has_secret_option(sys.argv)
        way = way_of(variable, self.origins, self.is_rebound(variable))
        if is_code(value) and len(variable.path) == 1:
            self.check_definition(variable)
        if way is Way.OWN:
            return False
        if origin.named & self.secrets and origin.variables <= self.secrets and not origin.arguments | origin.typed:
            return self.origins.is_changed(variable, by_name=True)  # the worker reads them: see origins.statements_for
        if is_spelled_out(variable, self.origins):
            if literal(value) is not None or self.origins.is_changed_in_place(variable):  # a large one is slow to read
                self.watch(variable)
            return False
        self.proved.update([variable] if way is Way.PROOF else [])
        return not self.is_unseeded(variable)

    def is_unseeded(self, variable: Variable) -> bool:
        """Reports whether a variable is like default_rng(). With copies, all workers would draw the same numbers."""
        makers = self.origins.makers_of(variable) if is_generator(variable.value) else []
        made = getattr(makers[0][1], "value", makers[0][1]) if len(makers) == 1 else None
        if not isinstance(made, ast.Call) or made.args or made.keywords:
            return False
        may_be_seeded = not self.origins.changes().mentioned.isdisjoint(("seed", "setstate", "set_state", "state"))
        return called(made) in ("Random", "RandomState", "default_rng") and not may_be_seeded

    def is_rebound(self, variable: Variable) -> bool:
        return self.settings.first.setdefault((id(variable.scope), variable.name), variable.value) is not variable.value

    def name_of(self, scope: Scope) -> str:
        return "__main__" if scope is self.main else str(scope["__name__"])

    def key_of(self, variable: Variable) -> str:
        return "%s:%s" % (self.name_of(variable.scope), variable.name)

    def add_once(self, variable: Variable) -> None:
        """Reads a large value only once if the program has no code that could change it."""
        key, value, written = self.key_of(variable), variable.value, self.settings.written
        if key in written and written[key][0] is value:
            (self.expected if "fields" in written[key][1] else self.values)[key] = written[key][1]
            return self.reach.add(self.settings.named.get(key, ()), with_makers=False)
        steps, names_code = len(self.again), self.packer.names_code
        self.add_value(variable)
        form = self.values.get(key) or self.expected.get(key)
        is_fixed = self.cells is None and not self.origins.is_changed_in_place(variable)
        is_imported = is_fixed and not is_new(variable, self.origins) and not self.origins.is_changed(variable)
        if is_imported and not self.is_rebound(variable) and not self.origins.of_variable(variable).is_input:
            self.packer.names_code = names_code  # the cache knows the code that the import names
        is_slow = form and is_fixed and getattr(fingerprint(value), "size", SMALL) >= SMALL
        if form and is_slow and not is_namespace(value) and steps == len(self.again):
            written[key] = value, form
        elif form or type(value) in (list, dict, set):
            self.watch(variable)

    def add_value(self, variable: Variable) -> None:
        key, name, value = self.key_of(variable), variable.name.replace("." + CURRENT, ""), variable.value
        origin = self.origins.of_variable(variable)
        hidden = sorted(item for item in origin.variables if looks_secret(item, os.environ.get(item, "")))
        if variable in self.proved or any(map(is_shared, parts_of(value))):
            return self.add_proof(variable)
        try:
            if hidden and not hasattr(value, "__dict__"):
                raise Secret(variable.name)
            if origin.machine and origin.is_input and not self.origins.is_changed(variable, by_name=True):
                if not hasattr(value, "__dict__") and has_path(value):
                    raise NotData(variable.name)  # as in Path(__file__).parent / flags.table
            self.values[key] = self.packer.pack(name, value, variable.attributes)
        except NotData as err:
            self.replace(key, variable, origin, err, hidden)
        left_out, self.packer.left_out = self.packer.left_out, []
        if left_out and not origin.is_input:
            del self.values[key]
            return self.add_proof(variable)
        for part in left_out:
            self.explain(part, hidden)

    def add_proof(self, variable: Variable, is_made_again: bool = False) -> None:
        expected, named = expect(variable, self.origins, self.reach.lines(), self.packer.markers, is_made_again)
        if expected is not None and can_prove(self.nodes, variable.name):
            copy = {"value": exact.encode(expected.copy, variable.name, INLINE)} if expected.copy else {}
            self.expected[self.key_of(variable)] = {"fields": list(expected[:-1]), **copy}
            self.packer.names_code |= any(self.reach.scope_of(code) is not None for code in named)
            self.settings.named[self.key_of(variable)] = named
            self.reach.add(named, with_makers=False)

    def replace(self, key: str, variable: Variable, origin: Origin, err: NotData, hidden: list[str]) -> None:
        """Finds another way for a value that is no data, or says that there is none."""
        value = variable.value
        if self.cells is not None and variable.scope is self.main and len(variable.path) == 1:
            names = [name for name in sorted(self.secrets) if isinstance(value, str) and os.environ.get(name) == value]
            if names:
                self.values[key] = {"variable": names[0]}
            elif isinstance(err, Secret) and literal(value) is not None and not has_environment(value):
                # Notebooks have always sent it, and the task cannot run without it.
                tell('%s looks like a secret, and others can read it in the arguments of %s: add secrets=["NAME"] to'
                     ' @task, and read os.environ["NAME"] in the function' % (err, self.fn.__name__))
                self.values[key] = {"value": exact.encode(value, variable.name, INLINE)}
            elif not variable.is_guess and (not is_per_process(value) or variable.name not in self.cells.sources):
                raise ValueError(
                    "%s uses the variable %s, a %s of this session: pass it as an argument, or create it inside the"
                    " function" % (self.cells.absent.get(variable.name, self.fn.__name__), variable.name,
                                   type(value).__name__)
                )
            return
        is_hidden = not self.secrets.issuperset(hidden) or isinstance(err, Secret) and not hidden
        if is_hidden and (origin.is_input or self.origins.is_changed(variable, by_name=True)):
            return self.explain(err, hidden)
        is_made_again = origin.is_input and len(variable.path) == 1 and self.run_again(variable)
        if not hidden:  # otherwise it is meant to have the cluster's secret
            self.add_proof(variable, is_made_again)

    def explain(self, err: NotData, hidden: list[str]) -> None:
        if isinstance(err, Secret) or hidden:
            tell('%s uses %s, which differs on the cluster: it looks like a secret, so it is not sent. Add'
                 ' secrets=["%s"] to @task, and set it with `pytasks var set`' % (
                     self.fn.__name__, err, hidden[0] if hidden else str(err).rpartition(".")[2].upper(),
                 ))
        else:
            tell("%s uses %s, which differs on the cluster: only data can be sent. Create it inside the function"
                 % (self.fn.__name__, err))

    def run_again(self, variable: Variable) -> bool:
        """Lets the worker make a value as the import did. Returns False if that is impossible."""
        makers = self.origins.source(variable.scope).makers_of(variable.name)
        return all([self.add_statement(variable.scope, node) for node in makers])

    def add_statement(self, scope: Scope, node: ast.stmt) -> bool:
        if any(isinstance(inner, DEFINITIONS) and inner.decorator_list for inner in same_scope(node)):
            return False  # it may define a task
        whole = self.origins.of_statements(scope, [node])
        own = Origin()
        reads = list(self.origins.read_statement(own, scope, node, False))
        for home, chain, is_called in reads:  # what a function reads from outside is not in any variable
            for maker in self.origins.source(home).makers_of(chain[0]) if is_called else ():
                own.arguments |= isinstance(maker, DEFINITIONS) and whole.arguments
                own.typed |= isinstance(maker, DEFINITIONS) and whole.typed
                own.variables |= whole.variables if isinstance(maker, DEFINITIONS) else set()
        own.variables |= whole.variables if own.computes_names else set()
        if own.typed or own.arguments and has_secret_option(sys.argv):
            return False
        self.inputs.arguments |= own.arguments
        self.inputs.variables |= own.variables - self.secrets
        self.again[id(node)] = scope, node
        self.differing.append(None)
        for home, chain, _ in reads:
            self.reach.use(home, chain)
        self.reach.add([])
        return True

    def add_library_options(self) -> None:
        """Adds statements such as numpy.random.seed(flags.seed)."""
        for scope in list(self.reach.scopes.values()):
            for node in self.origins.input_statements(self.origins.source(scope)):
                chain = configures(node)
                if chain and self.origins.source_in_library(Variable(scope, chain[:1], scope.get(chain[0]))):
                    self.add_statement(scope, node)

    def check_definition(self, variable: Variable) -> None:
        """Lets the worker choose a function or class by the caller's options. Those of a task it cannot change."""
        source = self.origins.source(variable.scope)
        for node in source.makers_of(variable.name):
            if node not in self.origins.input_statements(source):
                continue
            if isinstance(node, (ast.If, ast.Try, ast.With, ast.For)) and is_definition(variable):
                self.add_statement(variable.scope, node)
            options: list[ast.AST] = [one for one in getattr(node, "decorator_list", ()) if "task" in ast.dump(one)]
            if self.origins.of_parts(variable.scope, options).is_input:
                tell("the definition of %s depends on options or environment variables that the cluster does not have"
                     " when it imports %s: use %s.options(...)" % (
                         variable.name, os.path.basename(source.file), variable.name,
                     ))

    def add_command_line(self) -> None:
        if self.cells is None and len(sys.argv) > 1 and sends_command_line(self.reach):
            self.argv = Variable(vars(sys), ("argv",), sys.argv)
            self.differing.append(self.argv)
            self.watch(self.argv)

    def write(self, nodes: Any) -> str:
        if not self.values and not self.again and not self.argv and not self.options and not self.expected:
            return ""
        if not nodes.takes_tags():
            self.explain_loss(nodes)
            return ""
        self.libraries.check_cluster(nodes)
        return str(encode(self.members(nodes.upload), "settings", nodes.upload))

    def members(self, upload: Callable[[Any], Any]) -> dict[str, Any]:
        values = {key: {"id": digest(encode(packed, key, upload)), **packed} for key, packed in self.values.items()}
        members: dict[str, Any] = {}
        if self.expected:
            members["expected"] = {
                key: {"id": digest(json.dumps(form["fields"])), **form} for key, form in sorted(self.expected.items())
            }
        if values or self.again or self.argv or self.options:
            members["values"] = dict(sorted(values.items()))
        if self.views:
            members["views"] = self.views
        if self.again:
            steps = in_order(self.again.values())
            again = members["again"] = {
                "statements": [[self.name_of(scope), tree_hash(node, False).hex()[:16]] for scope, node in steps],
                "environment": {name: os.environ[name] for name in sorted(self.inputs.variables) if name in os.environ},
                "secrets": sorted(self.secrets), "argv": sys.argv[1:] if self.inputs.arguments else [],
            }
            reads = {chain[0] for scope, node in steps for _, chain in self.origins.of_statements(scope, [node]).reads}
            ids = [entry["id"] for key, entry in sorted(values.items()) if key.partition(":")[2].split(".")[0] in reads]
            again["id"] = digest(json.dumps([again, ids]))
        if self.argv:
            members["argv"] = sys.argv[1:]
        if self.options:
            members["options"] = dict(sorted(self.options.items()))
        if self.packer.names_code and "version" not in self.settings.task.spec():
            members["code"] = self.settings.release
        return members

    def explain_loss(self, nodes: Any) -> None:
        """Names the variables that a cluster without tags does not get."""
        for variable in filter(None, self.differing):
            advice = "pass it as an argument, or " + advice_for(nodes)
            if self.cells is not None and variable.name in self.cells.absent:
                raise ValueError("%s uses the variable %s, a %s of this session: %s" % (
                    self.fn.__name__, variable.name, type(variable.value).__name__, advice,
                ))
            if self.cells is None or len(variable.path) > 1:
                tell("%s uses %s, which may differ on the cluster: %s" % (self.fn.__name__, variable.name, advice))


def describe(value: object) -> object:
    found = Description(value, PLAIN)
    return found.hash.digest(), found.paths


def digest(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:16]


# ---- Values as data ----

MAX_DEPTH = 8
INLINE = 8 << 10  # bytes; larger values go into a file, which all calls share


class NotData(Exception):
    """A value cannot travel. The argument is the name of the part that cannot."""


class Secret(NotData):
    pass


class Packer:
    """Writes the value of a setting, in one of these forms. state.unpack reads it.

    {"value": TREE}                                 an exact value
    {"name": [MODULE, NAME]}                        a module, function or class
    {"new": [MODULE, NAME], "attributes": {...}}    a plain object, such as the result of parse_args
    {"list": [...]}, {"tuple": [...]}, {"dict": [[KEY, VALUE], ...]}    containers with such things in them
    {"marker": [MODULE, NAME]}                      an object that code recognises with "is"
    {"variable": NAME}                              an environment variable that the task gets as a secret"""

    def __init__(self, main: Scope, is_sent: Callable[[Scope], bool], is_current: Callable[[], bool]) -> None:
        """main is the scope of the script. is_current is for exact.encode."""
        self.main, self.is_sent, self.is_current = main, is_sent, is_current
        self.names_code = False  # whether a value names a function or class of the project
        self.markers: Markers = {}
        self.left_out: list[NotData] = []  # attributes of namespaces

    def pack(self, name: str, value: Any, attributes: AbstractSet[str] | None = None, depth: int = 0) -> dict[str, Any]:
        """attributes are those that the code reads, if it reads nothing else of the value."""
        if is_namespace(value):
            return self.pack_namespace(name, value, attributes, depth)
        secret = secret_in(name, value)
        if secret:
            raise Secret(secret)
        if id(value) in self.markers:
            module, inner = self.markers[id(value)]
            return {"marker": ["__main__" if module == self.main["__name__"] else module, inner]}
        kind = type(value)
        is_open = depth < MAX_DEPTH and kind in (list, tuple, dict) and len(value) <= MAX_ITEMS
        with contextlib.suppress(JSONError):
            if not (is_open and self.has_marker(value)):
                return {"value": exact.encode(value, name, INLINE, is_current=self.is_current)}
        if reference_to(value) or getattr(value, "__module__", None) == self.main["__name__"] and callable(value):
            return {"name": self.name_of(name, value)}
        if is_open:
            if kind is dict:
                return {"dict": [[self.pack(name, part, None, depth + 1) for part in pair] for pair in value.items()]}
            return {kind.__name__: [self.pack(name, item, None, depth + 1) for item in value]}
        if depth < MAX_DEPTH and self.is_plain(kind):
            parts = {key: self.pack(name + "." + key, item, None, depth + 1) for key, item in vars(value).items()}
            return {"new": self.name_of(name, kind), "attributes": parts}
        raise NotData(name)

    def has_marker(self, value: object) -> bool:
        """Ignores large values, which must remain in one piece to become a file."""
        if not self.markers or not any(id(part) in self.markers for part in parts_of(value, self.markers)):
            return False
        content = fingerprint(value)
        return content is None or content.size < INLINE

    def pack_namespace(self, name: str, value: Any, used: AbstractSet[str] | None, depth: int) -> dict[str, Any]:
        """Leaves out the options that the task does not read, so that --verbose does not defeat the cache."""
        parts, members = {}, attributes_of(value)
        for key, item in members.items():
            if used is None or key in used or not used <= members.keys():
                try:
                    parts[key] = self.pack(name + "." + key, item, None, depth + 1)
                except NotData as err:
                    self.left_out.append(err)
        return {"new": [type(value).__module__, type(value).__name__], "attributes": parts}

    def name_of(self, name: str, value: Any) -> list[str]:
        is_here = getattr(value, "__module__", "") == self.main["__name__"]
        if is_here and self.main.get(getattr(value, "__name__", "")) is value:
            self.names_code = True
            return ["__main__", value.__name__]
        module, inner = reference_to(value) or ("", "")
        scope = getattr(sys.modules.get(module), "__dict__", None)
        if scope is None or is_own(scope) and not self.is_sent(scope):
            raise NotData(name)
        self.names_code |= is_own(scope)
        return ["__main__" if scope is self.main else module, inner]

    def is_plain(self, cls: type) -> bool:
        """Reports whether a class is from the project, and its instances are nothing but their __dict__."""
        scopes = [getattr(sys.modules.get(base.__module__), "__dict__", {}) for base in cls.__mro__[:-1]]
        special = {"__slots__", "__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__del__"}
        return bool(scopes) and all(
            (base.__module__ == self.main["__name__"] or self.is_sent(scope)) and special.isdisjoint(vars(base))
            for base, scope in zip(cls.__mro__, scopes)
        )


# ---- What variables share ----

# Each setting travels by itself. These functions keep the variables connected anyway, or warn.


def views_in(sent: dict[str, Variable]) -> list[dict[str, Any]]:
    """Returns the member views of the settings. sent has the variables by their keys."""
    views, sent = [], {key: variable for key, variable in sent.items() if CURRENT not in variable.path}
    for group in overlapping(variable.value for variable in sent.values()):
        (start, end), ids = bounds_of(group), set(map(id, group))
        start -= start % 16  # keeps the items aligned
        views.append({"size": end - start, "arrays": {
            key: [address_of(variable.value) - start, list(layout_of(variable.value).strides)]
            for key, variable in sorted(sent.items()) if id(variable.value) in ids
        }})
    return sorted(views, key=lambda view: list(view["arrays"]))


def check_writes(task: str, reach: Reach, origins: Origins, sent: list[Variable]) -> None:
    """Warns if a task changes an object that two variables have in common here, but not on a worker."""
    if not any(memory_of(variable.value) for variable in sent):
        return
    names: set[str] = set()
    for node in (node for fn in reach.functions for top in origins.definitions_of(fn) for node in top.body):
        names |= changed_by(node)
        names.update(*(names_in(inner.target)[:1] for inner in ast.walk(node) if isinstance(inner, ast.AugAssign)))
    for changed in (variable for variable in reach.variables.values() if variable.name in names):
        memory = memory_of(changed.value)
        for other in reach.variables.values() if memory else ():
            if other is changed or changed not in sent and other not in sent or other.is_guess:
                continue
            if all(is_array(one.value) or is_plain_tensor(one.value) for one in (changed, other)):
                if changed in sent and other in sent or not overlapping([changed.value, other.value]):
                    continue
            if memory & memory_of(other.value):
                tell("%s changes %s, which shares data with %s, but on the cluster they are separate copies: use only"
                     " one of them, or use pytasks.Executor" % (task, changed.name, other.name))
                return
