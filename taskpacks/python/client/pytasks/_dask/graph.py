"""Divides a Dask graph into the tasks of the cluster, and those that must run in the program."""

from __future__ import annotations

import collections
import importlib
import importlib.util
import re
import sys
from typing import Any, Callable, Counter, Dict, Iterator, List, Mapping, Set

from .._base.notices import tell
from .._program.views import is_array
from .._values.tensors import is_tensor
from .steps import Step

# Dask is imported by name, because its annotations differ from one release to the next.
core, local, ordering, utils = (importlib.import_module("dask." + name) for name in ("core", "local", "order", "utils"))
HAS_NODES = hasattr(local, "convert_legacy_graph")  # tasks are objects, and no longer tuples
private: Any = importlib.import_module("dask._task_spec") if HAS_NODES else None
public = importlib.import_module("dask.task_spec") if importlib.util.find_spec("dask.task_spec") else None
spec: Any = public if hasattr(public, "Alias") else private  # older releases do not export all of the classes

MAX_TASKS = 100_000
MAX_KEYS = 10 * MAX_TASKS  # a larger graph is refused before Dask builds its tasks
MAX_CHAIN = 100  # so many tasks of Dask can become one of the cluster
FINALIZE = "finalize-hlgfinalizecompute-"
PARTD = re.compile(r"z?partd-[0-9a-f]{32}")  # the name of the task that opens the folder of a shuffle


def name_of(key: Any) -> str:
    return str(key[0] if type(key) is tuple and key else key)


def too_large(count: int) -> ValueError:
    return ValueError(
        "this Dask graph has %s tasks, but the limit is %s: use larger chunks or fewer partitions, or compute it in"
        " parts" % (format(count, ","), format(MAX_TASKS, ","))
    )


def calls(term: Any, functions: List[Any]) -> bool:
    """Reports whether a task has one of some functions, also inside of tasks that Dask has fused."""
    if HAS_NODES and isinstance(term, spec.Task):
        term = term.func, *term.args
    elif type(term).__name__ == "SubgraphCallable":
        term = term.dsk
    if type(term) in (tuple, list, dict):
        return any(calls(part, functions) for part in (term.values() if type(term) is dict else term))
    return id(term) in map(id, functions)


def take_apart(key: Any, task: Any, functions: List[Any]) -> Dict[Any, Any]:
    """Undoes one level of fusing, so that the program does not compute the chunks that it only has to write. Returns
    new tasks by their keys, or none."""
    if not HAS_NODES:
        terms = task if core.istask(task) else ()
        keys = {at: ("store-source", at, key) for at, term in enumerate(terms) if core.istask(term)}
        parts = {keys[at]: task[at] for at in keys}
        return parts and {**parts, key: tuple(keys.get(at, term) for at, term in enumerate(terms))}
    if type(task) is not spec.Task:
        return {}
    if task.func is getattr(private, "_execute_subgraph", None):
        inner, result, names, *values = task.args
        if not isinstance(names, tuple):  # Dask 2024 has two Dicts, each with a Tuple for each name and value
            pairs = [pair for mapping in task.args[2:] if mapping for pair in getattr(mapping, "args", [None])]
            if not all(isinstance(pair, spec.Task) and len(pair.args) == 2 for pair in pairs):
                return {}
            names, values = [pair.args[0] for pair in pairs], [pair.args[1] for pair in pairs]
        keys = {name: (name_of(name), at, key) for at, name in enumerate([*inner, *names])}
        parts = {keys[name]: part.substitute(keys, keys[name]) for name, part in inner.items()}
        for name, value in zip(names, values):
            if isinstance(value, spec.TaskRef):
                value = spec.Alias(value.key)
            parts[keys[name]] = value if isinstance(value, spec.GraphNode) else spec.DataNode(None, value)
        return {**parts, key: spec.Alias(key, keys[result])}
    for at, value in enumerate(task.args):
        if isinstance(value, spec.Task) and calls(value, functions):
            args = *task.args[:at], spec.TaskRef((name_of(key), at, key)), *task.args[at + 1:]
            return {args[at].key: value, key: spec.Task(key, task.func, *args, **task.kwargs)}
    return {}


class Chain:
    """Tasks of Dask that run as one. Each but the last is read only by the next."""

    def __init__(self, key: Any, inputs: List[Chain], is_local: bool) -> None:
        self.keys, self.inputs = [key], inputs
        self.is_local = is_local  # it runs in the program
        self.readers: List[Chain] = []
        self.is_wanted = False  # the program needs its value


