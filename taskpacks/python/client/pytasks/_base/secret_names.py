"""Recognizes passwords and keys by their names and their looks."""

import os
import re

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


def looks_secret(name: str, text: str) -> bool:
    if SECRET_TEXT.search(text):
        return True
    if not text or re.search(r"(?i)_(file|path|dir|name|url|mode|type|method)$", name) or name == "PWD":
        return False
    if PLAIN_NAME.search(name) and not SECRET_NAME.search(name) and len(text) < 24:
        return False
    is_random = len(text) >= 8 and re.search(r"\d", text) and " " not in text or len(text) >= 24
    return bool(SECRET_NAME.search(name) or VAGUE_NAME.search(name) and (is_random or os.environ.get(name) == text))
