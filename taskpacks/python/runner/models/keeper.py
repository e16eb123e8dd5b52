"""Decides whether a worker that has loaded a model may serve the next start of its program.

A local process starts fresh. So the worker agrees only if a new one would get to where it is now: the new start sends
the same variables, the calls so far have changed none, what the loading has read is unchanged, and it has written
nothing that the program could miss. If in doubt, it declines, and the node starts another worker.

The import and a pool's initializer may load the model. So may a call, but only in a *loader*: a function with
lru_cache, or one without parameters that sets a global variable. Any other model may depend on an earlier call."""

from __future__ import annotations

import ast
import dis
import gc
import os
import sys
import threading
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Callable, Dict, Iterator, List, Optional, Set, Tuple

from pytasks._program.options import LIBRARIES, SETTERS
from pytasks._program.state import seed_again
from pytasks._source.statements import called, chain_of, configures

from ..base.hub import versions
from ..base.reads import reads
from ..checks.generators import Generators
from . import chance, start
from .inputs import Inputs, is_output
from .picture import Picture, Unknown
from .source import Source, names_in, texts_in

MAX_WATCHED = 16 << 20  # bytes of variables in a worker that has no model yet, and may never get one
MAX_LOADS = 16  # by the calls of a worker; the results of later ones are not kept for the next start
OUTSIDE = {"connect", "create_engine", "subprocess", "system", "popen"}  # these read what no file shows
SETTING = {name for names in SETTERS.values() for name in names}
USE_CACHE = ": if that is the model, return it from a function with functools.cache instead"
RESUMES = 0x20 | 0x80 | 0x200  # the flags of generators and coroutines


