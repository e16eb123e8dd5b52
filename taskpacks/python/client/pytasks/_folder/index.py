"""What a folder contains. Like the index of git, it is kept for the next start, so that only changed files are read."""

from __future__ import annotations

import contextlib
import hashlib
import marshal
import operator
import os
import stat
import time
import zlib
from typing import Dict, Iterator, List, Optional, Sequence, Set, Tuple

from .._base import file_names
from .._environment.parts import cache_folder
from . import locks
from .blocks import MARK
from .format import MAX_BLOCK, PAGES, Entry, page_of

FORMAT = 1
KEPT = 60 * 24 * 3600  # how long the cache keeps what it knows about a folder that nobody uses, in seconds
SAVED = "page_hashes", "signatures", "marks", "ignores", "outputs", "terms", "size", "names"
STATE = operator.attrgetter("st_ino", "st_mode", "st_size", "st_mtime_ns", "st_ctime_ns")
UNSURE = 0  # the signature of a file that must be read again


def signature_of(info: os.stat_result) -> int:
    """Returns what changes whenever an entry does."""
    if stat.S_ISDIR(info.st_mode):
        return info.st_mode
    return hash(STATE(info))


def checksum(content: bytes) -> bytes:
    return zlib.crc32(content, FORMAT).to_bytes(4, "big")


class Pages:
    """The packed entries of each page, by path. A start that finds no change need not load them."""

    def __init__(self, dumps: Sequence[bytes] = (marshal.dumps({}),) * PAGES) -> None:
        self.dumps, self.loaded = dumps, {}  # type: (Sequence[bytes], Dict[int, Dict[str, bytes]])

    def __getitem__(self, number: int) -> Dict[str, bytes]:
        if number not in self.loaded:
            self.loaded[number] = marshal.loads(self.dumps[number])
        return self.loaded[number]

    def __iter__(self) -> Iterator[Dict[str, bytes]]:
        return map(self.__getitem__, range(PAGES))

    def dump(self) -> List[bytes]:
        return [marshal.dumps(self.loaded[at]) if at in self.loaded else old for at, old in enumerate(self.dumps)]


class Index:
    def __init__(self, root: str) -> None:
        self.root = root
        self.file = os.path.join(cache_folder("folders"), hashlib.sha256(os.fsencode(root)).hexdigest()[:32])
        self.pages = Pages()
        self.page_hashes: Dict[int, Tuple[str, int]] = {}  # with the sizes; a page that has changed since has none
        self.signatures: Dict[str, int] = {}
        self.marks: Dict[str, List[bytes]] = {}  # for blocks.cut, of each large file
        self.ignores: Dict[str, str] = {}  # the rules that it has followed, by prefix
        self.outputs: Dict[str, int] = {}  # unused; it keeps its place in the file, which 0.5.0 also reads
        self.names: Dict[str, Dict[str, str]] = {}  # by prefix: the disk's names, where those of the nodes differ
        self.terms = self.size = 0  # the sums for all entries
        self.unread: Set[str] = set()  # the files to which calls have appended; only their signatures are current
        self.is_saved, self.save_at = True, 0.0
        with contextlib.suppress(OSError, ValueError, EOFError, TypeError), open(self.file, "rb") as file:
            check, content = file.read(4), file.read()
            if check == checksum(content):  # a damaged index would send wrong files
                pages, *values = marshal.loads(content)
                vars(self).update(zip(SAVED, values), pages=Pages(pages))

    def full(self, path: str) -> str:
        """Returns where the disk has a path. Whatever its names are, that is inside of the folder."""
        if not self.names and not file_names.ILLEGAL:
            return self.root + "/" + path
        full, prefix = self.root, ""
        for name in path.split("/"):
            full += "/" + (self.names.get(prefix, {}).get(name) or file_names.legal(name))
            prefix += name + "/"
        return full

    def names_for(self, prefix: str, entries: List[str]) -> List[str]:
        """Returns the names that the nodes have for the entries of a folder. It forgets those that no longer apply."""
        known, present = self.names.pop(prefix, {}), set(entries)
        kept = {here: name for name, here in known.items() if here in present and name not in present}
        self.names.update({prefix: {name: here for here, name in kept.items()}} if kept else {})
        self.is_saved = self.is_saved and len(kept) == len(known)
        return [kept.get(here, here) for here in entries]

    def save(self) -> None:
        """Without a cache, the next start only takes longer."""
        if self.is_saved:
            return
        values = {**vars(self), "signatures": {**self.signatures, **dict.fromkeys(self.unread, UNSURE)}}
        folder, part = os.path.dirname(self.file), "%s.%d.part" % (self.file, os.getpid())
        with contextlib.suppress(OSError):
            os.makedirs(folder, 0o700, exist_ok=True)
            try:
                with open(part, "wb") as file:
                    content = marshal.dumps([self.pages.dump(), *(values[name] for name in SAVED)])
                    file.writelines([checksum(content), content])
                os.replace(part, self.file)
            except OSError:
                os.remove(part)
            for entry in list(os.scandir(folder)):
                is_old = entry.is_file() and entry.stat().st_mtime < time.time() - KEPT
                if is_old or entry.path == self.file + ".sending":
                    os.remove(entry.path)
        self.is_saved = True

    def save_soon(self) -> None:
        """Saves it now unless that would take much of the time. The program may be killed."""
        began = time.monotonic()
        if began >= self.save_at:
            self.save()
            self.save_at = began + 1 + 50 * (time.monotonic() - began)

    def mark_sending(self) -> None:
        """Tells the next start that the cluster may have blocks of which the index knows nothing."""
        with contextlib.suppress(OSError):
            os.makedirs(os.path.dirname(self.file), 0o700, exist_ok=True)
            os.close(os.open(self.file + ".sending", os.O_CREAT, 0o600))
        self.save_at = 0

    def update(self, entries: List[Tuple[Entry, int]], gone: List[str]) -> None:
        for path in gone:
            self.remove(path)
        for entry, signature in entries:
            if entry.path in self.signatures and entry == self.get(entry.path):
                self.is_saved = self.is_saved and self.signatures[entry.path] == signature
                self.signatures[entry.path] = signature
                self.unread.discard(entry.path)
            else:
                self.put(entry, signature)

    def get(self, path: str) -> Optional[Entry]:
        return Entry.unpack(self.pages[page_of(path)][path]) if path in self.signatures else None

    def put(self, entry: Entry, signature: int) -> None:
        path, number = entry.path, page_of(entry.path)
        if path in self.signatures:
            self.remove(path)
        self.pages[number][path], self.signatures[path] = entry.pack(), signature
        self.terms, self.size, self.is_saved = self.terms + entry.term(), self.size + entry.size, False
        self.page_hashes.pop(number, None)
        if entry.size > MAX_BLOCK:
            with contextlib.suppress(OSError), locks.opened(self.full(path)) as fd:
                self.marks[path] = [locks.read_at(fd, MARK, block.offset) for block in entry.blocks()]

    def remove(self, path: str) -> None:
        old = self.get(path)
        if old is not None:
            del self.pages[page_of(path)][path], self.signatures[path]
            self.terms, self.size, self.is_saved = self.terms - old.term(), self.size - old.size, False
            self.page_hashes.pop(page_of(path), None)
            self.marks.pop(path, None)
            self.unread.discard(path)

    def page(self, number: int) -> bytes:
        return b"".join(self.pages[number].values())
