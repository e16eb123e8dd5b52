"""A folder of this program."""

from __future__ import annotations

import atexit
import collections
import contextlib
import functools
import itertools
import os
import stat
import sys
import tempfile
import threading
import weakref
from typing import Any, Counter, Dict, List, Mapping, Optional, Sequence, Tuple

from .._base import runtime, submitted
from .._base.conventions import is_inside, relative
from .._base.errors import READ_ONLY_DATA, SEND_DATA
from .._base.interruptible import holding
from .._base.notices import tell, untold
from .._display.screens import shell, upload_of
from .._environment.progress import largest_of, megabytes
from . import locks, rules
from .format import OWN_PREFIX, Entry
from .index import UNSURE, Index
from .journal import Journal
from .link import Link, Version, roots_of, working_directory
from .reader import IsPrivateKey, Reader
from .receiver import Receiver
from .reuse import Moment, Reuse
from .scan import Found, Scanner, lstat, split
from .sender import Sender
from .staging import remove_litter
from .timeline import Timeline
from .watch import will_show_writes

LARGE = 20_000_000  # the user hears of an upload with so many bytes
QUIET = (rules.LITTER, rules.LISTED, rules.OUTPUT, rules.DATA)  # the user needs no line about these
SMALLER = (
    "List what your calls do not need in %s, or pass a smaller folder. Data on a disk that the nodes share can stay"
    " there: see `pytasks up --shared`" % rules.IGNORE
)


