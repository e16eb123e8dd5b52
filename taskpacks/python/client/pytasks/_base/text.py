"""Reads text files as editors and shells save them. Package taskpacks/textfile does the same in Go."""

from __future__ import annotations

import os

MAX_SIZE = 64 << 20  # of a text file, in bytes
MARK = "\ufeff"  # the byte order mark
WIDE_ENCODINGS = ("UTF-32LE", "UTF-32BE", "UTF-16LE", "UTF-16BE")  # the mark of UTF-32LE begins with that of UTF-16LE


def read_text(path: str | os.PathLike[str]) -> str:
    """Returns the text of a file. See decode_text."""
    return decode_text(read_bytes(path), os.fspath(path))


def decode_text(data: bytes, filename: str) -> str:
    """Decodes UTF-8, UTF-16 or UTF-32. The result has no byte order mark, and its lines end with \\n. For other
    encodings, it raises a ValueError with the file and the line."""
    encoding = wide_encoding(data) or "UTF-8"
    try:
        return with_newlines(data.decode(encoding).lstrip(MARK))
    except UnicodeDecodeError as err:
        line = with_newlines(data[:err.start].decode(encoding)).count("\n") + 1
        guess = " (it may be Windows-1252 or Latin-1)" if encoding == "UTF-8" else ""
        raise ValueError(
            "%s: line %d: the text is not valid %s%s; save it as UTF-8" % (filename, line, encoding, guess)
        ) from None


def decode_source(data: bytes, filename: str) -> str:
    """Decodes code as Python does: as UTF-8, unless a comment in the first two lines names another encoding. The
    result has no byte order mark, and its lines end with \\n. If Python would refuse the file, it raises a ValueError
    with the file and the line."""
    import tokenize

    wide = wide_encoding(data)
    if wide:
        raise ValueError("%s: line 1: the file is saved as %s, which Python cannot run; save it as UTF-8" % (
            filename, wide[:-2],
        ))
    # detect_encoding refuses other bytes than UTF-8 in the line that names the encoding. Python itself does not.
    lines = (line.decode("utf-8", "replace").encode() for line in data[:4096].splitlines(keepends=True))
    try:
        encoding, _ = tokenize.detect_encoding(lambda: next(lines, b""))
        if encoding.startswith("utf-8"):
            return decode_text(data, filename)
        return with_newlines(data.decode(encoding))
    except UnicodeDecodeError as err:
        line = len((data[:err.start] + b".").splitlines())
        raise ValueError("%s: line %d: the text is not valid %s; save it as UTF-8" % (
            filename, line, encoding,
        )) from None
    except (SyntaxError, LookupError) as err:
        raise ValueError("%s: line 1: %s; save the file as UTF-8" % (filename, err)) from None


def read_passwords(path: str | os.PathLike[str]) -> list[str]:
    """Returns the passwords to try for a file, in order. It raises a ValueError if the file is empty.

    The first has no spaces around it. The command line keeps those, and older ones also kept a UTF-8 byte order
    mark."""
    data = read_bytes(path)
    text = decode_text(data, os.fspath(path))
    if not text.strip():
        raise ValueError("%s: the file is empty; write the password into it" % os.fspath(path))
    passwords = [text.strip(), text.rstrip("\n")]
    if data.startswith(MARK.encode()):
        passwords += [MARK + text.rstrip(), MARK + text.rstrip("\n")]
    return list(dict.fromkeys(passwords))


def clean_variable(value: str) -> str:
    """Returns a token or an address without what "$(cat FILE)" keeps of a file from Windows."""
    return value.lstrip(MARK).strip()


def read_bytes(path: str | os.PathLike[str]) -> bytes:
    data = bytearray()
    with open(path, "rb") as file:
        while piece := file.read(1 << 16):  # read(MAX_SIZE) would allocate that much
            data += piece
            if len(data) > MAX_SIZE:
                raise ValueError("%s: the file is larger than the limit of %d MiB" % (os.fspath(path), MAX_SIZE >> 20))
    return bytes(data)


def wide_encoding(data: bytes) -> str | None:
    """Returns the encoding of UTF-16 or UTF-32 text. Without a byte order mark, it recognizes UTF-16 by the zero
    bytes of the first two characters."""
    marks = (b"\xff\xfe\0\0", b"\0\0\xfe\xff", b"\xff\xfe", b"\xfe\xff")
    for encoding, mark in zip(WIDE_ENCODINGS, marks):
        if data.startswith(mark):
            return encoding
    zeros = tuple(byte == 0 for byte in data[:4]) if len(data) % 2 == 0 else ()
    if zeros == (False, True, False, True):
        return "UTF-16LE"
    return "UTF-16BE" if zeros == (True, False, True, False) else None


def with_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
