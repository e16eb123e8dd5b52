"""Runs the tasks of a Dask graph. It does not import Dask, so a worker needs that only if the tasks do."""

from __future__ import annotations

from typing import Any, Dict, List, Tuple

from .._executor import display

# A key, its task, the values of the keys that the task names, and the keys that stand for the step before it.
Step = Tuple[Any, Any, Dict[Any, Any], List[Any]]


def run_steps(steps: List[Step], has_nodes: bool) -> Any:
    """Runs a chain of tasks, and returns the last result. With has_nodes, they are the GraphNodes of a newer Dask."""
    result = None
    for position, (key, task, values, previous) in enumerate(steps):
        values.update(dict.fromkeys(previous, result))
        try:
            result = task(values) if has_nodes else evaluate(task, values)
        except BaseException:
            display.failed[:] = [(position, display.shorten(str(key), display.MAX_PREVIEW))]
            raise
        values.clear()
    return result


def evaluate(term: Any, values: Dict[Any, Any]) -> Any:
    """Computes a task of an older Dask, which is a tuple of a function and its arguments."""
    if isinstance(term, list):
        return [evaluate(item, values) for item in term]
    if type(term) is tuple and term and callable(term[0]):
        return term[0](*[evaluate(item, values) for item in term[1:]])
    try:
        hash(term)
    except TypeError:
        return term
    return values.get(term, term)
