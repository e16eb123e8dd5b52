"""The only code that changes the user's folder. It takes all steps of a change, or none, and keeps what they replace.

Each step is noted before the first one is taken. If the process is killed, the next one takes them back."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from typing import Callable, Dict, Iterator, NamedTuple, Optional, Sequence

from ..._base.conventions import native
from ..._base.notices import tell
from ..._transport.checks import sha256_of
from .. import locks
from ..format import ENCODING, FOLDER, LINK
from ..scan import lstat
from ..staging import APPEND, DELETE, Change, own_name
from .disk import ANY_MODE
from .history import ABSENT, IS_FOLDER, IS_LINK, History, Pending, State, Step, state_of
from .plan import left_by
from .writers import Writers

NO_LINK = "a call has made a link, but this machine cannot have it. Windows allows links in its Developer Mode"
TORN = ".torn"  # beside a kept file while its place is being overwritten
CHUNK = 4 << 20  # bytes
PAGE = 4096  # a write that is killed ends at a multiple of so many bytes
START = 64  # so many bytes of an append show that a part of it has arrived


class Moved(Exception):
    """A path has changed since the plan was made. Nothing was applied."""


class Action(NamedTuple):
    change: Change
    path: str  # as this disk spells it
    info: Optional[os.stat_result]  # what the plan has found
    is_touch: bool = False  # the path has this content, so it only gets the mode and the time
    in_place: bool = False  # a process has the file open, so it must stay the same file


@contextlib.contextmanager
def locked(history: History) -> Iterator[None]:
    """No other process changes the folder meanwhile."""
    with history.locked() as pending:
        if pending is not None:
            cancel(history, pending, is_alive=False)
            if history.keeps and pending.steps:
                tell("pytasks was stopped while files of %s arrived, so it has taken those back" % pending.run)
        yield


def apply(history: History, run: str, actions: Sequence[Action], records: Dict[str, Callable[[], None]]) -> None:
    """records has files that say that the change has happened, each with a function that adds to it."""
    steps = [step_for(history, run, action) for action in actions]
    is_logged = history.keeps and any(step.new for step in steps)
    pending = history.begin(run, steps, [*records, *([history.log_of(run)] if is_logged else [])])
    try:
        for number, action in enumerate(actions):
            steps[number] = take(history, action, steps[number])
        if is_logged:
            history.add(run, [step for step in steps if step.new])
        for add in records.values():
            add()
    except BaseException as err:
        for action, step in zip(actions[:number], steps) if isinstance(err, Moved) else ():  # for the next try
            if action.change.staged and not os.path.exists(action.change.staged):
                duplicate(history.root + "/" + step.path, action.change.staged)
        cancel(history, pending, is_alive=True)
        raise
    history.end()
    history.count(run, [step for step in steps if step.new and is_logged])


def step_for(history: History, run: str, action: Action) -> Step:
    change, path, info = action.change, action.path, action.info
    before, mode, old = state_of(info), stat.S_IMODE(info.st_mode) if info else 0, ""
    if change.operation == APPEND:
        with locks.opened(change.staged) as fd:
            start, size = locks.read_at(fd, START, change.offset).hex(), change.entry.size - change.offset
            new = hash_of(fd, change.offset, size)
        return Step(path, before, (max(before[0], 0) + size, 0), mode, "", new, start)
    kinds = {FOLDER: IS_FOLDER, LINK: IS_LINK}
    after = ABSENT if change.operation == DELETE else kinds.get(change.entry.kind) or state_of(os.lstat(change.staged))
    if action.is_touch:
        return Step(path, before, after, mode, "", "")
    if before == IS_LINK:
        old = os.readlink(history.root + "/" + path)
    elif before[0] >= 0:
        old = history.name_for(run, path, before)
    return Step(path, before, after, mode, old, left_by(change).hex())


def take(history: History, action: Action, step: Step) -> Step:
    """Returns the step as it has happened."""
    change, entry, full = action.change, action.change.entry, history.root + "/" + step.path
    info, kept = lstat(full), os.path.join(history.store, step.old)
    if change.operation == APPEND and info is not None and stat.S_ISREG(info.st_mode):
        return append(full, change, step)
    if state_of(info) != step.before or info and action.info and info.st_ino != action.info.st_ino:
        raise Moved(full)
    if info is not None and step.before[0] >= 0 and step.old:
        duplicate(full, kept, may_link=info.st_nlink == 1 and not action.in_place)
    if action.is_touch:
        touch(full, entry.mode, step.after)
    elif change.operation == DELETE:
        remove(full, step.before == IS_FOLDER)
    elif entry.kind == FOLDER:
        os.mkdir(full, entry.mode & 0o777)
        touch(full, entry.mode, IS_FOLDER)
    elif entry.kind == LINK:
        link(native(entry.content.decode(*ENCODING)), full)
    elif action.in_place and step.old:
        os.close(os.open(kept + TORN, os.O_CREAT, 0o600))
        overwrite(full, change.staged)
        os.remove(kept + TORN)
    else:
        (overwrite if action.in_place else move_to if info else create)(full, change.staged)
    return step._replace(after=state_of(os.lstat(full))) if change.operation == APPEND else step


def cancel(history: History, pending: Pending, is_alive: bool) -> None:
    """Takes back the steps that have happened. It can be repeated, and leaves what others have changed since."""
    writers = Writers(False)
    for step in reversed(pending.steps):
        full, kept = history.root + "/" + step.path, os.path.join(history.store, step.old)
        state, is_kept = state_of(lstat(full)), step.before[0] >= 0 and os.path.isfile(kept)
        if step.start is not None:
            cancel_append(full, step)
        elif not step.new:
            if state in (step.before, step.after):
                touch(full, step.mode & 0o777, step.before)
        elif is_kept and os.path.exists(kept + TORN):
            if not is_alive and state != ABSENT:  # the user may have mended it since
                duplicate(full, kept + ".half")
                tell("%s has its old content again; the half-written file is %s.half" % (full, kept))
            (overwrite if is_alive else move_to)(full, kept)
            os.remove(kept + TORN)
        elif state != step.after:
            if is_kept and state != step.before:
                tell("%s stays, because it has changed since; its old content is in %s" % (full, kept))
                continue
        elif is_kept:
            is_open = state != ABSENT and (writers.is_open_here(os.lstat(full)) or locks.is_held(full))
            (overwrite if is_open else move_to)(full, kept)
        elif step.before == IS_LINK:
            link(step.old, full)
        elif step.before == IS_FOLDER:
            os.mkdir(full)
            touch(full, step.mode & 0o777, IS_FOLDER)
        elif step.before == ABSENT:
            with contextlib.suppress(Moved):
                remove(full, state == IS_FOLDER)
        if is_kept and os.path.exists(kept):
            os.remove(kept)
    for name, size in pending.sizes.items():
        with contextlib.suppress(FileNotFoundError):
            record = os.path.join(history.home, name)
            os.truncate(record, min(size, os.path.getsize(record)))
    history.end()


def append(full: str, change: Change, step: Step) -> Step:
    """Appends all of a new end, or nothing."""
    with locks.opened(full, os.O_WRONLY | os.O_APPEND | locks.PLAIN) as fd:
        before = os.fstat(fd)
        try:
            with open(change.staged, "rb") as source, open(fd, "ab", closefd=False) as target:
                source.seek(change.offset)
                shutil.copyfileobj(source, target, 64 << 20)
        except OSError:
            os.ftruncate(fd, before.st_size)
            raise
        after = before.st_size + change.entry.size - change.offset, os.fstat(fd).st_mtime_ns
    return step._replace(before=state_of(before), after=after)


def cancel_append(full: str, step: Step) -> None:
    offset, size = max(step.before[0], 0), state_of(lstat(full))[0]
    if size < offset or size == offset and step.before != ABSENT:
        return
    with locks.opened(full) as fd:
        is_cut = size < step.after[0] and 0 in (size % PAGE, (size - offset) % PAGE)
        if not (locks.read_at(fd, START, offset).hex() == step.start if is_cut else has_end(fd, step)):
            return
    if size > step.after[0]:  # somebody has appended since
        with beside(full) as temporary:
            copy_without(full, [step], temporary)
    elif step.before == ABSENT:
        os.remove(full)
    else:
        os.truncate(full, offset)
        touch(full, ANY_MODE, step.before)


def has_end(fd: int, step: Step) -> bool:
    """Reports whether a file still has what a step has appended, in the same place."""
    offset = max(step.before[0], 0)
    return hash_of(fd, offset, step.after[0] - offset) == step.new


def chunks_of(fd: int, start: int, end: int) -> Iterator[bytes]:
    return (locks.read_at(fd, min(CHUNK, end - at), at) for at in range(start, end, CHUNK))


def hash_of(fd: int, offset: int, size: int) -> str:
    return sha256_of(chunks_of(fd, offset, offset + size))


def copy_without(full: str, appends: Sequence[Step], to: str) -> None:
    """Copies a file without what some steps have appended. They are in the order of their offsets."""
    with locks.opened(full) as fd, open(to, "wb") as copy:
        starts, ends = [0, *(step.after[0] for step in appends)], [max(step.before[0], 0) for step in appends]
        for start, end in zip(starts, [*ends, os.fstat(fd).st_size]):
            copy.writelines(chunks_of(fd, start, end))
    shutil.copymode(full, to)


@contextlib.contextmanager
def beside(full: str) -> Iterator[str]:
    """Yields a temporary name. What the block has put there then takes the place of a path, in one step."""
    temporary = os.path.join(os.path.dirname(full), own_name() + os.urandom(4).hex())
    try:
        yield temporary
        os.replace(temporary, full)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.remove(temporary)


def duplicate(full: str, to: str, may_link: bool = True) -> None:
    """A hard link needs no space. But it is no copy if the file can still change through another name."""
    with contextlib.suppress(OSError):
        if may_link:
            return os.link(full, to)
    with beside(to) as temporary:
        shutil.copyfile(full, temporary)
        shutil.copystat(full, temporary)


def create(full: str, staged: str) -> None:
    """Unlike a rename, a link fails if another thread has just taken the name."""
    try:
        os.link(staged, full)
    except FileExistsError:
        raise Moved(full) from None
    except OSError:
        return move_to(full, staged)
    os.remove(staged)


def move_to(full: str, staged: str) -> None:
    try:
        os.replace(staged, full)
    except OSError as err:
        if err.errno != errno.EXDEV:
            raise
        duplicate(staged, full, may_link=False)


def overwrite(full: str, staged: str) -> None:
    with open(staged, "rb") as source, open(full, "r+b") as target:
        shutil.copyfileobj(source, target)
        target.truncate()
    shutil.copystat(staged, full)


def link(target: str, full: str) -> None:
    try:
        with beside(full) as temporary:
            os.symlink(target, temporary)
    except OSError:
        if os.name != "nt":
            raise
        tell(NO_LINK)


def remove(full: str, is_folder: bool) -> None:
    if not is_folder:
        return os.remove(full)
    if set(os.listdir(full)) - {"__pycache__"}:
        raise Moved(full)
    shutil.rmtree(os.path.join(full, "__pycache__"), ignore_errors=True)
    os.rmdir(full)


def touch(full: str, mode: int, state: State) -> None:
    """Sets the mode, and the time of a file. A folder keeps the bit with which it passes on its group."""
    with contextlib.suppress(PermissionError):  # it belongs to a colleague, or its disk has no modes
        now = os.lstat(full)
        if mode not in (now.st_mode & 0o777, ANY_MODE) and state != IS_LINK and os.name != "nt":
            os.chmod(full, stat.S_IMODE(now.st_mode) & ~0o777 | mode)
        if state[0] >= 0:
            os.utime(full, ns=(now.st_atime_ns, state[1]))
