"""The settings of matplotlib. Styles, rc() and the themes of seaborn all end up in its rcParams.

Those that differ from matplotlib's defaults travel as Python expressions, by name. So do the colors such as "b", which
seaborn changes. Importing matplotlib can take a second, and most calls do not need it, so on a worker the settings wait
until the code imports it."""

from __future__ import annotations

import enum
import re
import sys
from importlib import import_module
from typing import Any, Callable, Dict

LIBRARY = "matplotlib"
OF_SCREEN = re.compile(r"interactive|toolbar|backend_fallback|savefig\.directory|(keymap|macosx|tk|webagg)\..*")
FILE_BACKENDS = ("cairo", "pdf", "pgf", "ps", "svg")  # others need a screen, and a worker has agg instead
RESETS = re.compile(r"rcParams|style\.(use|context)|\brc(_\w+|defaults)?\(|set_(theme|style|context|orig|defaults)")
COLORS = "bgrcmyk"


class Plots:
    """The caller's side."""

    def __init__(self, source: str) -> None:
        """source is that of the program."""
        self.source, self.may_reset = source, bool(RESETS.search(source))
        self.known: Dict[str, Any] = {}
        self.values: Dict[str, str] | None = None
        self.left_out: set[str] = set()

    def read(self) -> Dict[str, str] | None:
        """Returns None if there is nothing to send. An empty dict undoes what the worker's import has set."""
        matplotlib = sys.modules.get(LIBRARY)
        if not hasattr(matplotlib, "rcParamsOrig"):
            return None
        now = current(matplotlib)
        try:
            if now == self.known:
                return self.values
        except ValueError:  # it has compared arrays
            pass
        self.known = {name: list(value) if type(value) is list else value for name, value in now.items()}
        values, usual = {}, defaults(matplotlib)
        for name, value in now.items():
            # rcParams shares its lists with the defaults, so a change in place does not show.
            is_named = type(value) is list and re.search(r"""\[.%s.\]\.""" % name, self.source)
            if name == "backend" and str(value).lower() not in FILE_BACKENDS or OF_SCREEN.fullmatch(name):
                continue
            try:
                if value is not usual.get(name) and text_of(value) != text_of(usual.get(name)) or is_named:
                    values[name] = text_of(value)
            except ValueError:
                self.left_out.add("%s of %s" % (name, LIBRARY))
        self.values = values if values or self.may_reset else None
        return self.values


class WorkerPlots:
    """The worker's side."""

    def __init__(self, after_import: Callable[[str, Callable[[Any], None]], None]) -> None:
        self.texts: Dict[str, str] | None = None  # those of the current call
        self.before: Dict[str, Any] = {}  # the values that they have replaced
        self.defaults: Dict[str, Any] | None = None  # of what the import has set
        if LIBRARY not in sys.modules:
            after_import(LIBRARY, lambda _: self.set(self.texts))

    def set(self, texts: Dict[str, str] | None) -> None:
        """Replaces the settings with those from Plots.read."""
        self.texts, matplotlib = texts, sys.modules.get(LIBRARY)
        while self.before:
            write(matplotlib, *self.before.popitem())
        if matplotlib is None or texts is None:
            return
        if self.defaults is None:
            usual = defaults(matplotlib)
            self.defaults = {name: usual[name] for name in Plots("").read() or () if name in usual}
        now = current(matplotlib)
        for name in {**self.defaults, **texts}:
            try:
                value = value_of(matplotlib, name, texts[name]) if name in texts else self.defaults[name]
                write(matplotlib, name, value)
                self.before[name] = now[name]
            except Exception as err:  # the node may have another version
                print("pytasks: this node cannot set %s of matplotlib: %r" % (name, err), file=sys.stderr)


def current(matplotlib: Any) -> Dict[str, Any]:
    colors = matplotlib.colors.ColorConverter.colors
    return dict(dict.items(matplotlib.rcParams), **{name: colors[name] for name in COLORS})  # items() picks a backend


def defaults(matplotlib: Any) -> Dict[str, Any]:
    return {**dict(dict.items(matplotlib.rcParamsDefault)), **matplotlib.colors.BASE_COLORS, "backend": "agg"}


def text_of(value: Any) -> str:
    kind = type(value)
    if isinstance(value, enum.Enum):
        return text_of(value.value)
    if kind.__module__ == "numpy":
        return text_of(value.tolist())
    if value is None or isinstance(value, (str, int, float)):
        return repr(value)
    if isinstance(value, (list, tuple)):
        return ("[%s]" if isinstance(value, list) else "(%s)") % "".join(text_of(item) + "," for item in value)
    if kind is dict:
        return "dict(%s)" % text_of(list(value.items()))
    if kind.__name__ == "Cycler":
        return "cycler(**%s)" % text_of(dict(sorted(value.by_key().items())))
    if kind.__module__ == "matplotlib.patheffects":  # as from xkcd()
        return "effect(%r, %s)" % (kind.__name__, text_of(vars(value)))
    raise ValueError("not data")


def effect(name: str, attributes: Dict[str, Any]) -> object:
    made = object.__new__(getattr(import_module("matplotlib.patheffects"), name))
    vars(made).update(attributes)
    return made


def value_of(matplotlib: Any, name: str, text: str) -> Any:
    value = eval(text, {"cycler": matplotlib.rcsetup.cycler, "effect": effect, "inf": 1e999, "nan": float("nan")})
    if name == "image.cmap" and value.partition("_")[0] in ("rocket", "mako", "flare", "crest", "vlag", "icefire"):
        import_module("seaborn")  # which registers these
    return value


def write(matplotlib: Any, name: str, value: Any) -> None:
    if name == "backend":
        matplotlib.use(value if isinstance(value, str) else "agg")
    elif len(name) == 1:
        matplotlib.colors.ColorConverter.colors[name] = value
    else:
        matplotlib.rcParams[name] = value