class Keeper:
    def __init__(self, pack: Any, request: Dict[str, Any], setup: Any, initializer: str) -> None:
        """Takes a worker that is about to run its first call. initializer is the name of that function."""
        self.pack, self.start = pack, start.describe(request, setup)
        self.why = ""  # no other start can have this worker
        self.functions = {initializer}  # the names of those that have loaded something
        self.inputs = Inputs()  # the paths that they have read
        self.results: Dict[int, Picture] = {}  # of the loaders with a cache, by id
        self.is_empty: Dict[int, bool] = {}  # by the id of a cache: whether it was when it was first seen
        self.loads, self.lock = 0, threading.Lock()  # the lock is held while a loader runs
        self.cached: Set[CodeType] = set()
        self.options: List[Dict[str, Any]] = []  # of libraries, at the first call and after each loader
        self.drawn: object = None  # a chance.torch_state, from when the latest loader read its first weights
        self.guard(self.begin)

    def guard(self, step: Callable[..., object], *args: object) -> None:
        """Runs a step, unless the worker has already lost the next start. A call must not fail because of one."""
        paths, reads.paths, reads.on_weights = reads.paths, None, None
        try:
            if not self.why:
                self.paths = paths or {}
                step(*args)
        except Exception as err:
            self.why = str(err) if isinstance(err, Unknown) else "its state cannot be read: %r" % err
        if not self.why:
            reads.paths, reads.on_weights = paths, self.note_weights

    # ---- The state after loading ----

    def begin(self) -> None:
        self.source = Source(self.pack.modules.packed(scope["__file__"]) for scope in self.scopes().values())
        self.picture = self.look()
        self.note_inputs()
        self.check_chance(self.picture)

    def scopes(self) -> Dict[str, Dict[str, Any]]:
        scopes = [vars(module) for module in list(sys.modules.values()) if isinstance(module, ModuleType)]
        return {
            scope["__file__"]: scope for scope in scopes
            if self.pack.modules.contains(scope.get("__file__")) and scope["__file__"].endswith(".py")
        }

    def new_picture(self) -> Picture:
        limit = float("inf") if reads.has_model else MAX_WATCHED
        return Picture(self.pack.modules.contains, self.source, limit)

    def look(self) -> Picture:
        picture = self.new_picture()
        for scope in self.scopes().values():
            picture.add_all(scope["__name__"].rpartition(".")[2] + ".%s", scope)
        names = self.source.texts.intersection(os.environ)
        picture.add_all("os.environ[%s]", {repr(name): os.environ[name] for name in names if is_lasting(name)})
        for place, cache in picture.caches:
            self.cached.add(getattr(cache.__wrapped__, "__code__", None))  # type: ignore[arg-type]
            if not self.is_empty.setdefault(id(cache), not cache.cache_info().currsize):
                picture.add_items(place, sorted(contents_of(cache), key=id))
        picture.seen.clear()
        return picture

    def note_inputs(self, loader: Optional[CodeType] = None) -> None:
        """Takes what has been read since the call began, and what the source names: native code may have read that.
        Without a loader, this is for the import and the initializer."""
        code = self.source.reach(self.functions)
        names = names_in(code)

        def of_loading(effects: Dict[str, Set[object]]) -> List[str]:
            return [key for key, running in list(effects.items()) if loader is None or running & {loader, None}]

        for outside in [*of_loading(reads.hosts), *sorted(names & OUTSIDE)]:
            raise Unknown("loading has used %s, which may answer differently now" % outside)
        for path in filter(is_output, of_loading(reads.writers)):
            raise Unknown("loading writes %s, so each start must do that" % os.path.basename(path))
        values = [value for scope in self.scopes().values() for name, value in scope.items() if name in names]
        named = texts_in(code) | {str(value) for value in values if isinstance(value, (str, os.PathLike))}
        self.inputs.add(self.paths, named, self.pack.folder_copy)
        self.generators = generator_states() if any("seed" in name for name in names) else {}
        self.options.append({name: value for name, value, _ in library_options()})

    def check_chance(self, picture: Picture) -> None:
        of_calls = names_in(self.source.of_calls(self.functions))
        if name := chance.kept_call(self.source.runs(self.functions), of_calls, bool(self.generators)):
            raise Unknown("loading keeps a result of %s(), which is another one in each start" % name)
        modules = [module for module in (reference() for reference, _ in picture.modes) if module is not None]
        if not self.generators and (name := chance.random_layer(modules, self.drawn)):
            raise Unknown("a layer %s may have random weights: call torch.manual_seed while loading" % name)

    # ---- Calls ----

    def begin_call(self, request: Dict[str, Any], setup: Any) -> None:
        if not self.why and (part := start.difference(self.start, start.describe(request, setup))):
            self.why = "%s has changed between earlier calls" % part
        reads.begin(not self.why)

    def note_weights(self) -> None:
        """Finds the loader among the callers, and waits until it returns."""
        frames: List[FrameType] = []
        frame: Optional[FrameType] = sys._getframe()
        while frame is not None:
            frames += [frame] if self.pack.modules.contains(frame.f_globals.get("__file__")) else []
            frame = frame.f_back
        loader = next((one for one in reversed(frames) if one.f_code in self.cached), None)
        loader = loader or next((one for one in frames[:-1] if sets_global(one.f_code)), None)
        if loader is None or loader.f_code.co_flags & RESUMES or self.loads == MAX_LOADS or sys.getprofile():
            return
        if not self.lock.acquire(blocking=False):
            return

        def watch(frame: FrameType, event: str, result: object) -> None:
            if frame is loader and event == "return":
                sys.setprofile(None)
                if dis.opname[frame.f_code.co_code[frame.f_lasti]].startswith("RETURN"):  # and not an exception
                    self.guard(self.note_load, frame.f_code, result)
                self.lock.release()

        self.loads += 1
        self.guard(lambda: setattr(self, "drawn", chance.torch_state()))
        if sets_global(loader.f_code):
            self.guard(self.compare)
        sys.setprofile(watch)

    def note_load(self, code: CodeType, result: object) -> None:
        self.functions.add(code.co_name)
        if code in self.cached:
            self.results[id(result)] = self.picture_of(result)
        if sets_global(code):
            self.picture = self.look()
        self.note_inputs(code)
        self.check_chance(self.results[id(result)] if code in self.cached else self.picture)

    def picture_of(self, result: object) -> Picture:
        picture = self.new_picture()
        picture.add("result", result)
        picture.seen.clear()
        return picture

    def compare(self) -> Picture:
        now = self.look()
        if place := self.picture.difference(now):
            is_variable = place.partition(".")[2].isidentifier()
            was_unset = is_variable and self.picture.places.get(place) in (None, (type(None), None))
            raise Unknown("earlier calls have changed %s%s" % (place, USE_CACHE if was_unset else ""))
        return now

    # ---- The next start ----

    def ask(self, request: Dict[str, Any]) -> str:
        """Returns why the worker cannot serve the start that has sent a request, or ""."""
        if not self.why and (part := start.difference(self.start, start.describe(request))):
            return "%s is not the same" % part
        self.guard(self.check_state)
        return self.why

    def check_state(self) -> None:
        now = generator_states() if self.generators else {}
        for name in self.generators:
            if now.get(name) != self.generators[name]:
                raise Unknown("loading sets a seed, and earlier calls have drawn from %s" % name)
        code = self.source.of_calls(self.functions)
        for node in code:
            chain = configures(node) if isinstance(node, ast.stmt) else ()
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and called(node.value) in SETTING:
                chain = chain_of(node.value.func)
            if chain and not chain[-1].endswith("seed") and self.is_library(chain[0]):
                raise Unknown("calls change a setting with %s: do that while loading" % ".".join(chain))
        for name, value, default in library_options():
            if all(value != earlier.get(name, default) for earlier in self.options):
                raise Unknown("earlier calls have changed the setting " + name)
        for picture in [self.picture, *self.results.values()]:
            for name in names_in(code) & picture.setters.keys():
                raise Unknown("calls may change %s with %s: do that while loading" % (picture.setters[name], name))
        self.caches = self.compare().caches

    def is_library(self, name: str) -> bool:
        """Reports whether a name is that of a module or a function from elsewhere. A function may import it."""
        files = [getattr(sys.modules.get(name), "__file__", None)]
        for value in (scope[name] for scope in self.scopes().values() if name in scope):
            module = sys.modules.get(value.__module__) if isinstance(value, FunctionType) else value
            files += [getattr(module, "__file__", None)] if isinstance(module, ModuleType) else []
        return any(file and not self.pack.modules.contains(file) for file in files)

    def take(self) -> str:
        """Is ask for the moment when the files of the new start are there. It also prepares the worker."""
        self.guard(self.start_again)
        return self.why

    def start_again(self) -> None:
        if why := self.inputs.changed() or versions.outdated():
            raise Unknown(why)
        pictures = [self.picture]
        for _, cache in self.caches:
            if self.is_empty[id(cache)]:
                loaded = [value for value in contents_of(cache) if id(value) in self.results]
                kept = [self.results[id(value)] for value in loaded]
                is_same = not any(map(Picture.difference, kept, map(self.picture_of, loaded)))
                if is_same and len(loaded) == cache.cache_info().currsize:
                    pictures += kept
                else:
                    cache.cache_clear()
        for picture in pictures:
            picture.restore_modes()
        if not self.generators:  # an earlier call may have set a seed
            seed_again()
            if "torch" in sys.modules:
                sys.modules["torch"].seed()


