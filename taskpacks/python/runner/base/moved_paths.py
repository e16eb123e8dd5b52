"""Changes the paths in values, for a worker that has the caller's folder in another place."""

from __future__ import annotations

import io
import pickle
import re
from typing import Any, Callable, Dict, Sequence

TEXTS = "SHORT_BINUNICODE", "BINUNICODE", "BINUNICODE8"  # the opcodes of strings


class Translation:
    """Replaces one prefix of paths with another, wherever it begins a path inside a string."""

    def __init__(self, needles: str, change: Callable[[str], str]) -> None:
        """needles is a regular expression. Only a string in which it occurs can change."""
        self.search, self.change = re.compile(needles).search, change
        self.encoded = re.compile(needles.encode(errors="surrogatepass"))

    def of_value(self, value: Any) -> Any:
        """Takes strings, and tuples, lists and dicts of them. Other values stay as they are."""
        if type(value) is str:
            return self.change(value) if self.search(value) else value
        if type(value) in (tuple, list):
            return type(value)(map(self.of_value, value))
        return {self.of_value(key): self.of_value(one) for key, one in value.items()} if type(value) is dict else value

    def of_bytes(self, text: bytes) -> bytes:
        return self.change(text.decode(errors="surrogateescape")).encode(errors="surrogateescape")

    def of_pickle(self, data: Any) -> Any:
        """Returns data itself if nothing changes. This reaches the strings inside objects of any class."""
        if not self.encoded.search(data):
            return data
        import pickletools

        source, parts = io.BytesIO(data), []
        for opcode, text, start in pickletools.genops(source):
            if opcode.name in TEXTS and self.search(str(text)):
                changed = self.change(str(text)).encode(errors="surrogatepass")
                parts.append(pickle.BINUNICODE8 + len(changed).to_bytes(8, "little") + changed)
            elif opcode.name != "FRAME":  # its length would be wrong, and it is optional
                parts.append(data[start:source.tell()])
        return b"".join(parts)


def inward(paths: Sequence[str], top: str) -> Translation:
    """Returns the translation for arguments: it puts top before some paths. A URL has two slashes before those."""
    needles = "|".join(map(re.escape, paths))
    pattern = re.compile(r"(?:(?<![\w./~-])|(?<=://)|(?<=:///))(?:%s)(?![\w.-])" % needles)
    return Translation(needles, lambda text: pattern.sub(lambda at: top + at[0], text))


def outward(prefixes: Dict[str, str]) -> Translation:
    """Returns the translation for results. prefixes has what the caller has in the place of each."""
    pattern = re.compile("|".join(map(re.escape, prefixes)))
    return Translation(pattern.pattern, lambda text: pattern.sub(lambda at: prefixes[at[0]], text))
