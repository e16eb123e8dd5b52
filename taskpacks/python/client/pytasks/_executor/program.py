"""The code and the variables for the calls of an Executor.

A function sees what it would see in a forked process. _program/classifier.py says how each variable gets there."""

from __future__ import annotations

import ast
import contextlib
import dis
import functools
import hashlib
import json
import os
import re
import sys
import threading
import types
from typing import Any, Dict, Iterable, List, Mapping, Optional, Sequence, Tuple

from .. import stored
from .._base import runtime
from .._base.module_names import NOTEBOOK
from .._base.notices import tell
from .._base.secret_names import looks_secret
from .._checks.hashes import check_calls
from .._checks.process_state import Setters, check_process, sends_command_line
from .._environment.model_names import cached as cached_models
from .._folder import option as folder_option
from .._program import pickling, script, state, views
from .._program.classifier import LARGE, Way, can_prove, expect, has_hidden_parts, is_made_as_written, is_new, way_of
from .._program.constants import is_spelled_out
from .._program.extraction import Definitions
from .._program.options import Options
from .._program.origins import MACHINE_VARIABLE, Origins, is_code
from .._program.pickling import MAX_APART, Parcel, Pickled, is_atom, is_shared, reduce_shared
from .._program.reach import Markers, Reach, Variable, markers_in, nans_in, read_code, reduce_singleton
from .._program.texts import sources_of
from .._program.values import literal, parts_of, secret_in
from .._sharing.objects import is_shareable, reduce as reduce_shareable
from .._source import own_modules, sources
from .._source.sources import Scope, cell_of, cells_of, file_of, header_in, is_own, main_block, main_frames, own_scopes
from .._source.statements import CURRENT, DEFINITIONS, Chain
from . import resume, workers
from .envelope import Inherited, Setup
from .jobs import Code
from .store import Store, size_of

MAX_PROGRAMS = 64  # how many are kept for the next call


def program_of(objects: Iterable[object], secrets: tuple[str, ...] = (), last: Program | None = None) -> Program:
    """Returns the Program for the functions and classes that a pickle names. secrets is that option, and last is what
    the pool has got before."""
    objects = tuple(objects)
    key = *map(id, objects), *secrets  # the Program keeps the objects, so that their ids stay taken
    with _lock:
        program = _programs.get(key)
        if program is not last and program and program.files and program.files.late.differ():
            program = None
        if program is None or program.is_outdated():
            program = _programs[key] = Program(objects, secrets)
            if len(_programs) > MAX_PROGRAMS:
                del _programs[next(iter(_programs))]
        return program


_programs: dict[tuple[object, ...], Program] = {}
_lock = threading.RLock()


