"""Tasks that try to change the files that they take and return."""

import contextlib
import hashlib
import os

from pytasks import File, task

VALUE = "application/vnd.pytasks.value"
kept = []  # what a task leaves for the next one in this process


@task
def look(data: File):
    """Describes a file, and then changes its own view of it."""
    buffer = data._buffer()
    seen = {"sha256": hashlib.sha256(buffer).hexdigest(), "inode": os.stat(data.path).st_ino, "path": data.path}
    buffer[:7] = b"changed"
    kept.append(buffer)
    return seen


@task
def overwrite(data: File):
    """Reports whether it could write to a file in its arguments."""
    with contextlib.suppress(OSError):
        os.chmod(data.path, 0o644)
    try:
        with open(data.path, "r+b") as file:
            file.write(b"changed")
    except OSError:
        return False
    return True


@task(cpu=0.5)  # so that it has another worker
def can_read(path: str):
    try:
        open(path, "rb").close()
    except OSError:
        return False
    return True


@task
def make(text: str, keep: str):
    """Returns a value as the runner does, but keeps a way to change its file."""
    with open(".pytasks-value", "w") as file:
        file.write(text * 100_000)
    if keep == "link":
        kept.append(os.path.join(os.environ["TMPDIR"], "link"))
        os.link(".pytasks-value", kept[-1])
    elif keep:
        kept.append("/proc/self/fd/%d" % os.open(".pytasks-value", os.O_RDWR if keep == "writer" else os.O_RDONLY))
    return {"file": File(".pytasks-value", type=VALUE), "inode": os.stat(".pytasks-value").st_ino}


@task
def change_made():
    path = kept.pop()
    with contextlib.suppress(OSError, ValueError):
        os.pwrite(int(os.path.basename(path)), b"changed", 0)
    with contextlib.suppress(OSError), open(path, "r+b") as file:
        file.write(b"changed")


@task
def kept_content():
    return hashlib.sha256(kept[-1][7:]).hexdigest()