class Graph:
    """The part of a graph that some keys need. chains is in Dask's order, and each comes after its inputs."""

    def __init__(self, graph: Any, wanted: List[Any], fuses: bool, shared_targets: bool) -> None:
        self.tasks: Dict[Any, Any] = {}
        self.dependencies: Dict[Any, Any] = {}
        self.literals: Dict[Any, Any] = {}  # the keys that have a value already
        self.aliases: Dict[Any, Any] = {}  # for each, the key of a task or a literal
        self.readers: Counter[Any] = collections.Counter()  # how many tasks need each key
        self.chains: List[Chain] = []
        self.chain_of: Dict[Any, Chain] = {}
        self.writes: Set[Any] = set()  # the keys of the tasks of dask.array.store that run in the program
        arrays = getattr(sys.modules.get("dask.array.core"), "__dict__", {})
        self.stores = [arrays[name] for name in ("store_chunk", "load_store_chunk") if name in arrays]
        self.cull(graph if isinstance(graph, Mapping) else graph.__dask_graph__(), wanted)
        count = len(self.tasks) - len(self.literals) - len(self.aliases)
        if count > MAX_TASKS:
            raise too_large(count)
        keys = []
        for key in self.in_order():
            if key in self.aliases:
                self.aliases[key] = self.source(self.aliases[key])
            elif key not in self.literals:
                keys.append(key)
        if shared_targets:
            self.writes = set(filter(self.has_local_target, self.writes))
        self.wanted = set(map(self.source, wanted))
        self.link(keys, MAX_CHAIN if fuses else 1)

    def source(self, key: Any) -> Any:
        return self.aliases.get(key, key)

    def cull(self, graph: Any, wanted: List[Any]) -> None:
        if len(graph) > MAX_KEYS:
            raise too_large(len(graph))
        graph = utils.ensure_dict(graph, copy=True)
        if HAS_NODES:
            graph = local.convert_legacy_graph(graph)
        left = list(wanted)
        while left:
            key = left.pop()
            if key in self.tasks:
                continue
            if self.stores and calls(graph[key], self.stores):
                parts = take_apart(key, graph[key], self.stores)
                if parts:
                    graph.update(parts)
                    left.append(key)
                    continue
                self.writes.add(key)
            task = self.tasks[key] = graph[key]
            needs = self.dependencies[key] = task.dependencies if HAS_NODES else core.get_dependencies(graph, key)
            left.extend(needs)
            if HAS_NODES and isinstance(task, spec.DataNode):
                self.literals[key] = task()
            elif not HAS_NODES and not core.has_tasks(graph, task):
                self.literals[key], self.dependencies[key] = task, set()
            elif isinstance(task, spec.Alias) if HAS_NODES else not core.istask(task) and not isinstance(task, list):
                (self.aliases[key],) = needs

    def in_order(self) -> Iterator[Any]:
        """Yields the keys by Dask's priorities, which alone do not promise that inputs come first."""
        ranks = ordering.order(self.tasks) if HAS_NODES else ordering.order(self.tasks, self.dependencies)
        left, done = sorted(self.tasks, key=ranks.__getitem__, reverse=True), set()  # type: (List[Any], Set[Any])
        while left:
            missing = [key for key in self.dependencies[left[-1]] if key not in done]
            if missing:
                left += sorted(missing, key=ranks.__getitem__, reverse=True)
            elif (key := left.pop()) not in done:
                done.add(key)
                yield key

    def has_local_target(self, key: Any) -> bool:
        """Reports whether a write needs a lock, or goes to the memory of the program."""
        task = self.tasks[key]
        terms = [*task.args[1:], *task.kwargs.values()] if HAS_NODES else list(task[2:])
        values = [term() if HAS_NODES and isinstance(term, spec.DataNode) else term for term in terms]
        chunk = getattr(task.args[0], "key", None) if HAS_NODES else task[1]
        values += [self.literals.get(self.source(need)) for need in self.dependencies[key] if need != chunk]
        return any(is_array(value) or is_tensor(value) or hasattr(value, "acquire") for value in values)

    def link(self, keys: List[Any], max_length: int) -> None:
        needs = {key: {self.source(need) for need in self.dependencies[key]} for key in keys}
        self.readers.update(need for key in keys for need in needs[key])
        for key in keys:
            inputs = [self.chain_of[need] for need in needs[key] if need not in self.literals]
            is_local = any(chain.is_local for chain in inputs) or self.starts_here(key, len(inputs))
            if len(inputs) == 1 and not is_local and len(inputs[0].keys) < max_length:
                last = inputs[0].keys[-1]
                if self.readers[last] == 1 and last not in self.wanted:
                    inputs[0].keys.append(key)
                    self.chain_of[key] = inputs[0]
                    continue
            chain = self.chain_of[key] = Chain(key, inputs, is_local)
            self.chains.append(chain)
            for other in inputs:
                other.readers.append(chain)
                other.is_wanted = other.is_wanted or is_local
        for key in self.wanted - self.literals.keys():
            self.chain_of[key].is_wanted = True

    def starts_here(self, key: Any, inputs: int) -> bool:
        if PARTD.fullmatch(name_of(key)):
            tell("this graph shuffles through a folder, so the shuffle and all that follows it run in this program:"
                 ' choose the shuffle method "tasks", or set the scheduler before you build the graph')
            return True
        # A newer Dask joins the chunks of a result in a task. A node would need the memory for all, and copy them.
        return key in self.writes or inputs > 1 and key in self.wanted and name_of(key).startswith(FINALIZE)

    def steps(self, chain: Chain, value_of: Callable[[Any], Any]) -> List[Step]:
        """Returns the argument of run_steps. value_of gets the keys of literals and inputs."""
        steps: List[Step] = []
        for key in chain.keys:
            values, previous = {}, []
            for need in self.dependencies[key]:
                source = self.source(need)
                if self.chain_of.get(source) is chain:
                    previous.append(need)
                else:
                    values[need] = value_of(source)
            steps.append((key, self.tasks[key], values, previous))
        return steps
