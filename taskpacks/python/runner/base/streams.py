"""Standard output and standard error of a worker that runs one call at a time."""

from __future__ import annotations

import io
import threading

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable


class Output(io.FileIO):
    """Standard output or standard error. It discards what code from earlier calls prints, so that
    it does not end up in the log of the current task."""

    _worker: Any

    def write(self, data: Any) -> int:
        worker, thread = self._worker, threading.get_ident()
        worker.prints[thread] = object()
        try:
            return len(data) if worker.is_leftover() else super().write(data)
        finally:
            worker.prints.pop(thread, None)


def flush(streams: Iterable[Any]) -> None:
    for stream in streams:
        try:
            stream.flush()
        except Exception:
            pass  # the stream is closed, or the task has replaced it with another object
