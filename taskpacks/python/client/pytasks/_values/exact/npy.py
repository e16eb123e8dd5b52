"""Writes and checks the headers of .npy files, without numpy.

A header is a Python literal. It is never parsed: the tag has the same facts as JSON, and the reader checks that the
file begins with the header that follows from them."""

from __future__ import annotations

ALIGNMENT = 64  # of the data, in bytes


def header(descr: object, shape: tuple[int, ...], is_fortran: bool = False) -> bytes:
    """Returns all that comes before the data. descr is the dtype as numpy describes it, such as "<f8"."""
    text = ascii({"descr": descr, "fortran_order": is_fortran, "shape": shape}).encode()
    version, width = (1, 2) if len(text) < 65000 else (2, 4)
    text += b" " * (-(len(text) + width + 9) % ALIGNMENT) + b"\n"
    return b"\x93NUMPY" + bytes((version, 0)) + len(text).to_bytes(width, "little") + text


def data_of(content: memoryview, start: bytes, size: int) -> memoryview:
    """Returns the data of a file, which must consist of the header start and size more bytes."""
    if len(content) != len(start) + size or content[:len(start)] != start:
        raise ValueError("its .npy data does not match its dtype and shape")
    return content[len(start):]
