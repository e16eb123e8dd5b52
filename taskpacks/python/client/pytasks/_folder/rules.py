"""Decides which files stay on this machine. The patterns have the syntax of gitignore(5)."""

from __future__ import annotations

import functools
import os
import re
from typing import Callable, Iterator, NamedTuple, Optional, Sequence, Tuple

from .._base import conventions, secret_table
from .._base.secret_names import SECRET_FILE

IGNORE = ".pytasksignore"
NAMED = 5  # paths in a message

# The reasons why something stays. Each continues the sentence "it stays here, because".
HISTORY, ENVIRONMENT, CACHE = "it belongs to version control", "it is an environment", "it is a cache"
SECRET, LISTED, LITTER = "it looks secret", "it is listed in " + IGNORE, "no program needs it"
SPECIAL, UNREADABLE, OUTPUT = "it is no ordinary file", "you may not read it", "this program prints to it"
DATA = "it is in data="
GOES = ""  # a pattern with ! has named it
BROAD = "!"  # of a pattern such as !*/ or !*.json, which only takes back the user's own patterns

DEFAULTS = {
    LITTER: "__pycache__/ .DS_Store .pytasks-*",
    HISTORY: ".git .hg/ .svn/ .bzr/ .jj/ .pijul/",
    ENVIRONMENT: ".venv node_modules/ .tox/ .nox/ .pixi/ .direnv/ __pypackages__/",
    CACHE: ".cache/ .mypy_cache/ .pytest_cache/ .ruff_cache/ .hypothesis/ .ipynb_checkpoints/ **/.dvc/cache/",
}
# A folder that has all names of one of these stays, whatever its own name is. The last one is the data of a node.
MARKERS = {
    ("pyvenv.cfg",): ENVIRONMENT, ("conda-meta",): ENVIRONMENT, ("CACHEDIR.TAG",): CACHE, ("node.json", "envs"): SECRET,
}
PRIVATE_KEY = re.compile(secret_table.CONTENT)

CLASSES = {
    "alnum": "a-zA-Z0-9", "alpha": "a-zA-Z", "blank": r" \t", "cntrl": r"\x00-\x1f\x7f", "digit": "0-9", "graph": "!-~",
    "lower": "a-z", "print": " -~", "punct": r"!-/:-@\[-`{-~", "space": r" \t-\r", "upper": "A-Z",
    "xdigit": "0-9a-fA-F",
}
TOKEN = re.compile(r"(?:^|(?<=/))\*{2,}/|\*+|\\.|\[[!^]?\]?(?:\[:\w+:\]|\\.|[^]\\])*\]|.", re.S)
MEMBER = re.compile(r"\[:(\w+):\]|(\\.|.)(?:-(\\.|.))?", re.S)


class Rule(NamedTuple):
    expression: str
    is_for_path: bool  # or else for a name
    needs_folder: bool
    verdict: str


class Rules:
    """The rules in one folder. The last one that matches counts, but only one that names a path overrides a default."""

    def __init__(self, rules: Tuple[Rule, ...]) -> None:
        self.rules = rules
        self.searches = [  # for files, and for folders
            [combine(rules, is_for_path, is_folder) for is_for_path in (False, True)] for is_folder in (False, True)
        ]

    def extended(self, prefix: str, text: str) -> Rules:
        """Returns the rules in a folder that has an ignore file. prefix is empty, or ends with a slash."""
        return Rules((*self.rules, *parse(re.split(r"[\r\n]", composed(text)), composed(prefix), LISTED)))

    def verdict(self, path: str, is_folder: bool) -> Optional[str]:
        """Returns why something in this folder stays, GOES, or None if no rule matches."""
        (names, paths), path = self.searches[is_folder], composed(path)
        last = max(names(path[path.rfind("/") + 1:]), paths(path))
        verdict = None if last < 0 else self.rules[last].verdict
        return self.strict.verdict(path, is_folder) if verdict == BROAD else verdict

    @functools.cached_property
    def strict(self) -> Rules:
        """The defaults, and the patterns that can override them."""
        return Rules(tuple(rule for rule in self.rules if rule.verdict not in (LISTED, BROAD)))


