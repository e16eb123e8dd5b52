"""Uploads blocks while the next ones are read."""

from __future__ import annotations

import collections
import struct
from typing import Any, Callable, Deque, List

from .._display.meter import uploading
from .._transport.transfer import in_chunks, meanwhile
from .format import Block

BYTES = "application/octet-stream"
RECORD = struct.Struct(">16s32sqI")  # the slot, and the fields of a Block; its content follows
MAX_BYTES, MAX_BLOCKS = 8 << 20, 1000  # a request takes no more blocks after so many
JOINED = 256 << 10  # smaller blocks are copied into one piece, in bytes
REQUESTS = 4  # at the same time
WAIT = 180  # for an answer, because a node may have to make room on its disk; in seconds


class Sender:
    def __init__(self, nodes: Any) -> None:
        self.nodes = nodes
        self.parts: List[Any] = [bytearray()]  # of the next request
        self.size = self.count = 0  # of that
        self.requests: Deque[Callable[[], None]] = collections.deque()

    def add(self, slot: bytes, block: Block, data: bytes) -> None:
        self.parts[-1] += RECORD.pack(slot, *block)
        if len(data) < JOINED:
            self.parts[-1] += data
        else:
            self.parts += [data, bytearray()]
        self.size, self.count = self.size + RECORD.size + len(data), self.count + 1
        if self.size >= MAX_BYTES or self.count >= MAX_BLOCKS:
            if len(self.requests) >= REQUESTS:
                self.requests.popleft()()
            self.requests.append(meanwhile(self.post, self.parts, self.size))
            self.parts, self.size, self.count = [bytearray()], 0, 0

    def finish(self) -> None:
        """Returns when the cluster has all blocks."""
        if self.count:
            self.post(self.parts, self.size)
            self.parts, self.size, self.count = [bytearray()], 0, 0
        while self.requests:
            self.requests.popleft()()

    def post(self, parts: List[Any], size: int) -> None:
        headers = {"Content-Type": BYTES, "Content-Length": str(size)}
        self.nodes.keep_token_valid()
        self.nodes.request("POST", "/folders/blocks", in_chunks(map(memoryview, parts)), headers, WAIT)
        uploading.sent += size
