"""Tells the program about the environment variables that a call has missed on a node, if this process has them.

The notes come from runner/checks/missed_variables.py. Each has a "name". With "is_prefix" or "any_case", it stands
for several variables, and "seen" has those of the worker."""

from __future__ import annotations

import os
import re
from typing import Any, Dict, List, Sequence

from . import written_files

# These describe the terminal or the session, beside those in MACHINE_VARIABLE. The time zone travels by itself.
SESSION_VARIABLE = re.compile(r"COLUMNS|LINES|COLORTERM|(NO|FORCE)_COLOR|LANGUAGE|TZ|EDITOR|PAGER|OLDPWD|SHLVL|_")


def is_of_machine(variable: str) -> bool:
    from .._program.origins import MACHINE_VARIABLE

    return bool(MACHINE_VARIABLE.fullmatch(variable) or SESSION_VARIABLE.fullmatch(variable))


def missed(notes: Sequence[Dict[str, Any]]) -> List[str]:
    """Returns the variables that a local call would have found, unless the program has been told about them."""
    names = {name for note in notes for name in matching(note)}
    return sorted(name for name in names if not is_of_machine(name) and not is_told(name))


def matching(note: Dict[str, Any]) -> List[str]:
    if "seen" not in note:
        return [note["name"]] if note["name"] in os.environ else []
    pattern = re.escape(note["name"]) + (".*" if note["is_prefix"] else "")
    wanted, seen = re.compile(pattern, re.I if note["any_case"] else 0), set(map(str.lower, note["seen"]))
    return [name for name in os.environ if wanted.fullmatch(name) and name.lower() not in seen]


def is_told(variable: str) -> bool:
    """Reports whether there was a warning before the call, as there is for a name that the source spells out."""
    from .._base.notices import _told

    return any('secrets=["%s"]' % variable in text for text in list(_told))


def message(variables: Sequence[str], function: str) -> str:
    return (
        "%s looked for the environment variable%s %s, which only this program has, so the result may differ from a"
        " local one: read %s at the top level of the file, pass the value as an argument, or use"
        ' @task(secrets=["%s"])' % (
            function, "s" * (len(variables) > 1), written_files.listing(variables),
            "them" if len(variables) > 1 else "it", variables[0],
        )
    )
