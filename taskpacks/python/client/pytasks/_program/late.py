"""Gives a worker the settings from plots.py and setters.py. Importing a library can take a second, and most calls do
not need matplotlib, so the settings of each wait until the code imports it.

They are among the options of options.py. PREFIX and the name of a module has a list of these, where all parts are
Python, and _ is the module:

    [PATH, VALUE]               _PATH = VALUE. A PATH that begins with _load(NAME) is in another module
    [PATH, ARGUMENTS, GETTER]   _PATH(ARGUMENTS). _GETTER() returns what sets it back"""

from __future__ import annotations

import functools
import sys
from importlib import import_module

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

PREFIX = "set:"
PLOTS = "matplotlib"


class Late:
    def __init__(self, after_import: Callable[[str, Callable[[Any], None]], None]) -> None:
        self.after_import = after_import
        self.waiting: dict[str, Any] = {}
        self.watched: set[str] = set()
        self.undo: list[Callable[[], object]] = []
        self.plot_defaults: dict[str, Any] | None = None  # of what the import has set

    def set(self, options: dict[str, Any]) -> None:
        """Replaces the settings."""
        while self.undo:
            attempt("an earlier value", self.undo.pop())
        self.waiting = {key: value for key, value in options.items() if key == PLOTS or key.startswith(PREFIX)}
        for key in list(self.waiting):
            module = key.rpartition(":")[2]
            for name in {module.partition(".")[0], module}:  # the code may reach the setting by another way
                if name in sys.modules or key not in self.watched:
                    self.after_import(name, functools.partial(self.apply, key, module))
            self.watched.add(key)

    def apply(self, key: str, name: str, _: object) -> None:
        entries = self.waiting.pop(key, None)
        if key == PLOTS and entries is not None:
            return self.apply_plots(sys.modules[name], entries)
        for entry in entries or ():
            attempt(name + entry[0], functools.partial(self.run, name, *entry))

    def run(self, module: str, path: str, value: str, getter: str = "") -> None:
        scope: dict[str, Any] = {"_": import_module(module), "__load": import_module}
        form = "_%s(%s)" if getter else "_%s = %s"
        try:
            scope["old"] = eval("_" + (getter + "()" if getter else path), scope)
            back = form % (path, "**old" if value.startswith("**") else "old")
        except (AttributeError, KeyError):
            back = "del _" + path
        exec(form % (path, value), scope)
        self.undo.append(functools.partial(exec, back, scope))

    def apply_plots(self, matplotlib: Any, texts: dict[str, str]) -> None:
        from . import plots

        def change(name: str) -> None:
            value = plots.value_of(matplotlib, name, texts[name]) if name in texts else usual[name]
            plots.write(matplotlib, name, value)
            self.undo.append(functools.partial(plots.write, matplotlib, name, before[name]))

        if self.plot_defaults is None:
            self.plot_defaults = plots.changed(matplotlib)
        before, usual = plots.current(matplotlib), self.plot_defaults
        for name in {**usual, **texts}:
            attempt("%s of matplotlib" % name, functools.partial(change, name))


def attempt(name: str, change: Callable[[], object]) -> None:
    try:
        change()
    except Exception as err:  # the node may have another version of the library
        print("pytasks: this node cannot set %s: %s: %s" % (name, type(err).__name__, err), file=sys.stderr)
