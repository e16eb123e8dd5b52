"""Makes a tar file of a list of files, without storing it. The same files give the same bytes on every machine, so
users share a part: there are no times and no owners, and compression is left to the upload."""

from __future__ import annotations

import hashlib
import json
import marshal
import os
import re
import stat
import time
from typing import Any, Callable, Collection, Iterator, Sequence

from .._transport.credentials import cache_folder as cache_folder
from .._values.failures import ClusterError
from .prefixes import PREFIX, SITE, is_inside, spellings
from .progress import Progress, Workers

CHUNK = 256 << 10  # bytes
BLOCK = 512  # of a tar file
MAX_SCRIPT = 1 << 20  # bytes of a program whose first line may name the interpreter
SETTLED = 2_000_000_000  # ns; until then, a file can change without getting another time on some file systems
FORMAT = 4  # of the cache
MIN_LARGE, MAX_LARGE = 4 << 20, 100  # from this size, so many files of a part travel alone
LONG = 200_000_000  # reading so many bytes is worth a message
READERS = 8  # threads at most
# pyenv writes the folder of libpython into the interpreter. LD_LIBRARY_PATH would also reach all other programs.
LIBRARY_FOLDER = re.compile(rb"(?<=[\0:])/[^\0:]{9,}/lib(?=[\0:])")
SCRIPT_START = re.compile(rb"\A#!(/bin/sh\n'''exec' .*\n' '''|.*python[\d.]*[a-z]?(\.exe\"?)?)\r?\n")
ANY_PYTHON = b"#!/usr/bin/env python\n"  # the same for all users; the node writes its path there


class Changed(ClusterError):
    def __init__(self, name: str, why: object = "") -> None:
        super().__init__("The package %s has changed while it was sent%s. Wait until nothing installs or edits it, and"
                         " try again." % (name, why and " (%s)" % why), "environment_changed")


