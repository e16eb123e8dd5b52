"""Adapts a module of a library when the code imports it. Importing it here would slow down every start."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict


class Finder:
    def __init__(self) -> None:
        self.waiting: Dict[str, Callable[[Any], None]] = {}

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        adapt = self.waiting.pop(name, None)  # so that the loop below passes this finder
        if adapt is None:
            return None
        try:
            finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec")]
            spec: Any = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        finally:
            self.waiting[name] = adapt
        if spec is not None and hasattr(spec.loader, "path"):  # then the loader is for this module alone
            run, then = spec.loader.exec_module, adapt

            def exec_module(module: Any) -> None:
                run(module)
                then(module)

            spec.loader.exec_module = exec_module
        return spec


FINDER = Finder()


def after_import(name: str, adapt: Callable[[Any], None]) -> None:
    """Calls adapt with a module, now or as soon as it is imported."""
    if name in sys.modules:
        return adapt(sys.modules[name])
    if not FINDER.waiting:
        sys.meta_path.insert(0, FINDER)
    earlier = FINDER.waiting.get(name)

    def adapt_both(module: Any) -> None:
        if earlier is not None:
            earlier(module)
        adapt(module)

    FINDER.waiting[name] = adapt_both
