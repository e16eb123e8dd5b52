"""Makes the script of a @task in a notebook or an interactive session."""

from __future__ import annotations

import ast
from typing import Any

from .._base.errors import REASONS
from .._source.cells import UNSET, Scope, cells_of, header_in
from . import hooks
from .extraction import Definitions, no_source
from .reach import Reach
from .values import literal

DURATIONS = ("timeout", "expires", "deadline", "lost_after", "cache")  # a spec has these options in nanoseconds


def task_statement(function: str, name: str | None, spec: dict[str, Any]) -> str:
    """Returns a line that does what task(function) has done in a notebook. The cluster keeps the script, and workers of
    any release run it, so it uses only the public decorator."""
    options = {key: repr(value) for key, value in {**spec, "name": name}.items() if value is not None}
    options.update({key: '"%dns"' % spec[key] if spec[key] >= 0 else "True" for key in DURATIONS if key in spec})
    if "retry_on" in spec:  # the cluster knows an exception only by its name
        stand_in = '__import__("types").new_class(%r, (Exception,))'
        options["retry_on"] = "[%s]" % ", ".join(("%r" if x in REASONS else stand_in) % x for x in spec["retry_on"])
    arguments = ", ".join([function, *map("=".join, options.items())])
    return 'if not hasattr(%s, "remote"): __import__("pytasks").task(%s)' % (function, arguments)


class Notebook:
    """The parts of the cells that a function needs."""

    def __init__(self, fn: Any, options: tuple[str | None, dict[str, Any]]) -> None:
        """options are the name and the spec of its task."""
        self.scope: Scope = fn.__globals__
        self.cell_count = len(self.scope.get("In", ()))
        cells = cells_of(self.scope)
        self.definitions = found = Definitions(self.scope, cells, all_values=True)
        place = found.find(fn.__name__, fn)
        if place is None:
            raise no_source(fn.__name__)
        found.done.add(fn.__name__)
        found.sources[fn.__name__] = self.scope.get(fn.__name__, UNSET)
        found.add_statement(*place, fn.__name__)
        if not any("task" in ast.dump(item) for item in getattr(place[1], "decorator_list", ())):  # as in task(fn)
            found.write(task_statement(fn.__name__, *options))
        own_hooks = hooks.defined_in(self.scope, hooks.start_hooks + hooks.task_hooks)
        found.add((hook.__name__,) for hook in own_hooks)
        self.reach = Reach(lambda scope: scope is self.scope, self.scope)
        self.reach.add([fn, *own_hooks])
        found.add(variable.path[:1] for variable in self.reach.variables.values())  # such as the class of a value
        for cell in cells:
            found.add_registrations(cell.body, cell, self.reach)
        self.source = found.text(header_in(cell.text for cell in cells if "In" in self.scope))[0]
        self.sends_values = False  # whether the cluster is known to take settings

    def check_classes(self, error: ValueError) -> None:
        """Raises a better error if a variable cannot be sent because a cell has defined its class again."""
        for variable in self.reach.variables.values():
            if "the variable %s," % variable.name not in str(error):
                continue
            inside = Reach(lambda scope: scope is self.scope, self.scope)
            inside.add([[variable.value]])
            for cls in map(type, inside.seen.values()):
                if cls.__module__ == self.scope["__name__"] and self.scope.get(cls.__name__, cls) is not cls:
                    raise ValueError(
                        "the variable %s holds an object of an earlier definition of the class %s, and a task gets only"
                        " the latest one: create %s again" % (variable.name, cls.__name__, variable.name)
                    ) from None

    def is_outdated(self) -> bool:
        """Reports whether the script must be made again. A loop that changes a value needs no new script for each
        round, because the calls can carry the value."""
        found = self.definitions
        if self.cell_count != len(self.scope.get("In", ())):
            return True
        if any(self.scope.get(name, UNSET) is not value for name, value in found.sources.items()):
            return True
        if self.reach.has_more():
            return True
        if any(callable(self.scope.get(name)) for name in (*found.absent, *found.literals)):
            return True
        names = found.needed & found.literals.keys() if self.sends_values else set(found.literals)
        return any(literal(self.scope.get(name, UNSET)) != found.literals[name] for name in names)
