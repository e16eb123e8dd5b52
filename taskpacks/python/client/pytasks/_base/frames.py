"""Makes it safe to look at the frames of other threads."""

import gc
import sys


class ThreadFrames:
    """A block that may call sys._current_frames() and read the frames.

    Python 3.11 creates frame objects on demand, which can start a garbage collection. If that lets the other thread
    return from the frame, the process crashes or hangs. So there is no automatic collection in the block. It uses the
    threshold, because tasks and the worker rely on gc.isenabled().
    """

    def __enter__(self) -> None:
        self.threshold = gc.get_threshold()[0] if sys.version_info[:2] == (3, 11) else 0
        if self.threshold:
            gc.set_threshold(0)

    def __exit__(self, *error: object) -> None:
        if self.threshold and not gc.get_threshold()[0]:
            gc.set_threshold(self.threshold)
