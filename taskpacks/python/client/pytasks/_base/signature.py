"""Reads signatures. From Python 3.14 on, that evaluates the annotations, whose names may not exist."""

from __future__ import annotations

import inspect
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict

# Ends the warning about a parameter whose type a node cannot read. The client shows these warnings for scripts.
NOT_CONVERTED = "so the function gets the value as it is in JSON"


def signature(fn: Any, follow_wrapped: bool = True) -> inspect.Signature:
    """Is like inspect.signature, but a name that does not exist becomes a ForwardRef."""
    options: Dict[str, Any] = {"follow_wrapped": follow_wrapped}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        options["annotation_format"] = Format.FORWARDREF
    return inspect.signature(fn, **options)


def annotations_of(cls: type) -> Dict[str, Any]:
    """Returns the annotations that a class has itself, in the same way."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(cls, format=Format.FORWARDREF)
    return dict(vars(cls).get("__annotations__", {}))


def sendable_annotations(fn: Any) -> Dict[str, Any]:
    """Returns the annotations of a function for a pickle. If one cannot be evaluated, all of them are texts."""
    try:
        return dict(fn.__annotations__)
    except Exception:
        if sys.version_info >= (3, 14):
            from annotationlib import Format, get_annotations

            return get_annotations(fn, format=Format.STRING)
        raise


def version_note(err: BaseException) -> str:
    """Returns advice if an import has failed at an annotation that a newer Python would accept, or ""."""
    is_new_syntax = "is not subscriptable" in str(err) or "unsupported operand type(s) for |" in str(err)
    last = err.__traceback__
    if sys.version_info >= (3, 14) or last is None or not (isinstance(err, NameError) or is_new_syntax):
        return ""
    import ast

    while last.tb_next is not None:
        last = last.tb_next
    if last.tb_frame.f_code.co_flags & inspect.CO_OPTIMIZED:  # in a function
        return ""
    try:
        with open(last.tb_frame.f_code.co_filename, "rb") as file:
            nodes = list(ast.walk(ast.parse(file.read())))
    except (OSError, SyntaxError, ValueError):
        return ""
    for annotation in (getattr(node, field, None) for node in nodes for field in ("annotation", "returns")):
        if annotation is None or not annotation.lineno <= last.tb_lineno <= annotation.end_lineno:
            continue
        for part in ast.walk(annotation):
            is_missing = isinstance(part, ast.Name) and repr(part.id) in str(err)
            if isinstance(part, (ast.Subscript, ast.BinOp)) if is_new_syntax else is_missing:
                return (
                    ". The node has Python %d.%d, which evaluates annotations at once:" % sys.version_info[:2]
                    + ' begin the file with "from __future__ import annotations"'
                )
    return ""