class Program:
    """What a worker needs to run some functions."""

    def __init__(self, objects: tuple[object, ...], secrets: tuple[str, ...] = ()) -> None:
        self.secrets = set(secrets)
        self.objects, self.main = objects, vars(sys.modules["__main__"])
        self.in_task = hasattr(runtime.runtime, "pack")
        self.reach = Reach(sources.is_tracked)
        self.reach.add(objects)
        self.cell_count = len(self.main.get("In", ())) if not file_of(self.main) else 0
        self.block: list[ast.stmt] | None = None  # what has run below the main guard, if the worker imports the script
        self.definitions: Definitions | None = None  # those of the main module
        self.files: script.Imported | None = None
        self.script: Any = None  # a Script; inside a task, calls use the release of that task
        if self.reach.scopes and is_own(self.main) and file_of(self.main):
            cell, line = cell_of(file_of(self.main)), current_line(self.main)
            self.block = None if sources.has_more_after(cell, line) else main_block(cell, line)
        self.origins = Origins(sources.is_tracked, lambda scope: scope is not self.main or self.block is not None)
        self.origins.watch(self.reach.scopes.values())
        if not self.in_task:
            self.script = self.make_script()
            check_calls(self.reach)
        self.known = [(variable, identity(variable.value)) for variable in self.reach.variables.values()]
        ways = {variable: self.way_of(variable) for variable in self.reach.variables.values()}
        self.sent = {(variable.module, variable.name): variable for variable in ways if ways[variable] is not Way.OWN}
        self.proved = {variable for variable in ways if ways[variable] is Way.PROOF}
        self.markers = markers_in(variable for variable in ways if ways[variable] is Way.OWN)
        self.nans = nans_in(self.reach)
        check_process(self.reach)
        self.setters = Setters(self.origins, self.reach, getattr(self.definitions, "copied", set()), False)
        self.environment = self.read_environment()
        self.sends_argv = sends_command_line(self.reach)

    def is_outdated(self) -> bool:
        """Reports whether the program has other code now, or variables that may lead to other code."""
        for variable, known in self.known:
            if identity(variable.read()) is not known:
                return True
        if self.reach.has_more():
            return True
        if self.cell_count and self.cell_count != len(self.main.get("In", ())):
            return True
        return self.files is not None and (self.files.is_outdated() or self.files.files.has_new_data())

    @property
    def state(self) -> dict[str, dict[str, Any]]:
        """The variables as they are now, by module and name. The module "" has the environment variables."""
        state: dict[str, dict[str, Any]] = {}
        for variable in self.sent.values():
            value = variable.read()
            state.setdefault(variable.module, {})[variable.name] = value
        if self.sends_argv:
            state["sys"] = {"argv": sys.argv}
        for name in self.environment:
            state.setdefault("", {})[name] = os.environ.get(name)
        return state

    def make_script(self) -> Any:
        source, plan = self.main_source(file_of(self.main))
        name = file_of(self.main) or NOTEBOOK + ".py"
        if not is_own(self.main):  # as with pytest
            others = [scope for scope in self.reach.scopes.values() if file_of(scope) and scope is not self.main]
            name = "calls.py" if not others else script.pack_name(file_of(others[0])) + "_calls.py"
        modules = [name for name in self.reach.scopes if name != "__main__"]
        modules += [module for module in map(module_name, self.objects) if module not in ("", "__main__")]
        files = script.read_files(name, source, modules=sorted(set(modules)))
        plans = self.origins.plans(files.path_of)
        for scope in own_scopes():
            path = files.path_of(file_of(scope))
            if path and "pytest" in scope:  # the nodes need not have it
                plans[path] = {"optional": True}
            elif path and self.origins.of_statements(scope, self.origins.source(scope).imported).unknown:
                plans[path] = {**plans.get(path, {}), "reads": True}
        plans[files.script] = plan
        self.files = script.Imported(files)
        runtime.module_names.update(dict.fromkeys(files.names_of_script(), "__main__"))
        imports = script.imports_for(files, self.reach.plugins())
        pack = script.pack_name(name)
        if not is_own(self.main) and pack.endswith("_calls"):
            pack = pack[:-len("_calls")]
        return script.make_script(files, name=pack, extra={"calls": True, "plans": plans, **imports})

    def main_source(self, file: str) -> tuple[bytes, dict[str, Any]]:
        """Returns the worker's main module, and its plan for loader.Loader."""
        if not is_own(self.main) and "__main__" not in self.reach.scopes:
            return b"", {}
        source = self.origins.source(self.main)
        before = header_in(cell.text for cell in source.cells)
        given = [name for name in list(self.main) if self.is_given(name)]
        line = current_line(self.main) if file else None
        found = self.definitions = Definitions(self.main, source.cells, all_values=False, given=given, end=line)
        if self.block is not None:
            before = source.cells[0].text.rstrip("\n") + "\n"
            found.add_options(self.block, source.cells[0])
            functions = [node for node in source.imported if isinstance(node, ast.FunctionDef)]
            found.add_created_classes([*functions, *source.local], source.cells[0])
        else:
            for cell in source.cells:
                found.add_options([node for node in cell.body if line is None or node.lineno < line], cell)
                found.add_options(main_block(cell, line) or (), cell)
                found.add_created_classes(cell.body, cell)
        for variable in self.reach.variables.values():
            if variable.scope is self.main:
                chains: list[Chain] = [(variable.path[0], name) for name in sorted(variable.attributes or ())]
                found.add(chains or [variable.path[:1]])
        for cell in source.cells:
            done = [node for node in cell.body if line is None or node.lineno < line]
            found.add_registrations(done if self.block is None else self.block, cell, self.reach)
        if not is_own(self.main) or "__main__" in pickling.without_source:
            for name, value in self.special_variables().items():
                found.write("%s = %s" % (name, value))
        text, places = found.text(before)
        absent = found.absent.keys() & found.needed  # not the others: a new script would mean new workers
        plan = {"optional": True, "places": places, "absent": sorted(absent)}
        return without_coding(text).encode(), plan

    def special_variables(self) -> dict[str, str]:
        """Returns expressions for what the main module's functions need of __version__ and the like. Reach skips these.
        Relative imports need __package__, and Python warns if that contradicts __spec__."""
        codes = [fn.__code__ for fn in self.reach.functions if fn.__globals__ is self.main]
        names = {chain[0] for code in codes for chain in read_code(code)[0] if re.fullmatch("__.+__", chain[0])}
        found = {name: literal(self.main[name]) for name in sorted(names & self.main.keys() - {"__name__"})}
        if self.main.get("__package__"):
            found.update(__package__=repr(self.main["__package__"]), __spec__="None")
        return {name: text for name, text in found.items() if text}

    def is_given(self, name: str) -> bool:
        """Reports whether importing the main module sets a variable, and to the same code if it holds code."""
        makers = self.origins.source(self.main).makers_of(name)
        if not makers or not is_code(self.main[name]):
            return bool(makers)
        choices: list[ast.stmt] = [node for node in makers if isinstance(node, ast.If)]  # as in "if flags.gpu: import"
        is_chosen = self.origins.of_statements(self.main, choices).is_input
        return not is_chosen and not self.origins.is_defined_again(self.main, name)

    def way_of(self, variable: Variable) -> Way:
        value, origin = variable.value, self.origins.of_variable(variable)
        if any(map(is_shareable, parts_of(value))):  # the worker's own would connect it to nobody
            return Way.PROOF if secret_in(variable.name, value) else Way.COPY
        if variable.scope is self.main and self.definitions and variable.name in self.definitions.sources:
            node = self.definitions.nodes.get(variable.name)  # the worker runs this statement again
            is_plain = not isinstance(node, DEFINITIONS) or is_made_as_written(self.main, node, self.origins)
            return Way.OWN if is_plain and not (callable(value) and has_hidden_parts(value)) else Way.PROOF
        if CURRENT in variable.path and not secret_in(variable.path[0], value):
            return Way.COPY
        way = way_of(variable, self.origins)
        if way is Way.OWN or origin.named & self.secrets and origin.variables <= self.secrets:  # its import reads them
            return Way.OWN
        secret = secret_in(variable.name, value)
        if secret and (variable.is_guess or is_spelled_out(variable, self.origins)):
            return Way.OWN
        is_token = type(value) is str and value.startswith("hf_")  # huggingface_hub reads it from a file
        if secret and (origin.variables or is_from_environment(value) or is_token):
            tell("%s is not sent, because it looks like a secret, and others can read the arguments of tasks: pass it"
                 " as an argument if that is fine, or give the pool secrets=[...]" % secret)
            return Way.OWN
        return way

    def read_environment(self) -> list[str]:
        """Returns the environment variables that the functions read by name, and that may travel."""
        names = self.origins.environment_of(self.reach.functions)
        names = {name for name in names - self.secrets if not MACHINE_VARIABLE.fullmatch(name)}
        for name in sorted(names):
            if name in os.environ and looks_secret(name, os.environ[name]):
                names.remove(name)
                tell("the environment variable %s is not sent, because it looks like a secret: pass its value as an"
                     ' argument, or give the pool secrets=["%s"]' % (name, name))
        return sorted(names)