def composed(text: str) -> str:
    return conventions.folded(text, False) if "forms" in conventions.own() else text


def combine(rules: Sequence[Rule], is_for_path: bool, is_folder: bool) -> Callable[[str], int]:
    """Returns a function that gives the number of the last rule of a kind that matches, or -1."""
    numbers = [
        at for at, rule in enumerate(rules) if rule.is_for_path == is_for_path and (is_folder or not rule.needs_folder)
    ][::-1]
    flags = re.S | re.I if "case" in conventions.own() else re.S
    match = re.compile("|".join(rules[number].expression + "()" for number in numbers) or "(?!)", flags).fullmatch
    return lambda text: numbers[(found.lastindex or 1) - 1] if (found := match(text)) else -1


@functools.lru_cache(maxsize=None)
def defaults() -> Rules:
    listed = (rule for reason, text in DEFAULTS.items() for rule in parse(text.split(), "", reason))
    return Rules((*listed, Rule(SECRET_FILE, False, False, SECRET)))


def parse(lines: Sequence[str], prefix: str, reason: str) -> Iterator[Rule]:
    for line in lines:
        line = re.sub(r"(\\.)| +$", lambda found: found[1] or "", line)
        verdict, line = (GOES, line[1:]) if line.startswith("!") else (reason, "" if line.startswith("#") else line)
        needs_folder, line = (True, line[:-1]) if line.endswith("/") else (False, line)
        if verdict == GOES and is_broad(line.rpartition("/")[2]):
            verdict = BROAD
        if "/" in line:
            yield Rule(re.escape(prefix) + translate(line[line.startswith("/"):]), True, needs_folder, verdict)
        elif line:
            yield Rule(translate(line), False, needs_folder, verdict)


def is_broad(name: str) -> bool:
    """Takes the last part of a pattern. One such as *.pem has a wildcard, but names a kind of secret."""
    return bool(re.search(r"[*?\[]", re.sub(r"\\.", "", name))) and not re.fullmatch(SECRET_FILE, name)


def translate(pattern: str) -> str:
    """Returns the regular expression for a pattern. As in git, one that is not valid matches nothing."""
    parts = []
    for found in TOKEN.finditer(pattern):
        token, is_whole = found[0], pattern[found.start() - 1:found.start()] in ("", "/")
        if token.startswith("**") and is_whole and (token.endswith("/") or found.end() == len(pattern)):
            parts.append("(?:.+/)?" if token.endswith("/") else ".+")
        elif token[0] in "*?":
            parts.append("[^/]*" if token[0] == "*" else "[^/]")
        elif token in ("[", "\\", "[]", "[!]", "[^]"):
            return "(?!)"
        else:
            parts.append(translate_set(token[1:-1]) if token[0] == "[" else re.escape(token[-1]))
    return "".join(parts)


def translate_set(text: str) -> str:
    is_negated, members = text[0] in "!^", ""
    for name, first, last in MEMBER.findall(text[is_negated:]):
        if name:
            members += CLASSES.get(name, "")
        else:
            members += re.escape(first[-1]) + ("-" + re.escape(last[-1]) if last[-1:] > first[-1] else "")
    return "(?!/)[%s%s]" % ("^" * is_negated, members) if members else "(?!)"


def pattern_for(path: str) -> str:
    """Returns the pattern that matches only one path."""
    return "/" + re.sub(r"[\\*?\[]| $", r"\\\g<0>", path)


def ignore_file(root: str) -> str:
    """Returns the file for the result of pattern_for, for a message."""
    return IGNORE if os.getcwd() == root else os.path.join(root, IGNORE)


def listing(paths: Sequence[str]) -> str:
    """Returns some paths for a message, on one line."""
    names = ", ".join(path if path.isprintable() else repr(path) for path in paths[:NAMED])
    return names + (" and %d more" % (len(paths) - NAMED) if len(paths) > NAMED else "")
