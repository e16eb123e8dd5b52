"""Makes what a task writes with the module logging reach its log, from the level INFO on.

Most programs configure logging in a part that only runs on the author's machine. The worker adds no handler of its own:
logging.basicConfig would then do nothing, and loggers with their own handlers would print each line twice."""

from __future__ import annotations

from pytasks._base import patches

TYPE_CHECKING = False
if TYPE_CHECKING:
    import ast
    from typing import Any, Dict


class DefaultLevel(int):
    """A level that the worker has set, and not the program."""


def show_info() -> None:
    """Lowers the default level of logging, as soon as somebody imports it. Importing it here would slow down the start
    of every worker."""
    patches.after_import("logging", lower_level)


def lower_level(logging: Any) -> None:
    """Sets the level to INFO until the program gives the root logger a level or a handler."""
    root = logging.root
    if root.handlers or root.level != logging.WARNING:
        return

    def add_own_handler(add_handler: Any, handler: Any) -> None:
        # Functions such as logging.info call basicConfig if there is no handler. That is no choice of the program.
        caller = patches.caller().f_back
        if isinstance(root.level, DefaultLevel) and (caller is None or caller.f_globals is not vars(logging)):
            root.setLevel(logging.WARNING)
        add_handler(handler)

    root.setLevel(DefaultLevel(logging.INFO))
    patches.wrap(root, "addHandler", add_own_handler)
    logging.lastResort.setLevel(logging.NOTSET)  # prints the lines for which there is no handler


def configure_as_main(source: bytes) -> None:
    """Repeats a call of logging.basicConfig below `if __name__ == "__main__":` in a script. It takes the level and the
    format, as far as they are constants. Files and handlers belong to the author's machine."""
    if b"basicConfig" not in source or b"__main__" not in source:
        return
    import ast
    import logging

    from pytasks._source.statements import is_main_check

    blocks = [node.body for node in ast.parse(source).body if isinstance(node, ast.If) and is_main_check(node.test)]
    for call in [node.value for block in blocks for node in block if isinstance(node, ast.Expr)]:
        if isinstance(call, ast.Call) and name_of(call.func) == "basicConfig":
            try:
                logging.basicConfig(**options_of(call))
            except (TypeError, ValueError):
                pass  # for example, the format needs a style that is in a variable
            return


def options_of(call: ast.Call) -> Dict[str, Any]:
    options: Dict[str, Any] = {"level": "INFO"}
    for keyword in call.keywords:
        value = getattr(keyword.value, "value", None)
        if keyword.arg in ("level", "format", "datefmt", "style") and isinstance(value, (str, int)):
            options[str(keyword.arg)] = value
        elif keyword.arg == "level" and name_of(keyword.value) in ("DEBUG", "WARNING", "WARN", "ERROR", "CRITICAL"):
            options["level"] = name_of(keyword.value)
    return options


def name_of(node: ast.expr) -> str:
    """Returns "INFO" for INFO and for logging.INFO, and "" for other kinds of expressions."""
    return str(getattr(node, "attr", getattr(node, "id", "")))