def identity(value: object) -> object:
    """Returns what must stay the same for the analysis to hold. Another number needs no new one."""
    return type(value) if type(value) in (bool, int, float, complex, type(None)) else value


def is_from_environment(value: object) -> bool:
    return isinstance(value, str) and value in os.environ.values() or isinstance(value, dict) and "PATH" in value


def module_name(item: object) -> str:
    """Returns the module of a function or class, if it is from the project. That may be a compiled one."""
    name = getattr(item, "__module__", None)
    file = getattr(sys.modules.get(name), "__file__", None) if isinstance(name, str) else None
    return str(name) if file and own_modules.is_own(file) else ""


def current_line(main: Scope) -> int | None:
    """Returns the line that the top level of the main module is at, or None if it has ended."""
    frames = (frame for frame in main_frames() if frame.f_globals is main and frame.f_code.co_name == "<module>")
    return next((frame.f_lineno for frame in frames), None)


def without_coding(text: str) -> str:
    """Returns a text that can be saved as UTF-8, although its file has named another encoding."""
    lines = text.split("\n")
    lines[:2] = ["#" if line.lstrip().startswith("#") and "coding" in line else line for line in lines[:2]]
    return "\n".join(lines)


# ---- What the calls of a session need ----

SLOW_TO_READ = 64 << 10  # bytes; see Reading


