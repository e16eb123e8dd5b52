"""Finds the files and the environment variables that a command names. The worker cannot see what the command opens."""

from __future__ import annotations

import os
import re
import shlex
from typing import Any, Iterator, List, Tuple

MAX_COMMAND = 10_000  # characters
SHELLS = ("sh", "bash", "dash", "zsh")
PRINTERS = ("echo", "printf")
FILE_TOOLS = "cat cd cp du find gzip head ls mv rm sort source stat tail tar test wc [".split()
# Other words may be passwords, which must not get into a result.
PATH = re.compile(r"[\w./*+ -]*(\.[A-Za-z]\w{0,7}|[/*])|\.{0,2}/[\w./*+ -]+")
VARIABLE = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|\$\{?\w+""")


def names_in(command: Any) -> Tuple[List[str], List[str]]:
    """Returns the paths and the variables in a text for the shell, or in a list of arguments."""
    is_text = isinstance(command, (str, bytes, os.PathLike))
    if not is_text and not isinstance(command, (list, tuple)):
        return [], []  # reading an iterator would take the arguments away
    words = [os.fsdecode(word) for word in ([command] if is_text else command)]
    if len(words) > 2 and os.path.basename(words[0]) in SHELLS and re.fullmatch(r"-\w*c", words[1]):
        words, is_text = words[2:], True
    if not is_text:
        return [path for path in paths_in(words) if "*" not in path], []
    text = words[0][:MAX_COMMAND]
    lexer = shlex.shlex(text.replace("\n", " ; "), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        words = list(lexer)
    except ValueError:
        words = text.split()
    return list(paths_in(words)), variables_in(text)


def paths_in(words: List[str]) -> Iterator[str]:
    program = before = ""
    for word in words:
        if word and not word.strip(";&|()"):
            program = ""
        elif before == "<":
            yield word
        elif ">" not in before and word.strip("<>&"):
            value = word.rpartition("=")[2]
            is_operand = program in FILE_TOOLS and re.fullmatch(r"[^\W\d][\w./-]*", word)
            if program not in PRINTERS and (is_operand or PATH.fullmatch(value) and not value.startswith("-")):
                yield value
            program = program or ("" if "=" in word else os.path.basename(word))
        before = word


def variables_in(text: str) -> List[str]:
    """Returns the variables that a text for the shell reads and does not set."""
    parts = [part for part in VARIABLE.findall(text) if part[0] in '"$']
    names = [name for part in parts for name in re.findall(r"(?<!\\)\$\{?([A-Za-z_]\w*)", part)]
    return [name for name in names if not re.search(r"(^|[\s;&|(])%s=|\b(for|read( -r)?) %s\b" % (name, name), text)]