class Folder:
    """It is safe to use from several threads."""

    def __init__(self, root: str) -> None:
        """root is absolute, and has no links."""
        self.root, self.index = root, Index(root)
        runtime.indexes.append(self.index)
        self.lock = threading.RLock()  # guards all of this, and what calls do to the folder
        self.scanner = Scanner(root, self.index)
        self.receiver = Receiver(self.scanner, self.lock)
        self.links: weakref.WeakKeyDictionary[Any, Link] = weakref.WeakKeyDictionary()  # by Nodes
        self.generation = 0  # how often the program or the user has changed files
        self.changed: List[str] = []  # the first ones
        self.inputs: Dict[str, Tuple[int, str]] = {}  # by the name of a run: a generation, and its Journal.inputs_key
        self.reuses: Dict[str, Reuse] = {}  # by the name of a run
        self.data: Sequence[Any] = ()  # the Data that the index leaves out, and into which its links may lead
        self.has_told, self.quiet = False, set(QUIET)

    def snapshot(self, nodes: Any, durable: bool, data: Sequence[Any] = ()) -> Version:
        """Returns the folder as it is now, and sends what the program has changed. With durable, it outlasts a node."""
        with holding(self.lock):
            link = self.link_to(nodes, may_stay=not data)
            self.use_data(nodes, link, data)
            if not link.is_in_place:
                self.refresh(nodes, link)
            version = link.latest(working_directory(), durable or link.is_in_place, data)
            if link.arrived != (self.generation, data):  # now, because the program may change its files again
                link.commit(nodes, version)
                link.arrived = self.generation, data
                self.index.save_soon()
            return version

    def link_to(self, nodes: Any, may_stay: bool) -> Link:
        """Unless may_stay, the folder travels from now on, even if the nodes share its disk."""
        link = self.links.get(nodes) or self.links.setdefault(nodes, Link(self, nodes, may_stay))
        link.is_in_place = link.is_in_place and may_stay
        return link

    def use_data(self, nodes: Any, link: Link, data: Sequence[Any]) -> bool:
        """Takes the data of the next version, and reports whether the index needs a refresh for that."""
        is_other = roots_of(data) != roots_of(self.data)
        if is_other:
            link.commit_pending(nodes)
            self.scanner.data, self.scanner.due_at = {relative(one.root, self.root) for one in data}, 0
        self.data = data
        return is_other

    def begin_run(self, run: str, start: int, earlier: Any = None) -> None:
        """Opens the journal of a named run. That may undo a change of a killed start, so call it before snapshot."""
        with holding(self.lock):
            journal = self.receiver.journals.get(run)
            if journal is None or journal.start != start:
                self.receiver.target.recover()
                self.receiver.journals[run] = Journal(self.index, run, start, earlier)
                if earlier:
                    earlier.on_finish.append(functools.partial(self.finish_run, self.receiver.journals[run]))
                self.inputs.pop(run, None)
                self.reuses.pop(run, None)

    def finish_run(self, journal: Journal) -> None:
        with holding(self.lock):
            journal.finish()

    def check_for(self, task: Dict[str, Any]) -> Optional[Reuse]:
        """Returns what must see the reads of a task that has just run, if earlier starts have left files."""
        reuse = self.reuses.get(task.get("run", "")) if "reads" in task else None
        is_new = reuse and task["id"] not in reuse.timeline.moments and not reuse.earlier.takes_any
        return reuse if reuse and is_new and reuse.timeline.originals else None

    def key_for(self, nodes: Any, run: str) -> str:
        """Returns what a command of a named run depends on: all files but those that its commands have written."""
        with holding(self.lock):
            if self.links[nodes].is_in_place:  # the nodes note what a command reads there
                return ""
            if self.inputs.get(run, (-1, ""))[0] != self.generation:
                self.inputs[run] = self.generation, self.receiver.journals[run].inputs_key(self.changed)
            return self.inputs[run][1]

    def moment_for(self, nodes: Any, earlier: Any) -> Optional[Moment]:
        """Returns that of a call that is made now, or None if earlier results need no check. The lock is held."""
        if not earlier.tasks or self.links[nodes].is_in_place:
            return None
        journal = self.receiver.journals[earlier.name]
        if journal.timeline is None or journal.timeline.unsure:
            self.read_appended(nodes, self.links[nodes])
        if journal.timeline is None:
            journal.timeline = Timeline(self.index, journal.originals())
            self.reuses[earlier.name] = Reuse(self.receiver, journal, journal.timeline)
        return Moment(self.reuses[earlier.name], journal.timeline.moment())

    def refresh(self, nodes: Any, link: Link, is_committing: bool = False) -> None:
        """Brings the index up to date. Before that, versions without an id get theirs."""
        locks.close_unlocked()
        self.receiver.target.recover()
        found, gone = self.scanner.scan()
        if found or gone:
            self.check_limits(link, found, gone)
            entries = self.read(nodes, link, found, gone)
            changed = [entry.path for entry, _ in entries if entry != self.index.get(entry.path)] + gone
            if changed and not is_committing:
                link.commit_pending(nodes)
            self.index.update(entries, gone)
            for timeline, path in itertools.product([one.timeline for one in self.reuses.values()], changed):
                timeline.add(path, self.index.get(path), False)
            self.generation, self.changed = self.generation + bool(changed), self.changed or changed
        self.scanner.done()
        if not self.has_told:
            self.check_limits(link, [], [])
            self.has_told = True
            self.tell_what_stays()

    def read_appended(self, nodes: Any, link: Link) -> None:
        """Brings the files to which calls have appended up to date in the index."""
        infos = {path: lstat(self.index.full(path)) for path in self.index.unread}
        if infos:
            gone = [path for path, info in infos.items() if info is None]
            found = [Found(path, info, True) for path, info in infos.items() if info is not None]
            self.index.update(self.read(nodes, link, found, gone), gone)

    def read(self, nodes: Any, link: Link, found: List[Found], gone: List[str]) -> List[Tuple[Entry, int]]:
        """Returns entries with their signatures, and adds the paths without one to gone. It sends their blocks at once,
        unless the cluster may well have them: then the node says what it lacks."""
        index, sender, entries = self.index, Sender(nodes), []
        sizes = {one.path: one.info.st_size for one in found if stat.S_ISREG(one.info.st_mode)}
        sends = not (runtime.current().id or submitted.RUN) and not os.path.exists(index.file + ".sending")
        opened = [*link.rules["opened"], *link.rules["shared"]]
        reader = Reader(index, sender.add if sends else None, opened, roots_of(self.data))
        moved = [entry for entry in map(index.get, [*gone, *index.marks]) if entry is not None]
        reader.known.update(block.hash for entry in moved for block in entry.blocks())
        known_sizes = {entry.size for entry in moved}
        new = {path: size for path, size in sizes.items() if path not in index.signatures and size not in known_sizes}
        if sends and self.announce(new):
            index.mark_sending()
        progress = upload_of((), sum(new.values())) if sends else contextlib.nullcontext()
        with progress, contextlib.closing(reader.in_turn(found)) as in_turn:
            for path, info, is_wanted in in_turn:
                is_sure = path not in self.scanner.watch.mapped or will_show_writes(self.index.full(path))
                try:
                    entry, signature = reader.read(path, info, is_wanted)
                    entries.append((entry, signature if is_sure else UNSURE))
                except (IsPrivateKey, PermissionError, FileNotFoundError) as err:
                    if not isinstance(err, FileNotFoundError):
                        self.scanner.stayed[path] = rules.SECRET if isinstance(err, IsPrivateKey) else rules.UNREADABLE
                    gone += [path] if path in index.signatures else []
            sender.finish()
        return entries

    def check_limits(self, link: Link, found: List[Found], gone: List[str]) -> None:
        replaced = [self.index.get(path) for path in [*gone, *(one.path for one in found)]]
        sizes = {one.path: one.info.st_size * stat.S_ISREG(one.info.st_mode) for one in found}
        size = self.index.size + sum(sizes.values()) - sum(entry.size for entry in replaced if entry)
        count = len(self.index.signatures) + len(found) - sum(map(bool, replaced))
        if size <= link.rules["max_bytes"] and count <= link.rules["max_entries"]:
            return
        entries = (self.index.get(path) for path in self.index.signatures.keys() - gone)
        sizes = {**{entry.path: entry.size for entry in entries if entry}, **sizes}
        raise ValueError(
            "the folder %s has %s in %s files and folders, but the cluster takes %s and %s. The largest are %s. %s" % (
                self.root, megabytes(size), format(count, ","), megabytes(link.rules["max_bytes"]),
                format(link.rules["max_entries"], ","), largest_of(by_top(sizes)), SMALLER,
            )
        )

    def announce(self, sizes: Mapping[str, int]) -> bool:
        """Says so if an upload is large, and reports whether it is. sizes has the bytes by path."""
        total = sum(sizes.values())
        if total >= LARGE:
            tell("sending %s of the folder %s: %s" % (megabytes(total), self.root, largest_of(by_top(sizes))))
        return total >= LARGE

    def tell_what_stays(self) -> None:
        stayed = self.scanner.stayed
        for path in [path for path in stayed if split(path)[1].startswith(OWN_PREFIX)]:
            remove_litter(self.index.full(path))
        own = os.path.realpath(sys.prefix)  # its packages go along in another way, or the nodes have them
        notable = [
            path for path in stayed if stayed[path] not in self.quiet and os.path.normpath(self.index.full(path)) != own
        ]
        new = [] if runtime.current().id else untold(self.index.file + ".told", notable)
        paths = sorted(new, key=lambda path: (
            stayed[path] not in (rules.SECRET, rules.UNREADABLE), path.count("/"), path,
        ))
        if paths:
            tell(
                "not sending %s: version control, environments, caches and files that look secret stay here. To send"
                " one, add a line such as !%s to %s"
                % (rules.listing(paths), rules.pattern_for(paths[0]), rules.ignore_file(self.root))
            )

    def why_missing(self, path: str, writes: bool = False) -> str:
        """Returns what to do about an absolute path that a call has missed, or "" if that needs no warning."""
        for one in self.data:
            if is_inside(path, one.root) and writes:
                return READ_ONLY_DATA % str(one.root)
            if is_inside(path, one.root) and one.link:
                return str(one.link.folder.why_missing(one.link.folder.root + path[len(one.root):]))
        if not is_inside(path, self.root):
            is_temporary = is_inside(path, tempfile.gettempdir())
            return "it is outside of the folder %s, so %sput it in there%s, or pass a folder that contains both" % (
                self.root, "" if writes else SEND_DATA, ' (the module tempfile takes dir=".")' * is_temporary,
            )
        part, reason = self.scanner.why_stays(relative(path, self.root), os.path.isdir(path))
        if reason in (rules.GOES, rules.LITTER, rules.OUTPUT):  # it may be newer than the call
            return ""
        if not is_inside(os.path.realpath(self.index.full(part)), self.root):
            return "%s is a link out of the folder %s, so name it in data=, or pass a folder that contains both" % (
                part, self.root,
            )
        if reason in (rules.SPECIAL, rules.UNREADABLE):
            return "it stays here, because " + reason
        return "%s stays here, because %s. To send it, add the line !%s to %s" % (
            part, reason, rules.pattern_for(part), rules.ignore_file(self.root),
        )

    def save(self) -> None:
        if self.lock.acquire(timeout=1):  # a thread may be in the middle of a change
            try:
                self.index.save()
                self.receiver.target.report()
            finally:
                self.lock.release()


def by_top(sizes: Mapping[str, int]) -> Counter[str]:
    """Returns the sums for the files and folders at the top."""
    sums: Counter[str] = collections.Counter()
    for path, size in sizes.items():
        sums[rules.listing(["".join(path.partition("/")[:2])])] += size
    return sums


folders: Dict[str, Folder] = {}  # by root; see also data.data_at
opening = [threading.Lock()]


def folder_at(root: str) -> Folder:
    with opening[0]:
        if root not in folders:
            folders[root] = Folder(root)
            if shell() is not None and len(folders) == 1:
                shell().events.register("post_run_cell", report_all)
        return folders[root]


def save_all() -> None:
    for folder in list(folders.values()):
        folder.save()


def report_all(*_: object) -> None:
    for folder in list(folders.values()):
        with holding(folder.lock):
            folder.receiver.target.report()


def start_again() -> None:
    """Runs in a child process after a fork. It must not take the events of its parent."""
    while folders:
        folders.popitem()[1].scanner.watch.close()
    opening[0] = threading.Lock()


atexit.register(save_all)
runtime.register_at_fork(after_in_child=start_again)
