"""Decides what becomes of each change, from three states: what its writer saw, what it left, and what is there now.

There is one rule: a change replaces or deletes only what its writer has seen. Nothing here touches a disk."""

from __future__ import annotations

from typing import Dict, Mapping, NamedTuple, Sequence, Set, Tuple

from ..format import FILE, NOTHING
from ..staging import APPEND, DELETE, Change

# The verdicts. All but the first two are conflicts, and each of those continues a sentence that begins with a path.
APPLY, SAME = "apply", "same"
CHANGED = "has changed since the folder was sent"
NOT_EMPTY = "has files that were not sent, or have changed"
IN_USE = "is open in a program on this machine"
NO_ROOM = "is too large to keep for an undo"
TOGETHER = "belongs to a database that has changed, or is open"
INSIDE = "is in a folder that has a conflict"

# SQLite would apply another writer's journal to a database, and destroy it. Any reader rewrites the last of these.
JOURNALS, READERS = ("-wal", "-journal"), "-shm"


class Found(NamedTuple):
    """What the disk has at a path."""

    identity: bytes = NOTHING  # for an append, only the kind counts
    inside: Tuple[str, ...] = ()  # the paths that must go before something else can have this one
    obstacle: str = ""  # a conflict that applies even if the writer has seen this content


def plan(changes: Sequence[Change], disk: Mapping[str, Found]) -> Dict[str, str]:
    """Returns the verdict for each path. The changes have the folders above what they write, and each comes before
    what is in it."""
    verdicts: Dict[str, str] = {}
    gone: Set[str] = set()
    for change in reversed(changes):
        if change.operation == DELETE:
            path = change.entry.path
            verdicts[path] = decide(change, disk[path], gone)
            gone.update([path] if verdicts[path] == APPLY else [])
    for change in changes:
        if change.operation != DELETE:
            path = change.entry.path
            is_cut_off = is_conflict(verdicts.get(path.rpartition("/")[0], SAME))
            verdicts[path] = INSIDE if is_cut_off else decide(change, disk[path], gone)
    divided = {main_of(path) for path in verdicts if is_conflict(verdicts[path]) and not path.endswith(READERS)}
    held_back = [path for path in verdicts if not is_conflict(verdicts[path]) and main_of(path) in divided]
    if held_back:  # the folders around these are no longer empty
        changed = {path: Found(b"", obstacle=TOGETHER) for path in held_back}
        return plan(changes, {**disk, **changed})
    return verdicts


def decide(change: Change, found: Found, gone: Set[str]) -> str:
    if change.operation == APPEND:
        is_free = found.identity == NOTHING and gone.issuperset(found.inside)
        return found.obstacle or (APPLY if is_free or found.identity[:1] == FILE else CHANGED)
    if found.identity == left_by(change):  # at most the mode or the time differ
        return APPLY if found.identity == change.base != NOTHING and not found.obstacle else SAME
    if found.obstacle:
        return found.obstacle
    if found.identity not in (change.base, NOTHING):
        return CHANGED
    return APPLY if gone.issuperset(found.inside) else NOT_EMPTY


def left_by(change: Change) -> bytes:
    return NOTHING if change.operation == DELETE else change.entry.identity()


def is_conflict(verdict: str) -> bool:
    return verdict not in (APPLY, SAME)


def main_of(path: str) -> str:
    """Returns the database that a journal belongs to. Any other path stands for itself."""
    return path.rpartition("-")[0] if path.endswith((*JOURNALS, READERS)) else path
