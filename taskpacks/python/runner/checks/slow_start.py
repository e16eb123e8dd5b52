"""Decides whether the start of a worker was so slow that its program may want to keep it."""

import posix

SLOW = 5.0  # seconds


def is_slow(seconds: float) -> bool:
    """Takes the time of the imports and the initializer. On a busy node, any start takes long, so the time that this
    process has waited for a CPU does not count."""
    return seconds >= SLOW and seconds - waited_for_cpu() >= SLOW


def waited_for_cpu() -> float:
    try:
        fd = posix.open("/proc/self/schedstat", posix.O_RDONLY)  # unlike os.open, nobody watches it
    except OSError:  # only Linux has it
        return 0.0
    try:
        return int(posix.read(fd, 100).split()[1]) / 1e9
    finally:
        posix.close(fd)
