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
from typing import Any, Callable, Collection, Iterator, Optional

from .._values.failures import ClusterError
from .installed import PREFIX, SITE

CHUNK = 256 << 10  # bytes
BLOCK = 512  # of a tar file
MAX_SCRIPT = 1 << 20  # bytes of a program whose first line may name the interpreter
SETTLED = 2_000_000_000  # ns; until then, a file can change without getting another time on some file systems
FORMAT = 2  # of the cache
# pyenv writes the folder of libpython into the interpreter. LD_LIBRARY_PATH would also reach all other programs.
LIBRARY_FOLDER = re.compile(rb"(?<=[\0:])/[^\0:]{9,}/lib(?=[\0:])")
SCRIPT_START = re.compile(rb"\A#!(/bin/sh\n'''exec' .*\n' '''|.*python[\d.]*[a-z]?)\r?\n")

Visit = Optional[Callable[[str, bytes], None]]  # gets the path and the content of each Python file


class Changed(ClusterError):
    def __init__(self, name: str, why: object = "") -> None:
        super().__init__("The package %s has changed while it was sent%s. Wait until nothing installs or edits it, and"
                         " try again." % (name, why and " (%s)" % why), "environment_changed")


class Part:
    """Some files as they are now. read sets sha256, size and facts."""

    def __init__(self, name: str, source: str, files: dict[str, str], followed: Collection[str] = (), record: str = ""):
        """files has their paths on this machine, by those in the part. A link stays a link, because it may lead to
        anything, unless it is in followed. source names the part in the cache. record is where to list the files."""
        self.name, self.source, self.record = name, source, record
        self.files = sorted(files.items())
        self.followed = followed
        self.states = self.read_states()
        self.size = sum(state[1] for state in self.states)
        self.sha256 = ""
        self.facts: dict[str, Any] = {}

    def read_states(self) -> list[tuple[int, int, int, int]]:
        try:
            found = [os.stat(full) if name in self.followed else os.lstat(full) for name, full in self.files]
        except OSError as err:
            raise Changed(self.name, err) from None
        return [(info.st_mode, info.st_size, info.st_mtime_ns, info.st_ctime_ns) for info in found]

    def read(self, describe: Callable[[], dict[str, Any]] = dict, visit: Visit = None) -> None:
        """Reads all files, unless they are the same as last time. describe returns the facts, after the visits."""

        def compute() -> dict[str, Any]:
            sha256, size = hashlib.sha256(), 0
            for chunk in self.chunks(visit):
                sha256.update(chunk)
                size += len(chunk)
            facts = describe()
            if self.read_states() != self.states:
                raise Changed(self.name)
            return {"sha256": sha256.hexdigest(), "size": size, "facts": facts}

        is_settled = time.time_ns() - max((state[3] for state in self.states), default=0) > SETTLED
        known = cached(self.source, (self.files, self.states), compute, is_settled)
        self.sha256, self.size, self.facts = known["sha256"], known["size"], known["facts"]

    def chunks(self, visit: Visit = None) -> Iterator[bytes]:
        """Yields the tar file."""
        pending: list[bytes] = []
        size = 0
        for piece in self.pieces(visit):
            pending.append(piece)
            size += len(piece)
            if size >= CHUNK:
                yield b"".join(pending)
                pending, size = [], 0
        yield b"".join(pending) + bytes(2 * BLOCK)

    def pieces(self, visit: Visit) -> Iterator[bytes]:
        for (name, full), (mode, size, _, _) in zip(self.files, self.states):
            try:
                if stat.S_ISLNK(mode):
                    yield header(name, 0, False, self.target_of(name, full))
                elif stat.S_ISREG(mode):
                    yield from self.pieces_of(name, full, size, bool(mode & 0o100), visit)
            except PermissionError:
                raise ClusterError("Cannot send the package %s: you may not read %s." % (self.name, full)) from None
            except OSError as err:  # must not look like a broken connection
                raise Changed(self.name, err) from None
        if self.record:
            paths = [name[len(SITE):] for name, _ in self.files if name.startswith(SITE)] + [self.record[len(SITE):]]
            text = os.fsencode("".join('"%s",,\n' % path.replace('"', '""') for path in paths))
            yield header(self.record, len(text), False) + text + bytes(-len(text) % BLOCK)

    def pieces_of(self, name: str, full: str, size: int, is_program: bool, visit: Visit) -> Iterator[bytes]:
        is_script = name.startswith(PREFIX + "bin/") and size <= MAX_SCRIPT
        if is_script or name.endswith(".py"):
            content = b"".join(self.read_file(full, size))
            if is_script and content.startswith(b"\x7fELF") and self.name == "python":
                content = LIBRARY_FOLDER.sub(lambda path: b"$ORIGIN/../lib".ljust(len(path[0]), b"/"), content)
            elif is_script:  # a task has the programs of its environment first on the PATH
                content = SCRIPT_START.sub(b"#!/usr/bin/env python\n", content)
            elif visit:
                visit(name, content)
            yield header(name, len(content), is_program) + content + bytes(-len(content) % BLOCK)
        else:
            yield header(name, size, is_program)
            yield from self.read_file(full, size)
            yield bytes(-size % BLOCK)

    def read_file(self, path: str, size: int) -> Iterator[bytes]:
        """Yields a file of a known size. It saves the other system calls that open makes."""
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

    def target_of(self, name: str, full: str) -> str:
        """Returns where a link leads. One that leaves site-packages or the prefix can only find a file of the node."""
        target = os.readlink(full)
        inside = os.path.normpath(os.path.join(os.path.dirname(name), target))
        return target if inside.startswith(name.partition("/")[0] + os.sep) else os.path.realpath(full)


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


def cache_folder(name: str) -> str:
    folder = os.environ.get("XDG_CACHE_HOME", "")
    return os.path.join(folder if os.path.isabs(folder) else os.path.expanduser("~/.cache"), "pytasks", name)