class Reading:
    """A global variable, as it was last read. Reading a large one for each of many calls would take too long. So while
    earlier calls are under way, only an assignment counts as a change; a local pool would not even see that."""

    def __init__(self, name: Name, value: Any, program: Program, store: Store) -> None:
        self.original = self.value = value  # the second is what travels, and may be an Expected
        self.named: Sequence[Any] = ()
        self.digest = b""  # empty if nothing travels
        self.is_large = self.is_fixed = False  # the second says that the program has no code that could change it
        variable = program.sent.get(name)
        current = variable and Variable(variable.scope, variable.path, value)
        pickled = self.pickle(current, variable in program.proved, program, store)
        if pickled is None:
            return
        sha256, parts = hashlib.sha256(), [*pickled.segments[0], *pickled.buffers]
        for part in parts:
            sha256.update(part)
        for file in pickled.files:
            sha256.update(repr((file._path, file.name, file.size)).encode())
        self.named, self.digest, size = [*self.named, *pickled.named], sha256.digest(), sum(map(len, parts))
        self.is_large = size > SLOW_TO_READ or self.value is not value and self.value.copy is None
        if variable and self.value is not value and self.value.modes:  # the calls use it, but only on workers
            self.is_fixed = not program.origins.is_changed(variable, program.reach.lines())
        elif variable and (size >= LARGE or self.value is not value):
            self.is_fixed = not program.origins.is_changed_in_place(variable)

    def pickle(self, variable: Variable | None, needs_proof: bool, program: Program, store: Store) -> Pickled | None:
        if variable is None:
            return pickling.dump([self.value])
        origins = program.origins
        with contextlib.suppress(Exception):  # expect says why
            share = reduce_shareable if store.can_share else None
            pickled = None if needs_proof else pickling.dump([self.value], inspect=share)
            # Compiled code needs the caller's Python, while the worker's own may be equal.
            if pickled and ("python" not in pickled.versions or is_new(variable, origins) or origins.is_changed(
                variable, by_name=True
            )):
                return pickled
        expected, self.named = expect(variable, origins, program.reach.lines(), program.markers)
        if expected is None or not can_prove(store.nodes, variable.name):
            return None
        self.value = expected
        return pickling.dump([expected])

    def is_current(self, value: Any, is_busy: bool) -> bool:
        is_settled = is_atom(value) or not self.digest or self.is_fixed or self.is_large and is_busy
        return value is self.original and is_settled


@functools.lru_cache(maxsize=None)
def note_default_folder(file: str, name: str) -> None:
    """Adds an option of the main module to runtime.folders. The first call is pickled before its script is known."""
    with contextlib.suppress(ValueError, OSError):  # that call gets the error
        folder_option.of_script(sources.read(file), file, os.path.dirname(file) or os.getcwd(), name)


