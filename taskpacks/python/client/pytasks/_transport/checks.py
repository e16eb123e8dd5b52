"""Checks that content has arrived as it was sent. A CRC only finds damage: it never says that two values are equal."""

from __future__ import annotations

import hashlib
import zlib
from typing import Any, Iterable, Iterator, Optional

from .._values.files import EPHEMERAL


def crc_in(name: Optional[str]) -> Optional[int]:
    """Returns the CRC-32 in the name of an ephemeral value, or None for any other name."""
    return int(name[16:24], 16) if name and name.startswith(EPHEMERAL) else None


def sha256_of(parts: Iterable[Any]) -> str:
    sha256 = hashlib.sha256()
    for part in parts:
        sha256.update(part)
    return sha256.hexdigest()


class Check:
    """Compares content with its name. A CRC finds damage as well as SHA-256 does, and is many times faster."""

    def __init__(self, name: str, crc: Optional[str] = None) -> None:
        """crc is what a node has said about the content, in hexadecimal digits."""
        self.name, self.crc, self.wanted = name, 0, crc_in(name)
        if self.wanted is None and crc and len(crc) == 8 and not crc.strip("0123456789abcdef"):
            self.wanted = int(crc, 16)
        self.sha256 = hashlib.sha256() if self.wanted is None else None

    def update(self, part: Any) -> None:
        if self.sha256 is None:
            self.crc = zlib.crc32(part, self.crc)
        else:
            self.sha256.update(part)

    def passes(self) -> bool:
        return self.crc == self.wanted if self.sha256 is None else self.sha256.hexdigest() == self.name


def matches(name: str, parts: Iterable[Any]) -> bool:
    check = Check(name)
    for part in parts:
        check.update(part)
    return check.passes()


class Summed:
    """The body of a request. It computes the CRC-32 of each part while the one before is on its way."""

    def __init__(self, parts: Iterable[Any]) -> None:
        self.parts, self.crc = parts, 0

    def __iter__(self) -> Iterator[Any]:
        self.crc = 0
        for part in self.parts:
            self.crc = zlib.crc32(part, self.crc)
            yield part
