"""Brings the changes of finished tasks into a folder, each once, and after those that it builds on."""

from __future__ import annotations

import contextlib
import os
import threading
from typing import Any, Dict, Iterator, List, Set
from urllib.parse import quote

from .._base.notices import tell
from .._values.failures import ClusterError
from .journal import Journal
from .merging.calls import CallMerge
from .merging.merge import Target
from .scan import Scanner
from .staging import Staging, remove_litter

MAX_TREES = 5000  # that a version names; a worker that is left out only keeps its own files for longer
WAIT = 10  # for the end of a task whose worker has finished a later one, in seconds
MISSED = (
    "a call has written %s while it had the same file open for reading. On a node, that reader keeps the old content:"
    ' close it before the write, or open it with the mode "r+"'
)


class Tree:
    """The copy of the folder that one worker has. Its changes have serial numbers."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.settled: Set[int] = set()  # the changes that are in the folder, or will never come
        self.cached: Set[str] = set()  # the ids of the tasks that have brought such changes again, from the cache


class Receiver:
    """It is safe to use from several threads."""

    def __init__(self, scanner: Scanner, lock: Any) -> None:
        """lock guards the folder, and the fields here."""
        self.scanner, self.root, self.lock, self.target = scanner, scanner.root, lock, Target(scanner)
        self.trees: Dict[str, Tree] = {}
        self.applied: Dict[str, int] = {}  # the highest serial number of each tree; the least recent comes first
        self.count = 0  # of the tasks whose changes are in the folder
        self.failures = 0  # of those that have not arrived; a worker that has such changes must get no further calls
        self.journals: Dict[str, Journal] = {}  # by the name of their run
        self.place = ""  # for Staging

    def receive(self, nodes: Any, task: Dict[str, Any]) -> None:
        """Takes a finished task that has changes, as the API describes it."""
        try:
            with self.staging_of(nodes, task) as staging, self.naming(task):
                staging.read_head()
                tree = self.trees.setdefault(staging.head["tree"], Tree())
                with tree.lock:
                    if task.get("cached") and task["id"] not in tree.cached:  # the program may have deleted the files
                        tree.cached.add(task["id"])
                        tree.settled.discard(staging.head["serial"])
                        staging.head["after"] = {}
                    self.merge_in_order(nodes, staging, tree)
        except Exception:
            with self.lock:
                self.count, self.failures = self.count + 1, self.failures + 1
            raise

    @contextlib.contextmanager
    def naming(self, task: Dict[str, Any]) -> Iterator[None]:
        """Says what an error of the disk means."""
        try:
            yield
        except OSError as err:
            raise OSError(err.errno, "%s: task %s has finished, but its files cannot be written to %s" % (
                err.strerror, task["id"], self.root,
            )) from None

    def staging_of(self, nodes: Any, task: Dict[str, Any]) -> Staging:
        """The cache is better than the folder, where the program may notice temporary files."""
        if not self.place:
            cache, place = os.path.dirname(self.scanner.index.file), self.root
            with contextlib.suppress(OSError):
                os.makedirs(cache, 0o700, exist_ok=True)
                for name in os.listdir(cache):
                    remove_litter(os.path.join(cache, name))
                info = os.stat(self.root)
                if (os.stat(cache).st_dev, os.stat(cache).st_gid) == (info.st_dev, info.st_gid):
                    place = cache if os.access(cache, os.W_OK) and os.name != "nt" else place  # see Staging.new_path
            self.place = place
        return Staging(nodes, task, self.scanner.index, self.place)

    def merge_in_order(self, nodes: Any, last: Staging, tree: Tree) -> None:
        with contextlib.ExitStack() as opened:
            stack: List[Staging] = [last]
            while stack:
                head = stack[-1].head
                after = {int(serial): id for serial, id in head["after"].items() if int(serial) not in tree.settled}
                serial = min(after, default=head["serial"])
                if serial >= head["serial"]:
                    with stack.pop() as staging:
                        self.merge(staging, tree)
                    continue
                task = nodes.request("GET", "/task/%s?wait=%d" % (quote(after[serial]), WAIT), wait=WAIT)
                earlier = opened.enter_context(self.staging_of(nodes, task))
                with contextlib.suppress(ClusterError):  # it has none, or they have been deleted
                    earlier.read_head()
                if (earlier.head.get("tree"), earlier.head.get("serial")) == (head["tree"], serial):
                    stack.append(earlier)
                else:  # that attempt does not count
                    del head["after"][str(serial)]

    def merge(self, staging: Staging, tree: Tree) -> None:
        id, serial = staging.head["tree"], staging.head["serial"]
        if serial in tree.settled:
            return
        name, journal = "%s-%d" % (id, serial), self.journals.get(staging.task.get("run", ""))
        staging.is_lazy = journal is not None and name in journal.applied
        changes = list(staging.read_changes())
        if staging.head.get("resumed"):
            tell(
                "%s has continued from a checkpoint on another worker, which lacks the files that it had written"
                " before: save them in the checkpoint as pytasks.File" % staging.task["type"]
            )
        with self.lock:
            if staging.head.get("missed"):
                self.target.tell_first(MISSED, sorted(staging.head["missed"]))
            self.count += 1
            tree.settled.add(serial)  # a second try would append lines twice
            CallMerge(self.target, journal, name, staging.task).bring(changes)
            self.applied[id] = max(serial, self.applied.pop(id, 0))
            if len(self.applied) > MAX_TREES:
                del self.applied[next(iter(self.applied))]