class CodeTracker:
    """The script only grows, so that the calls of all functions of a session can share its workers."""

    def __init__(
        self, store: Store, initializer: Optional[Sequence[Any]], max_tasks: Optional[int], environment: str = "",
        folders: Optional[Dict[str, Any]] = None, secrets: Any = None,
    ) -> None:
        """initializer is the function, followed by its arguments. The last three are options of the pool."""
        self.secrets = read_secrets(secrets)
        self.store, self.max_tasks, self.environment, self.folders = store, max_tasks, environment, folders or {}
        self.choice = folder_option.Choice()  # what goes along with self.code
        self.script: Any = None  # the one that self.code names
        self.program: Optional[Program] = None  # the latest
        self.lock = threading.RLock()
        self.objects: Dict[Any, Any] = {}  # the functions and classes so far: see key_of
        self.read_objects = 0  # how many of them self.code is for
        self.variables: Dict[Name, Reading] = {}
        self.digests: Dict[Name, bytes] = {}  # of the variables in self.code
        self.markers: object = None  # those that it names
        self.unsent = initializer
        self.initializer_code = getattr(initializer[0], "__code__", None) if initializer else None
        self.initializer: Optional[Parcel] = None
        self.code: Optional[Code] = None
        self.inherited = Inherited()
        self.has_keys = False  # calls of a named run use it
        self.keeps_workers = False  # the option of the pool
        self.initializer_summary: Any = None
        self.summaries: Dict[Any, Any] = {}  # of the variables, by name and digest
        main = vars(sys.modules["__main__"])
        self.options, self.thread = Options("\n".join(sources_of(main)), with_zone=True), threading.current_thread()
        self.known_options = self.options.read()
        self.options_text = json.dumps(self.known_options)
        for name in folder_option.CHECKS.keys() - self.folders if not hasattr(runtime.runtime, "pack") else ():
            note_default_folder(file_of(main), name)
        is_typed = not file_of(main) and "In" not in main and not cells_of(main)  # python -c, or standard input
        if not hasattr(runtime.runtime, "pack"):
            pickling.without_source.update(["__main__"] if is_typed else [])
            sources.tracked_libraries.update([] if is_own(main) else ["__main__"])  # python -m LIBRARY

    def knows(self, named: Iterable[Any]) -> bool:
        return all(self.has(obj) for obj in named)

    def has(self, obj: Any) -> bool:
        key = key_of(obj)
        return key in self.objects and (self.objects[key] is obj or "<" in key[1])

    def has_state(self) -> bool:
        """Reports whether a call may leave something in the global variables for the next one."""
        variables = [variable.original for variable in self.variables.values() if not is_code(variable.original)]
        variables = [value for value in variables if not is_shareable(value)]
        codes = [obj.__code__ for obj in list(self.objects.values()) if isinstance(obj, types.FunctionType)]
        return any(type(value) in (list, dict, set) or hasattr(value, "__dict__") for value in variables) or any(
            step.opname == "STORE_GLOBAL" for code in codes if code is not self.initializer_code
            for step in dis.get_instructions(code)
        )

    def add(self, named: Iterable[Any]) -> None:
        self.objects.update({key_of(obj): obj for obj in named if not self.has(obj)})

    def add_pickled(self, data: bytes) -> None:
        """Takes bytes that the program may have pickled itself, as with dill. The worker then loads them by itself,
        and looks for the program's variables in its own __main__."""
        import pickletools

        main, known = vars(sys.modules["__main__"]), self.inherited.read().get("in_main", [])
        found = set()
        with contextlib.suppress(ValueError):  # it is no pickle
            found = {text for _, text, _ in pickletools.genops(data) if type(text) is str and text in main}
        found = {name for name in found if name.isidentifier() and not name.startswith("__")}
        if not found <= set(known):
            names = self.inherited.read()["in_main"] = sorted(found.union(known))
            with self.lock:
                self.add([eval("lambda: [%s]" % ", ".join(names), main)])  # the analysis follows what a function reads
                self.code = None

    def current(self, named: Iterable[Any], is_busy: bool, values: Iterable[Any] = ()) -> Code:
        """Returns the Code for a call whose pickle names these objects. It is the same object as last time if nothing
        has changed. is_busy says whether earlier calls are under way. values are its arguments."""
        with self.lock:
            if self.unsent is not None:
                self.add(self.store.dump(self.unsent).named)
            before = dict(self.objects)
            try:
                self.add(named)
                self.code = self.read(is_busy, values)
            except BaseException:
                self.objects = before  # one function that cannot be sent must not fail the calls of others
                raise
            return self.code

    def read(self, is_busy: bool, arguments: Iterable[Any]) -> Code:
        count, variables = -1, {}  # type: (int, Dict[Name, Reading])
        while count != len(self.objects):  # a variable may name more code, which may use more variables
            count = len(self.objects)
            program = self.program = program_of(list(self.objects.values()), self.secrets, self.program)
            for module, values in program.state.items():
                for name, value in values.items():
                    if (module, name) not in variables:
                        variables[module, name] = self.variable((module, name), value, program, is_busy)
                        self.add(variables[module, name].named)
        options = stored.OPTIONS[self.store.format], "options"
        variables[options] = self.variable(options, self.read_options(program), program, is_busy)
        self.variables = variables
        digests = {name: variable.digest for name, variable in variables.items() if variable.digest}
        pack, release = self.place_of(program)
        if cached_models.watches_calls:  # place_of has set that
            changed = [one.original for one in variables.values()] if digests != self.digests else []
            if cached_models.note([*arguments, *(self.unsent or ()), *changed]):
                pack, release = self.place_of(program)
        if self.unsent is not None:
            dumped = self.connect({("", "an argument of the initializer"): self.unsent}, program).dump(self.unsent)
            self.initializer = self.store.parcel(dumped, shared=True)
            is_compared = self.has_keys or self.keeps_workers
            self.initializer_summary, self.unsent = is_compared and resume.summary_of(self.unsent, dumped), None
        last = self.code if not self.has_keys or self.code and self.code.summaries else None
        is_new = last is None or last.release != release or self.read_objects != count
        reads_number = last is not None and last.reads_number or is_new and self.reads_number(program)
        self.read_objects = count
        if last is not None and self.digests == digests and self.markers == (program.markers, program.nans):
            code = Code(pack, release, last.setup, reads_number, summaries=last.summaries, template=last.template)
            return last if code == last else code
        state: Dict[str, Dict[str, Any]] = {}
        for module, name in digests:
            state.setdefault(module, {})[name] = variables[module, name].value
        connected = self.connect({name: variables[name].value for name in digests}, program)
        large = [variable.value for variable in variables.values() if variable.is_large]
        parcel = self.store.parcel(connected.dump(large, state), shared=True) if state else None
        inherited = {"recursion_limit": sys.getrecursionlimit(), **self.inherited.read()}
        setup = Setup(parcel, connected.digests(digests), self.initializer, inherited, self.max_tasks)
        if self.keeps_workers:
            setup = workers.to_keep(setup, connected.values, self.initializer_summary)
        self.digests, self.markers = digests, (program.markers, program.nans)
        summaries = resume.summarize_setup(self, setup, connected) if self.has_keys else None
        shares = any(one.is_large or one.value is not one.original for one in variables.values())
        template = workers.template_for(setup, shares)
        return Code(pack, release, setup, reads_number, summaries=summaries, template=template)

    def place_of(self, program: Any) -> Tuple[str, str]:
        """Returns the pack and the release for calls. A task cannot send code, so it uses its own."""
        self.script = program.script and program.script.for_cluster(
            self.store.nodes, self.environment, program.objects, self.secrets)
        self.choice = folder_option.chosen(self.folders, self.store.nodes, self.script)
        if self.choice.root:
            self.script = self.script and self.script.for_folder(self.choice.root)
        source = self.script or getattr(runtime.runtime, "pack")
        return source.name, source.release

    def reads_number(self, program: Any) -> bool:
        """Reports whether the functions, or the modules of the program that they use, may ask for their process."""
        texts = [text for scope in program.reach.scopes.values() for text in sources_of(scope)]
        names = [obj.__code__.co_names for obj in self.objects.values() if isinstance(obj, types.FunctionType)]
        return any("current_process" in words for words in (*texts, *names))

    def connect(self, values: Dict[Name, Any], program: Any) -> Connected:
        return Connected(values, self.store, program.markers, program.nans)

    def read_options(self, program: Any) -> str:
        """Returns the options of libraries as JSON. Other threads have their own, which are not the program's."""
        program.setters.warn()
        if self.options.read(threading.current_thread() is self.thread) is not self.known_options:
            self.known_options, self.options_text = self.options.values, json.dumps(self.options.values)
        self.options.check_cluster(self.store.nodes)
        if self.options.left_out or self.options.plots.left_out:
            codes = [fn.__code__ for fn in program.reach.functions]
            self.options.warn("a worker", {name for code in codes for name in read_code(code)[2]})
        return self.options_text

    def variable(self, name: Name, value: Any, program: Program, is_busy: bool) -> Reading:
        known = self.variables.get(name)
        is_current = known is not None and known.is_current(value, is_busy)
        return known if known and is_current else Reading(name, value, program, self.store)


