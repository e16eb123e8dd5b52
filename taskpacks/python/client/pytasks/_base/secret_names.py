"""Recognizes passwords and keys, and the files that hold them, by their names and their looks."""

from __future__ import annotations

import os
import re

from . import secret_table

NAMED = 4  # files in a message
SECRET_NAME = re.compile(
    r"(?i)secret|passw(or)?d|passphrase|credential|(api|access|private|auth|license)_?key"
    r"|(?<![a-z])(pwd|pass|auth|dsn)(?![a-z])"
)
VAGUE_NAME = re.compile(r"(?i)(token|key)$")  # also in PAD_TOKEN and SORT_KEY, so more decides
PLAIN_NAME = re.compile(
    r"(?i)(^|_)((sort|order|group|join|merge|index|id|primary|foreign|partition|column|label|target|cache)_?key"
    r"|(pad|bos|eos|unk|sep|cls|mask|start|stop|end)_?token)$"
)
SECRET_TEXT = re.compile(
    r"://[^/\s:@]*:[^/\s@]+@|-----BEGIN [A-Z ]*PRIVATE KEY|\b(sk-|ghp_|github_pat_|xox[bp]-|hf_|AKIA|Bearer )[\w-]{12}"
)


def expression_for(patterns: str) -> str:
    """Returns the regular expression for the names in a row of secret_table. It has no groups."""
    rows = patterns, secret_table.EXAMPLES
    names, examples = ("|".join(row.replace(".", r"\.").replace("*", ".*").split()) for row in rows)
    return r"(?is:(?!(?:%s)\Z)(?:%s))" % (examples, names)


SECRET_FILE, LIKELY_FILE = expression_for(secret_table.SECRET), expression_for(secret_table.LIKELY)


def has_secret_content(file: str) -> bool:
    try:
        with open(file, "rb", buffering=0) as opened:
            return bool(re.match(secret_table.CONTENT, opened.read(secret_table.CONTENT_SIZE)))
    except OSError:
        return False  # then it goes nowhere


def not_sending(paths: list[str]) -> str:
    """Returns the message about the secret files of packages."""
    return "not sending %s%s, because they look secret; if tasks need one, rename it or pass it as an argument" % (
        ", ".join(paths[:NAMED]), " and %d more files" % (len(paths) - NAMED) if len(paths) > NAMED else "",
    )


def looks_secret(name: str, text: str) -> bool:
    if SECRET_TEXT.search(text):
        return True
    if not text or re.search(r"(?i)_(file|path|dir|name|url|mode|type|method)$", name) or name == "PWD":
        return False
    if PLAIN_NAME.search(name) and not SECRET_NAME.search(name) and len(text) < 24:
        return False
    is_random = len(text) >= 8 and re.search(r"\d", text) and " " not in text or len(text) >= 24
    return bool(SECRET_NAME.search(name) or VAGUE_NAME.search(name) and (is_random or os.environ.get(name) == text))
