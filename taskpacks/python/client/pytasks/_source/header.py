"""Reads the header of a script, as PEP 723 defines it. Package taskpacks/python does the same in Go.

    # /// script
    # dependencies = ["numpy"]
    # ///
"""

from __future__ import annotations

from typing import Any

from .._base.text import MARK, with_newlines

START, END = "# /// script", "# ///"
MAX_ENDS = 100  # how many lines of a header may look like its end


def script_header(source: str, filename: str) -> dict[str, Any]:
    """Returns the TOML table in the header of a script, or {} if it has none. For a mistake, it raises a ValueError
    with the file and the line. A header without an end gets a warning, because PEP 723 says to ignore it."""
    if START not in source:
        return {}
    lines = with_newlines(source.lstrip(MARK)).split("\n")
    header, end = None, -1
    for start, line in enumerate(lines):
        if start <= end or line.rstrip(" \t") != START:
            continue
        table, end = read_block(lines, start, filename)
        if table is not None and header is not None:
            raise ValueError("%s: line %d: a second block begins with %s; join them" % (filename, start + 1, START))
        header = header if table is None else table
    return header or {}


def read_block(lines: list[str], start: int, filename: str) -> tuple[dict[str, Any] | None, int]:
    """Returns the table of the block that begins at lines[start], and the index of its last line. The table is None
    if the block has no end."""
    from .._base.toml import TOMLError, loads

    stop = start + 1
    while stop < len(lines) and lines[stop][:2] in ("#", "# "):
        stop += 1
    ends = [i for i in range(start + 1, stop) if lines[i].rstrip(" \t") == END]
    if not ends:
        import warnings

        message = 'the block "%s" is ignored: begin each of its lines with "# ", and end it with "%s"' % (START, END)
        warnings.warn_explicit(message, UserWarning, filename, start + 1, registry=_warned.setdefault(filename, {}))
        return None, stop - 1
    problems = []
    for end in ends[:MAX_ENDS]:  # a string of several lines may contain what looks like the end
        try:
            return loads("".join(line[2:] + "\n" for line in lines[start + 1:end])), end
        except TOMLError as err:
            problems.append("%s: line %d: the script header is not valid TOML: %s" % (
                filename, start + 1 + err.line, err.cause,
            ))
    raise ValueError(problems[0])


_warned: dict[str, Any] = {}  # by file, what the module warnings needs to show a warning once