def read_secrets(names: Any) -> Tuple[str, ...]:
    """Checks the option secrets."""
    names = () if names is None else names
    if not isinstance(names, (list, tuple, set)) or not all(type(one) is str and one.isidentifier() for one in names):
        raise ValueError('secrets: use a list with the names of environment variables, such as ["HF_TOKEN"]')
    if names and not getattr(getattr(runtime.runtime, "pack", None), "has_calls", True):  # a pool passes its own on
        raise TypeError("a pool inside a @task cannot get secrets: give them to the task, and pass their values")
    return tuple(sorted(set(names)))


def key_of(obj: Any) -> Any:
    """A loop may create any number of closures from the same code, and a notebook any number of versions of a
    function. The first closure stands for all, and the newest version replaces the others."""
    name = obj.__qualname__
    return obj.__module__, name, getattr(obj, "__code__", None) if "<" in name else None


# ---- Variables that are pickled together ----

# These are what the workers of a local pool inherit: the global variables, and the arguments of the initializer. A
# pickle of its own would give each array separate memory, turn a marker such as object() into another one, and hide
# that a write to shared memory is lost.

Name = Tuple[str, str]  # a module, and a variable in it


class Connected:
    """Some variables, and what they have in common."""

    def __init__(self, values: Mapping[Name, Any], store: Store, markers: Markers, nans: Markers) -> None:
        self.values, self.store, self.nans, self.named = values, store, nans, {**markers, **nans}
        self.parts = {name: {id(part): part for part in parts_of(value, nans)} for name, value in values.items()}
        self.reduced: Dict[int, Any] = {key: (state.marker, name) for key, name in markers.items()}  # by id
        self.memory: Dict[int, Any] = {}  # for each array that overlaps others, the memory of them all
        parts = {key: part for parts in self.parts.values() for key, part in parts.items()}
        for group in views.overlapping(part for part in parts.values() if not is_shared(part)):
            self.add_views(group)

    def add_views(self, arrays: List[Any]) -> None:
        memory, reduced = pickling.reduce_views(arrays)
        self.memory.update(dict.fromkeys(reduced, memory))
        self.reduced.update(reduced)

    def digests(self, own: Mapping[Name, bytes]) -> Dict[Name, bytes]:
        """Returns the digests for a worker, which replaces only the variables that have a new one. So those that are
        connected must change together."""
        whole = {id(value) for value in self.values.values() if not is_atom(value)} | self.memory.keys()
        groups = {name: {name} for name in own}
        first: Dict[int, Name] = {}
        for name, parts in self.parts.items():
            for key in parts.keys() & whole:
                other = first.setdefault(id(self.memory[key]) if key in self.memory else key, name)
                if groups[other] is not groups[name]:
                    group = groups[other] | groups[name]
                    groups.update(dict.fromkeys(group, group))
        digests = {}
        for name, group in groups.items():  # a later function may be the first to name a marker
            markers = sorted(self.named[key] for key in self.parts[name].keys() & self.named.keys())
            digests[name] = hashlib.sha256(repr([sorted(own[item] for item in group), markers]).encode()).digest()
        return digests

    def reduce(self, obj: Any) -> Any:
        if id(obj) not in self.reduced and (reduced := reduce_singleton(obj)):
            return reduced
        if reduced := self.store.inspect(obj):
            return reduced
        if is_shared(obj):
            names = (name for (_, name), parts in self.parts.items() if id(obj) in parts)
            return reduce_shared(obj, next(names, "an array"))
        return self.reduced.get(id(obj))

    def dump(self, large: Sequence[Any], *rest: Any) -> Pickled:
        """Pickles values that consist of the variables. The large ones are apart, so that they are not sent again."""
        apart = sorted((value for value in large if not is_atom(value)), key=lambda value: -size_of(value))
        return pickling.dump([*large, *rest], apart[:MAX_APART], self.reduce, self.nans, format=self.store.format)
