"""Finds out what has changed in a folder. It reads no file, except the rules."""

from __future__ import annotations

import codecs
import contextlib
import os
import re
import stat
import time
import types
from typing import Any, Dict, List, NamedTuple, Optional, Set, Tuple

from .._base import conventions
from . import rules
from .format import ENCODING
from .index import STATE, Index, signature_of
from .rules import GOES, IGNORE, MARKERS, Rules
from .watch import Watch

JUNCTION = 0xA0000003  # IO_REPARSE_TAG_MOUNT_POINT
SHARE = 0.05  # of the time may go into looking at all files although the Watch has seen nothing


class Found(NamedTuple):
    """Something that the index lacks, or has in another state."""

    path: str
    info: os.stat_result
    is_wanted: bool  # a pattern names it, so it goes, whatever it contains


class Scanner:
    def __init__(self, root: str, index: Index) -> None:
        self.root, self.index, self.watch = root, index, Watch(root)
        self.rules: Dict[str, Rules] = {}  # of each folder that goes along, by its prefix
        self.stayed: Dict[str, str] = {}  # the reasons, by path
        self.data: Set[str] = set()  # the paths of the data folders, which travel by themselves
        self.due_at = self.next_at = 0.0  # when to look at all files again, now and after done
        self.found: List[Found] = []
        self.seen: List[str] = []  # the paths that go along
        self.ignores: Dict[str, str] = {}  # as in the index
        self.streams: Set[Tuple[int, int]] = set()  # the files to which this program prints
        for fd in 1, 2:
            with contextlib.suppress(OSError):
                self.streams.add((os.fstat(fd).st_dev, os.fstat(fd).st_ino or -1))  # some disks of Windows have none

    def scan(self) -> Tuple[List[Found], List[str]]:
        """Returns what differs from the index, and the paths that it must lose. Until the caller has brought the
        index up to date and called done, the next scan looks at all files."""
        paths, began, due_at = self.watch.take(), time.monotonic(), self.due_at
        self.found, self.seen, self.due_at, self.next_at = [], [], 0.0, due_at
        if paths is not None and began < due_at and not self.index.names and self.look_at(paths):
            return self.found, [path for path in paths.difference(self.seen) if path in self.index.signatures]
        self.found, self.seen, self.rules, self.stayed, self.ignores = [], [], {}, {}, {}
        self.ignores["/"] = repr(rules.defaults().rules)  # an index of another release may have files that now stay
        self.walk("", rules.defaults(), is_trusted=self.ignores["/"] == self.index.ignores.get("/"))
        known = self.index.signatures
        has_all = len(self.seen) == len(known) + sum(one.path not in known for one in self.found)
        self.next_at = began + (time.monotonic() - began) / SHARE
        return self.found, [] if has_all else list(known.keys() - self.seen)

    def done(self) -> None:
        self.index.is_saved = self.index.is_saved and self.ignores == self.index.ignores
        self.due_at, self.index.ignores = self.next_at, self.ignores

    def look_at(self, paths: Set[str]) -> bool:
        """Returns False if that is not enough."""
        for path in paths:
            prefix, name = split(path)
            if name == IGNORE or any(name in names for names in MARKERS):
                return False
            if prefix in self.rules:
                self.stayed.pop(path, None)
                with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                    self.visit(path, os.lstat(self.root + "/" + path), self.rules[prefix], is_trusted=False)
        return True

    def walk(self, prefix: str, around: Rules, is_trusted: bool, is_wanted: bool = True) -> str:
        """Visits all that a folder has, or returns why it stays. is_trusted says that the index has followed the same
        rules. This loop is most of the time that an unchanged folder costs."""
        self.watch.add(prefix)
        full, is_renamed = self.index.full(prefix), prefix in self.index.names
        fd = None if os.name == "nt" or is_renamed else os.open(full, os.O_RDONLY | os.O_DIRECTORY)
        try:
            entries = os.listdir(full) if fd is None else os.listdir(fd)  # faster than scandir
            entries = self.index.names_for(prefix, entries) if is_renamed else entries
            for names, reason in () if is_wanted else MARKERS.items():
                if all(map(entries.__contains__, names)):
                    return reason
            if IGNORE in entries:
                self.ignores[prefix] = read_rules(full + IGNORE)
                around = around.extended(prefix, self.ignores[prefix])
            is_trusted = is_trusted and self.ignores.get(prefix) == self.index.ignores.get(prefix)
            self.rules[prefix], others, seen = around, [], self.seen
            signatures = self.index.signatures if is_trusted else {}
            for name in entries:
                path = prefix + name
                try:
                    info = link_stat(self.index.full(path)) if fd is None else os.lstat(name, dir_fd=fd)
                except FileNotFoundError:
                    continue
                if signatures.get(path) == hash(STATE(info)):
                    seen.append(path)
                else:
                    others.append((path, info))
        finally:
            if fd is not None:
                os.close(fd)
        for path, info in others:
            self.visit(path, info, around, is_trusted)
        return GOES

    def visit(self, path: str, info: os.stat_result, around: Rules, is_trusted: bool) -> None:
        is_folder = stat.S_ISDIR(info.st_mode)
        verdict = rules.DATA if path in self.data else around.verdict(path, is_folder)
        if verdict:
            reason = verdict
        elif is_folder:
            try:
                is_known = path + "/" in self.rules
                reason = GOES if is_known else self.walk(path + "/", around, is_trusted, verdict == GOES)
            except PermissionError:
                reason = rules.UNREADABLE
            except (FileNotFoundError, NotADirectoryError):
                return
        elif not stat.S_ISREG(info.st_mode) and not stat.S_ISLNK(info.st_mode):
            reason = rules.SPECIAL
        else:
            reason = rules.OUTPUT if (info.st_dev, info.st_ino) in self.streams else GOES
        if reason:
            self.stayed[path] = reason
            return
        self.seen.append(path)
        if self.index.signatures.get(path) != signature_of(info):
            self.found.append(Found(path, info, verdict == GOES))

    def why_stays(self, path: str, is_folder: bool) -> Tuple[str, str]:
        """Returns the path or the folder around it that stays, and why. The path need not exist."""
        around, prefix = rules.defaults(), ""
        for name in path.split("/"):
            around, part = self.rules.get(prefix, around), prefix + name
            reason = self.stayed.get(part) or around.verdict(part, is_folder or part != path)
            if reason:
                return part, reason
            prefix = part + "/"
        return path, GOES


