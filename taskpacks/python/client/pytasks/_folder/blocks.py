"""Cuts a large file into blocks.

A hash that chooses the boundaries by content would be far too slow in Python. So the boundaries of the last time stay,
and after a block that has changed, a search for the first bytes of the next ones finds out where they have moved."""

from __future__ import annotations

import collections
import hashlib
import os
from typing import Callable, Deque, Iterator, Optional, Sequence, Tuple

from .._transport.transfer import meanwhile
from . import locks
from .format import MAX_BLOCK, Block

MARK = 64  # so many bytes stand for the beginning of a block
REACH = 4  # how many blocks an insertion or a deletion may span
AHEAD = max(2, min(4, os.cpu_count() or 1))  # how many blocks are hashed at once


def read_block(fd: int, offset: int, size: int) -> Tuple[Block, bytes]:
    data = locks.read_at(fd, size, offset)
    return Block(hashlib.sha256(data).digest(), offset, len(data)), data


def cut(fd: int, size: int, old: Sequence[Block], marks: Sequence[bytes]) -> Iterator[Tuple[Block, bytes]]:
    """Yields the blocks of a file with their content. marks has the first bytes of each old block, or is empty."""
    ahead: Deque[Callable[[], Tuple[Block, bytes]]] = collections.deque()
    offset = end = number = misses = 0  # number is that of the old block that should be at offset
    first = 0  # the search never goes back before this old block, or it would cross a run of zeros byte by byte
    while offset < size:
        while len(ahead) < AHEAD and end < size:
            at = number + len(ahead)
            length = min(old[at].size if at < len(old) - 1 else MAX_BLOCK, size - end)
            ahead.append(meanwhile(read_block, fd, end, length))
            end += length
        block, data = ahead.popleft()()
        number += 1
        misses = 0 if number <= len(old) and block.hash == old[number - 1].hash else misses + 1
        if 0 < misses <= REACH and marks:
            near = range(max(first, number - misses), min(len(old), number + REACH))
            moved = find_next(fd, offset, [(at, old[at], marks[at]) for at in near])
            if moved is not None and moved != (block.size, number):
                block, data = read_block(fd, offset, min(moved[0], size - offset))
                number, first, end = moved[1], moved[1], offset + block.size
                ahead.clear()
        if not data or block.offset != offset:  # the file has become shorter
            return
        yield block, data
        offset += block.size


def find_next(fd: int, offset: int, near: Sequence[Tuple[int, Block, bytes]]) -> Optional[Tuple[int, int]]:
    """Returns the distance to the next old block and its number, or None if that is farther than one block."""
    window = locks.read_at(fd, MAX_BLOCK + MARK, offset)
    found = sorted((window.find(mark, 1), number, block) for number, block, mark in near)
    for distance, number, block in found:
        if 0 < distance <= MAX_BLOCK and read_block(fd, offset + distance, block.size)[0].hash == block.hash:
            return distance, number
    return None
