"""Turns the arguments of calls into parcels, and sends their large parts to the cluster, each only once."""

from __future__ import annotations

import collections
import sys
import threading
import time
from typing import Any, Dict, List, Optional, Sequence, Tuple

from .._failures import ClusterError
from .._files import File
from .._refusals import is_too_large, refused_by_proxy
from . import by_value
from .envelope import MAX_INLINE
from .pickling import MAX_APART, Inspect, Parcel, Pickled, is_atom

SMALL = 8 << 10  # such a blob is sent with every call that has it, in bytes
CHEAP_COPY = 32 << 20  # a larger blob gets a copy only when it has come more often, in bytes
MAX_COPIES = 512 << 20  # of all copies together, in bytes
MAX_SEEN = 1000
SAMPLE = 32  # bytes
KEPT = 30 * 60  # the cluster keeps an upload at least this long, in seconds


class Upload:
    """A File, as it was when it was sent."""

    def __init__(self, nodes: Any, file: File) -> None:
        self.nodes, self.file, self.sent_at = nodes, file, time.monotonic()
        try:
            self.json: Dict[str, Any] = file._as_json() if file._source is not None else nodes.upload(file)
        except ClusterError as err:
            if is_too_large(err) and not err.code:
                raise refused_by_proxy("The data of a call", file.size, err) from None
            raise

    def reference(self) -> Dict[str, Any]:
        """Returns the JSON for a task. A call may have waited here for so long that the file must be sent again."""
        if time.monotonic() - self.sent_at > KEPT and self.file._source is None:
            self.file._sent = None
            if self.nodes.upload(self.file)["$file"] != self.json["$file"]:
                raise ValueError(
                    "a large argument has changed while its call waited for more than %d minutes, and the cluster may"
                    " no longer have the original: pass a copy" % (KEPT // 60)
                )
            self.sent_at = time.monotonic()
        return self.json


class Seen:
    """A blob that has been placed before. Comparing with a copy is many times faster than hashing."""

    def __init__(self) -> None:
        self.count = 0
        self.copy: Optional[Tuple[bytes, Upload]] = None


class Store:
    """It is safe to use from several threads."""

    def __init__(self, inspect: Optional[Inspect] = None) -> None:
        self.inspect = inspect
        self.nodes: Any = None  # set before the first call
        self.lock = threading.Lock()
        self.seen: collections.OrderedDict[Any, Seen] = collections.OrderedDict()  # oldest first; guarded by lock
        self.large: set[int] = set()  # the ids of values whose pickles were large; only a hint

    def dump(self, values: Sequence[Any]) -> Pickled:
        """Pickles values so that a large one has the same bytes whatever the others are."""
        apart = [value for value in values if not is_atom(value)] if len(values) > 1 else []
        apart.sort(key=lambda value: (id(value) not in self.large, -size_of(value)))
        pickled = by_value.dump(values, apart[:MAX_APART], self.inspect)
        if len(self.large) > MAX_SEEN:
            self.large = set()
        for value, parts in zip(apart[:MAX_APART], pickled.segments):
            if sum(map(len, parts)) >= SMALL:
                self.large.add(id(value))
        return pickled

    def parcel(self, pickled: Pickled, shared: bool = False, unchanged: Optional[Dict[Any, Any]] = None) -> Parcel:
        """Sends the large parts now, because the program may change them. shared says that many tasks will have the
        parcel. unchanged remembers buffers for a caller that knows that none changes between its calls."""

        def place(parts: List[Any]) -> Any:
            if unchanged is None or len(parts) > 1 or type(parts[0]) is bytes or len(parts[0]) <= MAX_INLINE:
                return self.place(parts, shared)
            key = id(parts[0].obj), len(parts[0])
            if key not in unchanged:
                unchanged[key] = self.place(parts, shared), parts  # the parts keep their id from being used again
            return unchanged[key][0]

        parcel = pickled.parcel(place)
        return parcel._replace(files=[Upload(self.nodes, file) for file in parcel.files]) if parcel.files else parcel

    def place(self, parts: List[Any], shared: bool = False) -> Any:
        """Returns bytes or an Upload with the content of some buffers."""
        size = sum(map(len, parts))
        if size < SMALL:
            return b"".join(parts)
        seen = self.look_up(parts, size)
        copy = seen.copy
        if copy is not None and is_equal(copy[0], parts):
            return copy[1]
        seen.count += 1
        if seen.count == 1 and size <= MAX_INLINE and not shared:
            return b"".join(parts)
        if seen.count < (2 if size <= CHEAP_COPY else 4) or size > MAX_COPIES:
            return Upload(self.nodes, File._of_buffers(parts, "argument"))
        content = b"".join(parts)
        upload = Upload(self.nodes, File._of_buffers([content], "argument"))
        seen.copy = content, upload
        self.drop_old_copies()
        return upload

    def place_once(self, parts: List[Any]) -> Any:
        """Is like place, for content that will not come again."""
        size = sum(map(len, parts))
        return b"".join(parts) if size <= 2 * MAX_INLINE else Upload(self.nodes, File._of_buffers(parts, "calls"))

    def look_up(self, parts: List[Any], size: int) -> Seen:
        """Returns the entry of a blob. Different blobs may have the same one."""
        middle = parts[len(parts) // 2]
        samples = parts[0][:SAMPLE], middle[len(middle) // 2:len(middle) // 2 + SAMPLE], parts[-1][-SAMPLE:]
        key = size, b"".join(samples)
        with self.lock:
            seen = self.seen[key] = self.seen.pop(key, Seen())
            if len(self.seen) > MAX_SEEN:
                self.seen.popitem(last=False)
        return seen

    def drop_old_copies(self) -> None:
        total = 0
        with self.lock:
            for (size, _), seen in reversed(self.seen.items()):
                total += size if seen.copy else 0
                if total > MAX_COPIES:
                    seen.copy = None

    def clear(self) -> None:
        with self.lock:
            self.seen.clear()


def size_of(value: Any) -> int:
    """Guesses the size of a value. The __sizeof__ of other classes, such as a frame, may read all their data."""
    return sys.getsizeof(value) if type(value) in (list, tuple, dict, set, str, bytes) else 1000


def is_equal(content: bytes, parts: List[Any]) -> bool:
    """content is as long as the parts together. == on a memoryview would compare the items one by one."""
    offset = 0
    for part in parts:
        if not content.startswith(part, offset):
            return False
        offset += len(part)
    return True