def contents_of(cache: Any) -> List[Any]:
    """Returns the results in a function with lru_cache, and perhaps their keys."""
    parts = [part for part in gc.get_referents(cache) if part is not vars(cache) and part is not cache.__wrapped__]
    if cache.cache_info().maxsize is None:
        return [value for part in parts if type(part) is dict for value in part.values()]
    tables = [part for part in parts if type(part) is dict and part and is_link(next(iter(part.values())))]
    return [part for part in parts if not any(part is table for table in tables)]


def is_link(value: object) -> bool:
    return type(value).__name__ == "_lru_list_elem"


def sets_global(code: CodeType) -> bool:
    """Reports whether a function sets a global variable, and to something that depends on no argument."""
    has_parameters = code.co_argcount or code.co_kwonlyargcount or code.co_flags & 0x0C or code.co_freevars
    return not has_parameters and any(step.opname == "STORE_GLOBAL" for step in dis.get_instructions(code))


def library_options() -> Iterator[Tuple[str, Any, Any]]:
    """Yields the name, the value and the default of each."""
    for library in SETTERS.keys() & sys.modules.keys():
        for name, value, default in LIBRARIES[library][0](sys.modules[library]):
            yield "%s of %s" % (name, library), value, default


def is_lasting(variable: str) -> bool:
    return not variable.startswith("PYTASKS_") and variable != "TMPDIR"


def generator_states() -> Dict[str, object]:
    cuda = sys.modules.get("torch.cuda")
    on_cards = [state.tolist() for state in cuda.get_rng_state_all()] if cuda and cuda.is_initialized() else []
    return {**Generators().before, "CUDA's generator": on_cards}