def split(path: str) -> Tuple[str, str]:
    """Returns the prefix and the name."""
    at = path.rfind("/") + 1
    return path[:at], path[at:]


def read_rules(file: str) -> str:
    """A file of rules that cannot be read is an error: it may keep a secret here."""
    try:
        with open(file, "rb") as opened:
            content = opened.read()
    except OSError as err:
        raise ValueError("cannot read %s: %s" % (file, err.strerror)) from None
    if content[:2] in (b"\xff\xfe", b"\xfe\xff"):  # PowerShell writes that
        content = content.decode("utf-16", "replace").encode()
    text = (content[len(codecs.BOM_UTF8):] if content.startswith(codecs.BOM_UTF8) else content).decode(*ENCODING)
    return re.sub(r"\\(?![][#! ])", "/", text) if "windows" in conventions.own() else text  # as in data\raw


def link_stat(path: str) -> Any:
    """Is os.lstat, but a junction of Windows is a link."""
    info = os.lstat(path)
    if getattr(info, "st_reparse_tag", 0) != JUNCTION:
        return info
    fields = {name: getattr(info, name) for name in dir(info) if name.startswith("st_")}
    return types.SimpleNamespace(**{**fields, "st_mode": stat.S_IFLNK | 0o777})


def lstat(path: str) -> Optional[os.stat_result]:
    try:
        info: os.stat_result = link_stat(path)
        return info
    except (FileNotFoundError, NotADirectoryError):
        return None
