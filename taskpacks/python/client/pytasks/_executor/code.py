"""Keeps track of the code and the global variables that the calls of a session need."""

from __future__ import annotations

import dis
import hashlib
import json
import sys
import threading
import types
import warnings
from typing import Any, Dict, Iterable, Optional, Sequence, Tuple

from .. import stored
from .._base import runtime
from .._program.options import Options
from .._program.reach import read_code
from .._program.texts import sources_of
from .._source.cells import cells_of
from .._source.main_block import file_of
from . import by_value, pickling
from .connected import Connected, Name
from .envelope import Setup
from .inherited import Inherited
from .jobs import Code
from .pickling import Parcel, is_atom
from .program import program_of
from .store import Store

LARGE = 64 << 10  # bytes; see Variable


class Variable:
    """A global variable, as it was last read. Reading a large one for each of many calls would take too long. So while
    earlier calls are under way, only an assignment counts as a change; a local pool would not even see that."""

    def __init__(self, name: Name, value: Any) -> None:
        self.value, self.is_large = value, False
        self.named: Sequence[Any] = ()
        self.digest = b""  # empty if it cannot be pickled
        try:
            pickled = by_value.dump([value])
        except Exception as err:
            warnings.warn(
                "the global variable %s of %s cannot be sent to the cluster (%s), so the workers have only what"
                " importing the module gives them: set it in an initializer" % (name[1], name[0], err), RuntimeWarning
            )
            return
        sha256, parts = hashlib.sha256(), [*pickled.segments[0], *pickled.buffers]
        for part in parts:
            sha256.update(part)
        for file in pickled.files:
            sha256.update(repr((file._path, file.name, file.size)).encode())
        self.named, self.digest, self.is_large = pickled.named, sha256.digest(), sum(map(len, parts)) > LARGE

    def is_current(self, value: Any, is_busy: bool) -> bool:
        return value is self.value and (is_atom(value) or not self.digest or self.is_large and is_busy)


class CodeTracker:
    """The script only grows, so that the calls of all functions of a session can share its workers."""

    def __init__(self, store: Store, initializer: Optional[Sequence[Any]], max_tasks: Optional[int]) -> None:
        """initializer is the function, followed by its arguments."""
        self.store, self.max_tasks = store, max_tasks
        self.lock = threading.RLock()
        self.objects: Dict[Any, Any] = {}  # the functions and classes so far: see key_of
        self.read_objects = 0  # how many of them self.code is for
        self.variables: Dict[Name, Variable] = {}
        self.digests: Dict[Name, bytes] = {}  # of the variables in self.code
        self.markers: object = None  # those that it names
        self.unsent = initializer
        self.initializer_code = getattr(initializer[0], "__code__", None) if initializer else None
        self.initializer: Optional[Parcel] = None
        self.code: Optional[Code] = None
        self.inherited = Inherited()
        main = vars(sys.modules["__main__"])
        self.options, self.thread = Options("\n".join(sources_of(main)), with_zone=True), threading.current_thread()
        self.known_options = self.options.read()
        self.options_text = json.dumps(self.known_options)
        if not hasattr(runtime.runtime, "pack") and not file_of(main) and "In" not in main and not cells_of(main):
            pickling.without_source.add("__main__")  # python -c, or a program from standard input

    def knows(self, named: Iterable[Any]) -> bool:
        return all(self.has(obj) for obj in named)

    def has(self, obj: Any) -> bool:
        key = key_of(obj)
        return key in self.objects and (self.objects[key] is obj or "<" in key[1])

    def has_state(self) -> bool:
        """Reports whether a call may leave something in the global variables for the next one."""
        variables = [variable.value for variable in self.variables.values()]
        codes = [obj.__code__ for obj in list(self.objects.values()) if isinstance(obj, types.FunctionType)]
        return any(type(value) in (list, dict, set) or hasattr(value, "__dict__") for value in variables) or any(
            step.opname == "STORE_GLOBAL" for code in codes if code is not self.initializer_code
            for step in dis.get_instructions(code)
        )

    def add(self, named: Iterable[Any]) -> None:
        self.objects.update({key_of(obj): obj for obj in named if not self.has(obj)})

    def current(self, named: Iterable[Any], is_busy: bool) -> Code:
        """Returns the Code for a call whose pickle names these objects. It is the same object as last time if nothing
        has changed. is_busy says whether earlier calls are under way."""
        with self.lock:
            if self.unsent is not None:
                self.add(self.store.dump(self.unsent).named)
            before = dict(self.objects)
            try:
                self.add(named)
                self.code = self.read(is_busy)
            except BaseException:
                self.objects = before  # one function that cannot be sent must not fail the calls of others
                raise
            return self.code

    def read(self, is_busy: bool) -> Code:
        count, variables = -1, {}  # type: (int, Dict[Name, Variable])
        while count != len(self.objects):  # a variable may name more code, which may use more variables
            count = len(self.objects)
            program = program_of(list(self.objects.values()))
            for module, values in program.state.items():
                for name, value in values.items():
                    if (module, name) not in variables:
                        variables[module, name] = self.variable((module, name), value, is_busy)
                        self.add(variables[module, name].named)
        options = stored.OPTIONS[self.store.format], "options"
        variables[options] = self.variable(options, self.read_options(program), is_busy)
        self.variables = variables
        digests = {name: variable.digest for name, variable in variables.items() if variable.digest}
        pack, release = place_of(program)
        if self.unsent is not None:
            arguments = self.connect({("", "an argument of the initializer"): self.unsent}, program).dump(self.unsent)
            self.initializer, self.unsent = self.store.parcel(arguments, shared=True), None
        last = self.code
        is_new = last is None or last.release != release or self.read_objects != count
        reads_number = last is not None and last.reads_number or is_new and self.reads_number(program)
        self.read_objects = count
        if last is not None and self.digests == digests and self.markers == (program.markers, program.nans):
            code = Code(pack, release, last.setup, reads_number)
            return last if code == last else code
        state: Dict[str, Dict[str, Any]] = {}
        for module, name in digests:
            state.setdefault(module, {})[name] = variables[module, name].value
        connected = self.connect({name: variables[name].value for name in digests}, program)
        large = [variable.value for variable in variables.values() if variable.is_large]
        parcel = self.store.parcel(connected.dump(large, state), shared=True) if state else None
        inherited = {**settings(), **self.inherited.read()}
        setup = Setup(parcel, connected.digests(digests), self.initializer, inherited, self.max_tasks)
        self.digests, self.markers = digests, (program.markers, program.nans)
        return Code(pack, release, setup, reads_number)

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

    def variable(self, name: Name, value: Any, is_busy: bool) -> Variable:
        known = self.variables.get(name)
        return known if known is not None and known.is_current(value, is_busy) else Variable(name, value)


def place_of(program: Any) -> Tuple[str, str]:
    """Returns the pack and the release for calls. A task cannot send code, so it uses its own."""
    source = program.script or getattr(runtime.runtime, "pack")
    return source.name, source.release


def key_of(obj: Any) -> Any:
    """A loop may create any number of closures from the same code, and a notebook any number of versions of a
    function. The first closure stands for all, and the newest version replaces the others."""
    name = obj.__qualname__
    return obj.__module__, name, getattr(obj, "__code__", None) if "<" in name else None


def settings() -> Dict[str, Any]:
    """Returns the settings of the interpreter that the workers of a local pool would inherit."""
    return {"recursion_limit": sys.getrecursionlimit()}
