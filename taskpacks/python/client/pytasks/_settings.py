"""Reads the addresses and the token that a user has set. No error here shows a token or a password."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from ._text import clean_variable

DEFAULT_ADDRESS = "http://127.0.0.1:8080"


def read_addresses(text: str) -> list[str]:
    """Returns the URLs in a text with commas between them."""
    try:
        return [base_url(part) for part in map(clean_variable, text.split(",")) if part] or [base_url(text)]
    except ValueError:
        # A password may contain any character, so only the text after the last @ is safe to show.
        shown = re.sub(r"(?s)^.*@|(?<=[?#]).+|eyJ[\w.-]+", "...", text)
    raise ValueError("%r is not the address of a node; write it like %s" % (shown, DEFAULT_ADDRESS))


def base_url(address: str) -> str:
    """Checks the address of a node, and adds http:// if the scheme is missing. It removes a user and a password, which
    the client does not send: addresses appear in errors and in the links to tasks."""
    url = urlsplit(address if "://" in address else "http://" + address)
    host = url.netloc.rpartition("@")[2]
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0 or url.query or url.fragment:
        raise ValueError("not a URL")
    if re.search(r"[\x00-\x20\x7f]|eyJ[\w-]+\.eyJ", host + url.path):  # the second is a token in the wrong place
        raise ValueError("not a host")
    return "%s://%s%s" % (url.scheme, host, url.path.rstrip("/"))


def read_token(text: str, source: str) -> str:
    """Returns a token without the white space and the byte order mark of its file. source says where it is from."""
    token = clean_variable(text)
    if not token.isascii() or not token.isprintable():
        raise ValueError(
            "%s has a line break or another character that no token has: set it to the output of `pytasks token`"
            % source
        )
    return token
