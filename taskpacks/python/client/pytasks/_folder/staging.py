"""Downloads what a call has changed, as node/internal/folders/changes.go writes it, and rebuilds its files where the
program does not see them yet."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import io
import json
import os
import shutil
import socket
import struct
import sys
import time
import zlib
from typing import Any, BinaryIO, Callable, Dict, Iterator, List, NamedTuple, Optional, Tuple

from .._values.failures import ClusterError
from . import locks
from .format import BLOCK, ENCODING, ENTRY, FILE, MAX_BLOCK, NOTHING, OWN_PREFIX, Block, Entry
from .index import Index

REPLACE, WRITE, APPEND, DELETE, END = b"r", b"w", b"a", b"x", b"."
FROM_FILE = b"f"  # in place of the content of a block: where the folder has had it
SOURCE = struct.Struct(">qH")  # the offset, and the length of the path that follows
IN_MEMORY = 4 << 20  # a larger part of the stream is downloaded to the disk, in bytes
STALE = 7 * 24 * 3600  # after this time, what another machine has staged on a shared disk is litter; in seconds


class Change(NamedTuple):
    operation: bytes
    base: bytes  # the identity that the call has found
    entry: Entry
    staged: str = ""  # the path of a file with the content, or with the new end
    has_node_paths: bool = False
    offset: int = 0  # where the new end of an append begins in the staged file
    gaps: Tuple[Callable[[], None], ...] = ()  # each fills in a block that the staged file still lacks

    def at(self, path: str) -> Change:
        return self._replace(entry=self.entry._replace(path=path))


def own_name() -> str:
    return "%s%08x-%d-" % (OWN_PREFIX, zlib.crc32(socket.gethostname().encode()), os.getpid())


def remove_litter(path: str) -> None:
    """Removes something with an own_name if its program has been killed."""
    parts = os.path.basename(path).split("-")
    with contextlib.suppress(OSError, ValueError, IndexError, OverflowError):
        if parts[:2] == own_name().split("-")[:2] and os.name != "nt":  # there, any signal would be sent
            with contextlib.suppress(ProcessLookupError):
                return os.kill(int(parts[2]), 0)
        elif len(parts[1]) != 8 or not parts[2].isdigit() or os.lstat(path).st_mtime > time.time() - STALE:
            return None
        shutil.rmtree(path) if os.path.isdir(path) else os.remove(path)
    return None


class Staging:
    """The changes of one task. Use it in a with statement."""

    def __init__(self, nodes: Any, task: Dict[str, Any], index: Index, place: str) -> None:
        """task is as the API describes it. place is a folder on the same disk as that of the index."""
        self.nodes, self.task, self.index, self.place = nodes, task, index, place
        self.parts = list(task.get("changes", ()))
        self.part: BinaryIO = io.BytesIO()
        self.folder, self.count = "", 0
        self.head: Dict[str, Any] = {}
        self.is_lazy = False  # most files will not be needed, so the cluster is not asked for blocks until one is

    def __enter__(self) -> Staging:
        return self

    def __exit__(self, *exception: object) -> None:
        self.part.close()
        if self.folder:
            shutil.rmtree(self.folder, ignore_errors=True)

    def new_path(self) -> str:
        if not self.folder:
            self.folder = os.path.join(self.place, own_name() + os.urandom(8).hex())
            os.mkdir(self.folder, 0o777 if os.name == "nt" else 0o700)  # on Windows, files would keep its permissions
        self.count += 1
        return "%s/%d" % (self.folder, self.count)

    def take(self, count: int) -> bytes:
        data = self.part.read(count)
        while len(data) < count:
            if not self.parts:
                raise self.damaged("they are cut off")
            self.part.close()
            self.part = self.download(self.parts.pop(0))
            data += self.part.read(count - len(data))
        return data

    def download(self, file: Any) -> BinaryIO:
        if file.size <= IN_MEMORY:
            buffer = bytearray(file.size)
            self.nodes.download(file, self.task["id"], memoryview(buffer))
            return io.BytesIO(buffer)
        path = self.new_path()
        self.nodes.download(file, self.task["id"], path)
        if sys.platform == "win32":
            return open(os.open(path, os.O_BINARY | os.O_TEMPORARY), "rb")
        part = open(path, "rb")
        os.remove(path)
        return part

    def damaged(self, why: str) -> ClusterError:
        return ClusterError("The changes of task %s to the folder are not valid: %s." % (self.task["id"], why))

    def read_head(self) -> None:
        self.head = json.loads(self.take(int.from_bytes(self.take(4), "big")))

    def read_changes(self) -> Iterator[Change]:
        while (operation := self.take(1)) != END:
            base, fields = self.take(len(NOTHING)), self.take(ENTRY.size)
            lengths = ENTRY.unpack(fields)
            entry = Entry.unpack(fields + self.take(lengths[0] + min(lengths[-1], MAX_BLOCK)))
            change = Change(operation, base, entry._replace(path=self.checked(entry.path), mode=entry.mode & 0o777))
            yield self.read_file(change) if entry.kind == FILE else change

    def checked(self, path: str) -> str:
        if "\0" in path or not {"", ".", ".."}.isdisjoint(path.split("/")):
            raise self.damaged("%.80r is not inside of it" % path)
        return path

    def read_file(self, change: Change) -> Change:
        staged, top, entry = self.new_path(), os.fsencode(self.head["top"] + "/"), change.entry
        content: List[bytes] = []
        has_node_paths, gaps = False, []
        with open(staged, "xb") as file:
            while (source := self.take(1)) != END:
                content.append(self.take(BLOCK.size))
                hash, size = BLOCK.unpack(content[-1])
                if size > MAX_BLOCK:
                    raise self.damaged("a block is too large")
                data = self.find(hash, size, entry.path, file.tell()) if source == FROM_FILE else self.take(size)
                if data is None and self.is_lazy:
                    gaps.append(functools.partial(self.fill, staged, Block(hash, file.tell(), size), entry))
                    file.seek(size, os.SEEK_CUR)
                    file.truncate()
                    continue
                data = self.fetch(hash, entry.path) if data is None else data
                has_node_paths = has_node_paths or top in data
                file.write(data)
        os.chmod(staged, 0o600 if os.name == "nt" else entry.mode | 0o400)  # Windows cannot replace a read-only file
        os.utime(staged, ns=(time.time_ns(), entry.mtime))
        entry = entry._replace(content=b"".join(content), size=os.path.getsize(staged))  # an append has only the end
        return Change(change.operation, change.base, entry, staged, has_node_paths, gaps=tuple(gaps))

    def find(self, hash: bytes, size: int, new_path: str, new_offset: int) -> Optional[bytes]:
        """Returns a block that the folder has had when the call was sent, if it still has that."""
        old_offset, length = SOURCE.unpack(self.take(SOURCE.size))
        for path, offset in (self.checked(self.take(length).decode(*ENCODING)), old_offset), (new_path, new_offset):
            with contextlib.suppress(OSError), locks.opened(self.index.full(path)) as fd:
                data = locks.read_at(fd, size, offset)
                if hashlib.sha256(data).digest() == hash:
                    return data
        return None

    def fill(self, staged: str, block: Block, entry: Entry) -> None:
        mode = os.stat(staged).st_mode
        os.chmod(staged, 0o600)
        with open(staged, "r+b") as file:
            file.seek(block.offset)
            file.write(self.fetch(block.hash, entry.path))
        os.chmod(staged, mode)
        os.utime(staged, ns=(time.time_ns(), entry.mtime))

    def fetch(self, hash: bytes, path: str) -> bytes:
        data: bytes = self.nodes.read("GET", "/folders/%s/%s" % (self.task["folder"], hash.hex()), wait=60)
        if hashlib.sha256(data).digest() != hash:
            raise self.damaged("a block of %s has another content" % path)
        return data
