"""The entries of a folder, as node/internal/folders/format.go reads them."""

from __future__ import annotations

import hashlib
import struct
import sys
import zlib
from typing import Iterator, NamedTuple

from .rules import IGNORE

MAX_BLOCK = 4 << 20  # bytes
PAGES = 256
FILE, FOLDER, LINK = b"f", b"d", b"l"
NOTHING = b"-" + hashlib.sha256().digest()[:16]  # the identity of a path that does not exist
OWN_PREFIX = ".pytasks-"  # of the temporary files that this package puts into a folder
ENCODING = sys.getfilesystemencoding(), "surrogateescape"  # os.fsencode is three times as slow

ENTRY = struct.Struct(">HcHqq16sI")  # the length of the path, the fields of Entry, and the length of the content
BLOCK = struct.Struct(">32sI")  # the hash and the size


class Block(NamedTuple):
    hash: bytes
    offset: int
    size: int


class Entry(NamedTuple):
    """A file, a folder or a symbolic link."""

    path: str
    kind: bytes
    mode: int
    mtime: int = 0  # in nanoseconds
    size: int = 0
    slot: bytes = bytes(16)  # the name of the file on the nodes; it stands for one content, mode and time
    content: bytes = b""  # the blocks of a file, or the target of a link

    @classmethod
    def unpack(cls, record: bytes) -> Entry:
        length, kind, mode, mtime, size, slot, _ = ENTRY.unpack_from(record)
        end = ENTRY.size + length
        return cls(record[ENTRY.size:end].decode(*ENCODING), kind, mode, mtime, size, slot, record[end:])

    def pack(self) -> bytes:
        path = self.path.encode(*ENCODING)
        fields = ENTRY.pack(len(path), self.kind, self.mode, self.mtime, self.size, self.slot, len(self.content))
        return fields + path + self.content

    def blocks(self) -> Iterator[Block]:
        offset = 0
        for hash, size in BLOCK.iter_unpack(self.content) if self.kind == FILE else ():
            yield Block(hash, offset, size)
            offset += size

    def identity(self) -> bytes:
        """Returns what a node calls the kind and the content."""
        content = b"".join(block.hash for block in self.blocks()) if self.kind == FILE else self.content
        return self.kind + hashlib.sha256(content).digest()[:16]

    def term(self) -> int:
        """Returns its share of the digest of a folder, which is a sum, so that it can follow single changes.
        Rules count only through what they let go along."""
        if self.path.endswith(IGNORE):
            return 0
        return term_of(b"%s\0%s%d%s" % (self.path.encode(*ENCODING), self.kind, self.mode >> 6 & 1, self.content))


def term_of(text: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(text, digest_size=16).digest(), "big")


def page_of(path: str) -> int:
    return zlib.crc32(path.encode(*ENCODING)) % PAGES


def digest_of(terms: int) -> bytes:
    return (terms % (1 << 128)).to_bytes(16, "big")
