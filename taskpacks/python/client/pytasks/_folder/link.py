"""The versions of a folder in one cluster."""

from __future__ import annotations

import hashlib
import json
import os
import stat
import time
from typing import Any, Dict, Iterable, List, Optional, Sequence, Set, Tuple

from .._base.conventions import is_inside, portable
from .._base.interruptible import holding
from .._base.notices import tell
from .._display.screens import upload_of
from .._values.failures import ClusterError
from . import locks
from .blocks import read_block
from .format import ENCODING, PAGES, Block, Entry, digest_of, term_of
from .index import UNSURE
from .sender import BYTES, Sender
from .staging import own_name

FRESH = 5.0  # a node is sure to keep a version so long, even if it needs the space; in seconds
PROOF_FRESH = 600.0  # the same for a folder in place, whose version takes no space
ROUNDS = 8  # how often a node may ask for more blocks, and make no progress
WAIT = 600  # for a node to complete a version, in seconds; it goes on, and the client asks again
SESSION = os.urandom(16).hex()  # a worker serves only one start of a program: its import may have read files


def working_directory() -> str:
    """Windows keeps the spelling, the links and the drive through which the user has entered it."""
    return os.path.realpath(os.getcwd()) if os.name == "nt" else os.getcwd()


def roots_of(data: Sequence[Any]) -> Tuple[str, ...]:
    return tuple(one.root for one in data)


class Version:
    """The folder for some calls. It has the program's files as they were, and at least what earlier calls had written.
    If only those have changed, it gets its id just before its first task is sent: otherwise, a loop would wait for the
    cluster after each result."""

    def __init__(self, link: Link, directory: str, durable: bool, data: Sequence[Any]) -> None:
        self.link, self.folder, self.directory, self.durable = link, link.folder, directory, durable
        self.data = data  # a data.Data for each folder that its calls only read
        self.generation, self.received = link.folder.generation, link.folder.receiver.count
        self.id, self.head, self.committed_at = "", b"", 0.0
        self.secured: Optional[Version] = None  # the result of after_loss

    def resolve(self, nodes: Any) -> str:
        """Returns the id, which the cluster has."""
        if not self.id:
            with holding(self.folder.lock):
                self.link.commit(nodes, self)
        return self.id

    def after_loss(self, nodes: Any) -> Version:
        """Returns the version for a call that runs again because a node is lost. It outlasts the next loss."""
        with holding(self.folder.lock):
            if self.secured is None or time.monotonic() - self.secured.committed_at > FRESH:
                self.durable = True
                if self.id and not self.link.is_in_place and not self.put(nodes, self.id, self.head).get("missing"):
                    self.secured, self.committed_at = self, time.monotonic()
                    return self
                data = tuple(one.now(nodes) for one in self.data)
                if self.id and (self.generation, self.data) != (self.folder.generation, data):
                    tell("a node is lost with the only copy of the folder as it was when some calls were made, so they"
                         " see the files that the program has changed since")
                self.secured = Version(self.link, self.directory, True, data)
                self.link.commit(nodes, self.secured)
            return self.secured

    def put(self, nodes: Any, id: str, head: bytes) -> Dict[str, Any]:
        path, headers = "/folders/%s?durable=%s" % (id, json.dumps(self.durable)), {"Content-Type": BYTES}
        answer: Dict[str, Any] = nodes.request("PUT", path, head, headers, WAIT)
        return answer

    def with_outputs(self, must: bool) -> Version:
        """Returns a version with all that calls have written until now. If the program has changed files since this
        one, they come along, or else, unless must, this one stays."""
        with holding(self.folder.lock):
            if self.received == self.folder.receiver.count or not must and self.generation != self.folder.generation:
                return self
            return self.link.latest(self.directory, self.durable, self.data)


