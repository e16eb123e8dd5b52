"""Keeps the variables of a @task connected, although each of its settings travels by itself, or warns."""

from __future__ import annotations

import ast
from typing import Any

from .._base.notices import tell
from .._checks.seeds import check_seeds
from .._program.classifier import check_files
from .._program.contents import memory_of
from .._program.origins import Origins
from .._program.reach import Reach, Variable
from .._program.views import address_of, bounds_of, is_array, overlapping
from .._source.statements import CURRENT, changed_by, names_in


def views_in(sent: dict[str, Variable]) -> list[dict[str, Any]]:
    """Returns the member views of the settings. sent has the variables by their keys."""
    views, sent = [], {key: variable for key, variable in sent.items() if CURRENT not in variable.path}
    for group in overlapping(variable.value for variable in sent.values()):
        (start, end), ids = bounds_of(group), set(map(id, group))
        start -= start % 16  # keeps the items aligned
        views.append({"size": end - start, "arrays": {
            key: [address_of(variable.value) - start, list(getattr(variable.value, "strides"))]
            for key, variable in sorted(sent.items()) if id(variable.value) in ids
        }})
    return sorted(views, key=lambda view: list(view["arrays"]))


def check_sharing(
    fn: Any, reach: Reach, origins: Origins, sent: list[Variable], explained: list[Variable | None],
) -> None:
    """Warns about what local calls of a task share with the program or with each other. The user has a warning about
    the explained variables already."""
    known = {*sent, *explained}
    own = [variable for variable in reach.variables.values() if variable not in known]
    for variable in own:
        check_files(variable)
    check_writes(fn.__name__, reach, origins, sent)
    check_seeds(fn.__name__, fn.__globals__, reach, origins, own)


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
            if is_array(changed.value) and is_array(other.value):
                if changed in sent and other in sent or not overlapping([changed.value, other.value]):
                    continue
            if memory & memory_of(other.value):
                tell("%s changes %s, which shares data with %s, but on the cluster they are separate copies: use only"
                     " one of them, or use pytasks.Executor" % (task, changed.name, other.name))
                return
