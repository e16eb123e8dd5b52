"""The large values and the files in the arguments of a pool's calls, once they are on their way.

An ephemeral one has a single copy in the cluster, so the program must be able to send it again: see losses.py."""

from __future__ import annotations

import json
import time
from typing import Any, Dict, Iterable, List, Set

from .._transport.checks import crc_in
from .._transport.outbox import MAX_VALUE, frozen
from .._transport.transfer import SLOWEST
from .._values.files import EPHEMERAL_TYPE, VALUE_TYPE, File

KEPT = 30 * 60  # the cluster keeps an upload at least this long, in seconds
MAX_KEEP = 1000  # files in one request


class Upload:
    """A File, as it was when it was sent."""

    def __init__(self, nodes: Any, file: Any, is_shared: bool = False) -> None:
        """is_shared says that many calls will have it. Then it is sent at once, so that a failure shows."""
        self.nodes, self.file, self.sent_at = nodes, file, time.monotonic()
        self.is_ephemeral = file.type == EPHEMERAL_TYPE
        if self.is_ephemeral and file.size <= MAX_VALUE:  # a larger one is hashed instead
            file._parts = [memoryview(frozen(file._parts))]
        if file._source is None:
            nodes.upload(file) if is_shared else nodes.upload_soon(file)
        self.first: Dict[str, Any] = file._as_json()

    @property
    def json(self) -> Dict[str, Any]:
        """The program may change one of its own Files and send it again, but only this object renames a value."""
        return self.first if self.file._parts is None else {**self.first, "$file": self.file.sha256}

    def error(self) -> Any:
        """Waits until it has arrived. Returns why it has not, or None."""
        return self.nodes.wait_for_values([json.dumps(self.json)])

    def reference(self) -> Dict[str, Any]:
        """Returns the JSON for a task. A call may have waited here for so long that the file must be sent again."""
        if time.monotonic() - self.sent_at > KEPT and self.file._source is None:
            self.send_again("while its call waited for more than %d minutes" % (KEPT // 60))
        return self.json

    def send_again(self, when: str) -> None:
        """Sends it for a majority to store. The program may have changed it since the first time."""
        file = self.file
        original = file._digest if file.type == EPHEMERAL_TYPE else self.json["$file"]  # None if the parts are a copy
        again = file if file._parts is None else File._of_buffers(file._parts, file.name, VALUE_TYPE)
        again._sent = None
        if original not in (None, self.nodes.upload(again)["$file"]):
            raise ValueError(
                "a large argument has changed %s, and the cluster may no longer have the original: pass a copy" % when
            )
        self.file, self.is_ephemeral, self.sent_at = again, False, time.monotonic()


def make_durable(nodes: Any, uploads: Iterable[Upload]) -> None:
    """Gets ephemeral arguments to a majority, from the cluster's copy or else from the program's."""
    uploads = [upload for upload in uploads if upload.is_ephemeral and crc_in(upload.file.sha256) is not None]
    lost = keep(nodes, [upload.file for upload in uploads])
    for upload in uploads:
        if upload.file.sha256 in lost:
            upload.send_again("after its call was made, a node has been lost since")
        upload.is_ephemeral = False


def keep(nodes: Any, files: List[Any]) -> Set[str]:
    """Makes a majority store ephemeral values. Returns the names of those that are lost."""
    lost: Set[str] = set()
    for start in range(0, len(files), MAX_KEEP):
        some = files[start:start + MAX_KEEP]
        body, size = json.dumps({"files": [file.sha256 for file in some]}), sum(file.size for file in some)
        lost.update(nodes.request("POST", "/files/keep", body.encode(), wait=5 + size // SLOWEST)["lost"])
    return lost