class Link:
    """What one cluster has of a folder. The folder's lock guards it."""

    def __init__(self, folder: Any, nodes: Any, may_stay: bool) -> None:
        self.folder, self.index = folder, folder.index
        try:
            self.rules: Dict[str, Any] = nodes.request("GET", "/folders")
        except ClusterError as err:
            if err.code not in ("no_such_path", "upgrade_needed"):
                raise
            text = "This cluster cannot take folders yet. Upgrade all of its nodes."
            raise ClusterError(text, "upgrade_needed", 409) from None
        self.versions: Dict[object, Version] = {}  # the latest ones, by directory, durability and roots of data
        self.arrived: object = None  # the last generation that the cluster has got, with its data
        self.is_in_place = False  # the nodes use the folder itself, on a shared disk
        if may_stay and any(is_inside(folder.root, os.path.realpath(shared)) for shared in self.rules["shared"]):
            self.is_in_place = self.try_in_place(nodes, self.latest(working_directory(), True, ()))

    def try_in_place(self, nodes: Any, version: Version) -> bool:
        """Creates a file, so that the nodes can tell whether they see this very folder, and whose it is."""
        root, name = self.folder.root, own_name() + os.urandom(16).hex()
        try:
            os.close(os.open(root + "/" + name, os.O_CREAT | os.O_EXCL, 0o600))
        except OSError:
            return False
        try:
            id, answer = self.put(nodes, version, os.urandom(16), proof=name, inode=os.stat(root).st_ino)
        finally:
            os.remove(root + "/" + name)
        version.id, version.committed_at = id if answer.get("in_place") else "", time.monotonic()
        return bool(version.id)

    def latest(self, directory: str, durable: bool, data: Sequence[Any]) -> Version:
        key = directory, durable, roots_of(data)
        folder, version = self.folder, self.versions.get(key)
        is_old = version is None or (version.generation, version.data) != (folder.generation, data) or version.id and (
            version.received != folder.receiver.count
            or time.monotonic() - version.committed_at > (PROOF_FRESH if self.is_in_place else FRESH)
        )
        if version is None or is_old:
            version = self.versions[key] = Version(self, directory, durable, data)
        return version

    def put(self, nodes: Any, version: Version, content: bytes, **fields: Any) -> Tuple[str, Dict[str, Any]]:
        """Sends a head. content stands for that of the folder. Returns the id, and the answer."""
        fields["session"] = "%s-%d" % (SESSION, self.folder.receiver.failures)
        root, directory = (portable(path).rstrip("/") or "/" for path in (self.folder.root, version.directory))
        version.head = json.dumps({"root": root, "dir": directory, **fields}).encode()
        id = content.hex() + hashlib.sha256(version.head).hexdigest()[32:]
        return id, version.put(nodes, id, version.head)

    def commit_pending(self, nodes: Any) -> None:
        """Gives the versions their ids that stand for the index as it is now, because that is about to change."""
        for version in list(self.versions.values()):
            if version.generation == self.folder.generation and roots_of(version.data) == roots_of(self.folder.data):
                self.commit(nodes, version)

    def commit(self, nodes: Any, version: Version) -> None:
        """Gives a version the index as it is now, unless it has an id."""
        folder, rounds, least = self.folder, 0, float("inf")
        if self.is_in_place and not version.id and not self.try_in_place(nodes, version):
            raise ClusterError("The nodes no longer all see the folder %s on their shared disk." % folder.root)
        if not version.id and folder.use_data(nodes, self, version.data):
            folder.refresh(nodes, self, is_committing=True)
        while not version.id:
            folder.read_appended(nodes, self)
            terms = sum(term_of(one.key(folder.root).encode(*ENCODING)) for one in version.data)
            id, answer = self.put(
                nodes, version, digest_of(self.index.terms + terms), pages=self.pages(nodes),
                applied=folder.receiver.applied, data=[one.for_head() for one in version.data],
            )
            missing = set(answer.get("missing", ()))
            rounds, least = 0 if len(missing) < least else rounds + 1, min(least, len(missing))
            if not missing:
                version.id, version.committed_at, version.received = id, time.monotonic(), folder.receiver.count
            elif rounds == ROUNDS:
                raise ClusterError(
                    "The folder %s does not arrive: its files change while they are sent, or the node has no room for"
                    " it beside those of your running tasks." % folder.root
                )
            else:
                self.send_all_missing(nodes, version, missing)

    def send_all_missing(self, nodes: Any, version: Version, missing: Set[str]) -> None:
        """If files no longer have what the version needs, it gets them as they are now."""
        if not self.send_missing(nodes, missing):
            self.folder.refresh(nodes, self, is_committing=True)
        if not all([one.send_missing(nodes, missing) for one in version.data if missing]) or missing:
            version.data = tuple(one.now(nodes) for one in version.data)

    def pages(self, nodes: Any) -> List[Dict[str, Any]]:
        """Sends the pages that have changed, and describes all."""
        self.send_pages(nodes, [number for number in range(PAGES) if number not in self.index.page_hashes])
        return [
            {"number": number, "hash": hash, "size": size}
            for number, (hash, size) in sorted(self.index.page_hashes.items()) if size
        ]

    def send_pages(self, nodes: Any, numbers: Iterable[int]) -> None:
        sender = Sender(nodes)
        for number in numbers:
            page = self.index.page(number)
            hash = hashlib.sha256(page).digest()
            self.index.page_hashes[number], self.index.is_saved = (hash.hex(), len(page)), False
            if page:
                sender.add(hash[:16], Block(hash, 0, len(page)), page)
        sender.finish()

    def send_missing(self, nodes: Any, missing: Set[str]) -> bool:
        """Removes from missing what the index has. Returns False if a file no longer has what that says."""
        pages = [number for number, (hash, _) in self.index.page_hashes.items() if hash in missing]
        missing.difference_update(self.index.page_hashes[number][0] for number in pages)
        self.send_pages(nodes, pages)
        wanted: Dict[Entry, List[Block]] = {}
        for entry in () if pages else (Entry.unpack(one) for page in self.index.pages for one in page.values()):
            for block in entry.blocks():
                if block.hash.hex() in missing:
                    missing.remove(block.hash.hex())
                    wanted.setdefault(entry, []).append(block)
        sender, sizes = Sender(nodes), {entry.path: sum(one.size for one in some) for entry, some in wanted.items()}
        self.folder.announce(sizes)
        with upload_of((), sum(sizes.values())):
            stale = [entry for entry in sorted(wanted) if not self.send_blocks(sender, entry, wanted[entry])]
            sender.finish()
        self.index.signatures.update({entry.path: UNSURE for entry in stale})
        self.folder.scanner.due_at = 0 if stale else self.folder.scanner.due_at
        return not stale

    def send_blocks(self, sender: Sender, entry: Entry, blocks: List[Block]) -> bool:
        try:
            fd = locks.open_file(self.index.full(entry.path))
        except OSError:
            return False
        try:
            if not stat.S_ISREG(os.fstat(fd).st_mode):
                return False
            for block in blocks:
                found, data = read_block(fd, block.offset, block.size)
                if found != block:
                    return False
                sender.add(entry.slot, block, data)
        finally:
            locks.close_file(fd)
        return True