class Upload:
    """Some files as they are now, which the cluster stores as one. read_all sets sha256, size and facts."""

    def __init__(self, name: str, source: str, files: dict[str, str], prefix: str = "") -> None:
        """files has their paths on this machine, by those in the part. source names it in the cache. prefix is the
        folder around them, if a node has that in another place."""
        self.name, self.source, self.prefix = name, source, prefix
        self.files = sorted(files.items())
        self.followed: Collection[str] = ()  # other links stay links, because they may lead to anything
        self.unmoved: Collection[str] = ()  # files in site-packages that cannot mean the prefix
        self.generated: dict[str, bytes] = {}  # more files
        self.programs: Collection[str] = ()  # files that nodes may run, although Windows has no mode for that
        self.describe: Callable[[], dict[str, Any]] = dict  # returns the facts
        self.states: list[tuple[int, int, int, int]] = []
        self.sha256, self.size = "", 0
        self.facts: dict[str, Any] = {}
        self.moved: dict[str, bool] = {}  # the files that a node must change, and whether they have the prefix

    def read_states(self) -> list[tuple[int, int, int, int]]:
        states = []
        for name, full in self.files:
            try:
                info = os.lstat(full)
                if stat.S_ISLNK(info.st_mode) and name in self.followed and not self.inner_target(full):
                    info = os.stat(full) if os.path.isfile(full) else info
            except OSError as err:
                raise Changed(self.name, err) from None
            mode = info.st_mode | 0o100 if name in self.programs else info.st_mode
            states.append((mode, info.st_size, info.st_mtime_ns, info.st_ctime_ns))
        return states

    def inner_target(self, link: str) -> str:
        """Returns the relative path to which a link leads, if both are below the prefix. Otherwise it returns ""."""
        if not is_inside(link, self.prefix):
            return ""
        folder, written = os.path.dirname(link), os.readlink(link)
        target = os.path.normpath(os.path.join(folder, written))
        if not os.path.isabs(written) and is_inside(target, self.prefix):  # conda has thousands of these
            return written
        target = os.path.join(os.path.realpath(os.path.dirname(target)), os.path.basename(target))
        return os.path.relpath(target, folder) if is_inside(target, self.prefix) else ""

    def read(self, count: Callable[[int], None] | None) -> bool:
        """Reads all files, unless they are the same as last time. Without count, it only reports whether they are."""

        def compute() -> Any:
            if count is None:
                return None
            sha256, size = hashlib.sha256(), 0
            for chunk in self.chunks():
                sha256.update(chunk)
                size += len(chunk)
                count(len(chunk))
            facts = self.describe()
            if self.read_states() != self.states:
                raise Changed(self.name)
            return sha256.hexdigest(), size, facts, self.moved

        is_settled = time.time_ns() - max((state[3] for state in self.states), default=0) > SETTLED
        state = self.files, self.states, self.generated, spellings(self.prefix)
        known = cached(self.source, state, compute, is_settled and count is not None)
        if known:
            self.sha256, self.size, self.facts, self.moved = known
        return bool(known)

    def chunks(self) -> Iterator[bytes]:
        """Yields the content, which is that of the only file."""
        (name, full), = self.files
        return self.searched(name, self.read_file(full, self.states[0][1]))

    def searched(self, name: str, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yields the chunks of a file. The first time, it notes whether they have the prefix."""
        is_known = self.sha256 or name in self.unmoved and name.startswith(SITE)
        paths, last = [] if is_known else list(map(os.fsencode, spellings(self.prefix))), b""
        for chunk in chunks:
            if paths and any(path in chunk or path in last[-len(path):] + chunk[:len(path)] for path in paths):
                self.moved[name], paths = True, []
            last = chunk
            yield chunk

    def read_file(self, path: str, size: int) -> Iterator[bytes]:
        """Yields a file of a known size. It saves the other system calls that open makes."""
        try:
            file = os.open(path, os.O_RDONLY | getattr(os, "O_BINARY", 0))
            try:
                while size:
                    content = os.read(file, min(size + 1, CHUNK))
                    if not 0 < len(content) <= size:
                        raise Changed(self.name)
                    size -= len(content)
                    yield content
            finally:
                os.close(file)
        except PermissionError:
            raise ClusterError("Cannot send the package %s: you may not read %s." % (self.name, path)) from None
        except OSError as err:  # must not look like a broken connection
            raise Changed(self.name, err) from None


class Part(Upload):
    """A tar file, and the large files that a node uses as they are. It keeps only one copy of those."""

    def __init__(self, name: str, source: str, files: dict[str, str], prefix: str = "") -> None:
        super().__init__(name, source, files, prefix)
        self.paths = files
        self.large: list[Upload] = []

    def split(self, most: int) -> None:
        """Looks at the files, and takes the largest out of the tar file."""
        self.states = self.read_states()
        sizes = sorted((-state[1], index) for index, state in enumerate(self.states) if state[1] >= MIN_LARGE)
        for index in sorted((index for _, index in sizes[:most]), reverse=True):
            name, full = self.files.pop(index)
            file = Upload(self.name, full, {name: full}, self.prefix)
            file.states, file.followed, file.unmoved = [self.states.pop(index)], self.followed, self.unmoved
            file.programs = self.programs
            self.large.append(file)

    def names_prefix(self) -> bool:
        return any(any(one.moved.values()) for one in (self, *self.large))

    def entry(self) -> dict[str, Any]:
        """Returns the fields of taskpacks.Part that all kinds have."""
        files = [
            {"path": one.files[0][0], "sha256": one.sha256, "size": one.size, "program": bool(one.states[0][0] & 0o100)}
            for one in self.large
        ]
        moved = [name for one in (self, *self.large) for name in one.moved]
        return {"name": self.name, "sha256": self.sha256, "size": self.size, "files": files, "moved": moved}

    def chunks(self) -> Iterator[bytes]:
        """Yields the tar file."""
        pending: list[bytes] = []
        size = 0
        for piece in self.pieces():
            pending.append(piece)
            size += len(piece)
            if size >= CHUNK:
                yield b"".join(pending)
                pending, size = [], 0
        yield b"".join(pending) + bytes(2 * BLOCK)

    def pieces(self) -> Iterator[bytes]:
        for (name, full), (mode, size, _, _) in zip(self.files, self.states):
            if stat.S_ISLNK(mode):
                yield header(name, 0, False, self.target_of(name, full))
            elif stat.S_ISREG(mode) and name.startswith(PREFIX + "bin/") and size <= MAX_SCRIPT:
                content = self.movable(name, b"".join(self.read_file(full, size)))
                yield from self.member(name, len(content), mode, iter([content]))
            elif stat.S_ISREG(mode):
                yield from self.member(name, size, mode, self.read_file(full, size))
        for name, content in sorted(self.generated.items()):
            if content.startswith(ANY_PYTHON):
                self.moved.setdefault(name, False)
            yield from self.member(name, len(content), 0o100 * content.startswith(ANY_PYTHON), iter([content]))

    def member(self, name: str, size: int, mode: int, chunks: Iterator[bytes]) -> Iterator[bytes]:
        yield header(name, size, bool(mode & 0o100))
        yield from self.searched(name, chunks)
        yield bytes(-size % BLOCK)

    def movable(self, name: str, program: bytes) -> bytes:
        if program.startswith(b"\x7fELF") and self.name == "python":
            return LIBRARY_FOLDER.sub(lambda path: b"$ORIGIN/../lib".ljust(len(path[0]), b"/"), program)
        if SCRIPT_START.match(program):
            self.moved.setdefault(name, False)
        return SCRIPT_START.sub(ANY_PYTHON, program)

    def target_of(self, name: str, full: str) -> str:
        """Returns where a link leads. One that leaves the environment can only find a file of the node."""
        try:
            inner, target = self.inner_target(full), os.readlink(full)
        except OSError as err:
            raise Changed(self.name, err) from None
        inside = os.path.normpath(os.path.join(os.path.dirname(name), target))
        return inner or (target if inside.startswith(name.partition("/")[0] + os.sep) else os.path.realpath(full))


def read_all(parts: Sequence[Part], progress: Progress, only_tar: bool) -> None:
    """Finds the digests of the parts that have none yet."""
    parts = [part for part in parts if not part.sha256]
    for part in parts:
        part.split(0 if only_tar else MAX_LARGE)
    read_uploads(parts, [one for part in parts for one in part.large], progress)


def read_uploads(parts: Sequence[Upload], files: Sequence[Upload], progress: Progress) -> None:
    small, large = ([one for one in uploads if not one.read(None)] for uploads in (parts, files))
    large.sort(key=lambda one: -one.states[0][1])
    progress.total += sum(state[1] for one in small + large for state in one.states)
    progress.is_long, workers = progress.total > LONG, Workers()

    def count(size: int) -> None:
        workers.check()
        progress.add(size)

    def read(_: int, uploads: list[Upload]) -> None:
        for upload in uploads:
            upload.read(count)

    # One thread takes all small files, because several would only wait for each other's turn in Python.
    workers.run(min(os.cpu_count() or 1, READERS), [small, *([one] for one in large)], read)


def header(name: str, size: int, is_program: bool, target: str = "") -> bytes:
    """Returns the header of a file or link. tarfile takes ten times longer, so it only writes the unusual ones."""
    mode = 0o755 if is_program else 0o644
    if target or len(name) > 100 or not name.isascii() or size >= 8**11:
        import tarfile

        info = tarfile.TarInfo(name)
        info.size, info.mode, info.linkname = size, mode, target
        info.type = tarfile.SYMTYPE if target else tarfile.REGTYPE
        return info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    start = b"%s%07o\x000000000\x000000000\x00%011o\x0000000000000\x00" % (name.encode().ljust(100, b"\0"), mode, size)
    return (start + b"%06o\0 0" % (sum(start) + 8 * ord(" ") + ord("0"))).ljust(BLOCK, b"\0")


def cached(source: str, state: Any, compute: Callable[[], Any], may_store: bool = True) -> Any:
    """Returns what compute has returned for the same state, if this user's cache has it."""
    path, key = cache_file(source), hashlib.sha256(marshal.dumps((FORMAT, state), 2)).hexdigest()
    try:
        with open(path, "rb") as file:
            return json.load(file)[key]
    except (OSError, ValueError, LookupError, TypeError):
        pass
    value = compute()
    try:
        if may_store:
            os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
            with open(path, "w", encoding="ascii") as out:  # half a file is no JSON
                out.write(json.dumps({key: value}))
    except OSError:
        pass  # the next program reads the files again
    return value


def forget(source: str) -> None:
    try:
        os.remove(cache_file(source))
    except OSError:
        pass


def cache_file(source: str) -> str:
    return os.path.join(cache_folder("parts"), hashlib.sha256(os.fsencode(source)).hexdigest()[:32] + ".json")
