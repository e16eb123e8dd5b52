"""Pickles what the workers of a local pool inherit: the global variables, and the arguments of the initializer.

A pickle of its own would give each array separate memory, turn a marker such as object() into another one, and hide
that a write to shared memory is lost."""

from __future__ import annotations

import hashlib
import sys
import types
from typing import Any, Dict, List, Mapping, Sequence, Tuple

from .._program import state, views
from .._program.contents import parts_of
from .._program.markers import Markers
from . import by_value, shared_memory
from .pickling import MAX_APART, Pickled, is_atom
from .store import Store, size_of

Name = Tuple[str, str]  # a module, and a variable in it


class Connected:
    """Some variables, and what they have in common."""

    def __init__(self, values: Mapping[Name, Any], store: Store, markers: Markers, nans: Markers) -> None:
        self.values, self.store, self.nans, self.named = values, store, nans, {**markers, **nans}
        self.parts = {name: {id(part): part for part in parts_of(value, nans)} for name, value in values.items()}
        self.reduced: Dict[int, Any] = {key: (state.marker, name) for key, name in markers.items()}  # by id
        self.memory: Dict[int, Any] = {}  # for each array that overlaps others, the memory of them all
        parts = {key: part for parts in self.parts.values() for key, part in parts.items()}
        for group in views.overlapping(part for part in parts.values() if not shared_memory.is_shared(part)):
            self.add_views(group)

    def add_views(self, arrays: List[Any]) -> None:
        start, end = views.bounds_of(arrays)
        interface = {"version": 3, "data": (start, False), "shape": (end - start,), "typestr": "|u1"}
        memory = sys.modules["numpy"].asarray(types.SimpleNamespace(__array_interface__=interface, owners=arrays))
        for array in arrays:
            place = array.dtype, array.shape, views.address_of(array) - start, array.strides
            self.memory[id(array)] = memory
            self.reduced[id(array)] = views.view_of, (memory, *place, array.flags.writeable)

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
        if self.store.inspect is not None:
            self.store.inspect(obj)
        if shared_memory.is_shared(obj):
            names = (name for (_, name), parts in self.parts.items() if id(obj) in parts)
            return shared_memory.reduce(obj, next(names, "an array"))
        return self.reduced.get(id(obj))

    def dump(self, large: Sequence[Any], *rest: Any) -> Pickled:
        """Pickles values that consist of the variables. The large ones are apart, so that they are not sent again."""
        apart = sorted((value for value in large if not is_atom(value)), key=lambda value: -size_of(value))
        return by_value.dump([*large, *rest], apart[:MAX_APART], self.reduce, self.nans, format=self.store.format)
