"""Turns what is on the disk into entries."""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import time
from typing import Callable, Dict, Generator, Optional, Sequence, Set, Tuple

from .._base.conventions import is_inside, native, portable, relative
from . import locks
from .blocks import cut
from .format import BLOCK, FILE, FOLDER, LINK, MAX_BLOCK, Block, Entry
from .index import UNSURE, Index, signature_of
from .rules import PRIVATE_KEY, ignore_file, pattern_for
from .scan import Found

# Two writes within so many nanoseconds may give a file the same time. Some file systems have only whole seconds.
TICK, COARSE_TICK = 20_000_000, 2_000_000_000
AHEAD = 64  # files
SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc", "/dev", "/proc", "/sys")  # every node has its own

Send = Callable[[bytes, Block, bytes], None]  # takes a slot, a block and its content


class IsPrivateKey(Exception):
    pass


def mode_of_folder(info: os.stat_result) -> int:
    return 0o755 if os.name == "nt" else info.st_mode & 0o777


class Reader:
    """Reads some files once."""

    def __init__(
        self, index: Index, send: Optional[Send] = None, opened: Sequence[str] = ("/",), data: Sequence[str] = ()
    ) -> None:
        """send gets the blocks that are probably new to the cluster. Links may lead to the opened folders, and to the
        data folders that go along."""
        self.index, self.root, self.send, self.opened, self.data = index, index.root, send, opened, data
        self.known: Set[bytes] = set()  # hashes that need not be sent
        self.ahead: Dict[str, int] = {}  # the files that in_turn has opened
        self.prefix, self.count = os.urandom(12), 0

    def in_turn(self, found: Sequence[Found]) -> Generator[Found, None, None]:
        """Yields what to read next. The disk gets the requests for several small files at once."""
        try:
            for start in range(0, len(found), AHEAD):
                for path, info, _ in found[start:start + AHEAD] if hasattr(os, "posix_fadvise") else ():
                    if stat.S_ISREG(info.st_mode) and info.st_size <= MAX_BLOCK:
                        with contextlib.suppress(OSError):  # read gets the same error
                            self.ahead[path] = locks.open_file(self.index.full(path))
                            os.posix_fadvise(self.ahead[path], 0, 0, os.POSIX_FADV_WILLNEED)
                yield from found[start:start + AHEAD]
        finally:
            while self.ahead:
                locks.close_file(self.ahead.popitem()[1])

    def read(self, path: str, info: os.stat_result, is_wanted: bool = True) -> Tuple[Entry, int]:
        """Returns an entry and its signature. If nothing has changed, it is the one in the index. Unless is_wanted,
        it may raise IsPrivateKey."""
        if stat.S_ISDIR(info.st_mode):
            return Entry(path, FOLDER, mode_of_folder(info)), signature_of(info)
        if stat.S_ISLNK(info.st_mode):
            target = self.target_of(path)
            may_leave = target.startswith(("/", ".."))  # then the next cluster may not have it
            return Entry(path, LINK, 0o777, content=os.fsencode(target)), UNSURE if may_leave else signature_of(info)
        fd = self.ahead.pop(path) if path in self.ahead else locks.open_file(self.index.full(path))
        try:
            return self.read_file(path, fd, info, is_wanted)
        finally:
            locks.close_file(fd)

    def read_file(self, path: str, fd: int, info: os.stat_result, is_wanted: bool) -> Tuple[Entry, int]:
        old, mode, mtime = self.index.get(path), info.st_mode & 0o777, info.st_mtime_ns
        if os.name == "nt":  # it has no modes
            mode = 0o755 if locks.read_at(fd, 4, 0).startswith((b"#!", b"\x7fELF")) else 0o644
        old_blocks = list(old.blocks()) if old else []
        self.known.update(block.hash for block in old_blocks)
        tick = TICK if mtime % 1_000_000_000 else COARSE_TICK
        if info.st_size <= MAX_BLOCK and len(old_blocks) <= 1:
            is_racy, data = abs(time.time_ns() - mtime) < tick, locks.read_at(fd, info.st_size, 0)
            if PRIVATE_KEY.match(data):
                is_racy = True  # the rules may change
                if not is_wanted:
                    raise IsPrivateKey
            blocks = iter([(Block(hashlib.sha256(data).digest(), 0, len(data)), data)] if data else [])
        else:  # reading it again would take longer than to wait
            time.sleep(tick / 1e9 if abs(time.time_ns() - mtime) < tick else 0)
            is_racy, blocks = False, cut(fd, info.st_size, old_blocks, self.index.marks.get(path, ()))
        self.count += 1
        slot, content, size = self.prefix + self.count.to_bytes(4, "big"), [], 0
        for block, data in blocks:
            if self.send is not None and block.hash not in self.known:
                self.send(slot, block, data)
                self.known.add(block.hash)
            content.append(BLOCK.pack(block.hash, block.size))
            size += block.size
        entry = Entry(path, FILE, mode, mtime, size, slot, b"".join(content))
        if old is not None and old._replace(slot=slot) == entry:
            entry = old
        elif self.send is None:  # other processes may send the same file, and the nodes need only one
            entry = entry._replace(slot=hashlib.sha256(entry._replace(slot=b"").pack()).digest()[:16])
        return entry, UNSURE if is_racy else signature_of(info)

    def target_of(self, path: str) -> str:
        """Returns a target that means the same on a node, wherever that puts the folder."""
        link = self.index.full(path)
        target, parent = portable(os.readlink(link)), os.path.dirname(link)
        named = os.path.normpath(os.path.join(parent, native(target)))
        if is_inside(named, self.root):
            return relative(named, parent) if target.startswith("/") else target
        real = os.path.realpath(link)
        if is_inside(real, self.root):
            return relative(real, parent)
        for outside in named, real:
            if any(is_inside(outside, folder) for folder in self.data):
                return relative(outside, parent)
            if any(is_inside(outside, folder) for folder in (*SYSTEM, *self.opened)):
                return outside
        with contextlib.suppress(FileNotFoundError):
            os.stat(link)
            raise ValueError(
                "%s is a link to %s, which is outside of the folder %s. Pass a folder that contains both. A link in"
                " your project may also lead into a folder of data=. Or, if the nodes have that path, open it with"
                " `pytasks up --shared %s`. If your calls do not need it, add the line %s to %s"
                % (path, real, self.root, real, pattern_for(path), ignore_file(self.root))
            )
        return target
