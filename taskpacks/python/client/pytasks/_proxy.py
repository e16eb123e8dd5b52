"""The proxy through which the client reaches nodes on other machines.

Only PYTASKS_PROXY sets one. HTTPS_PROXY and its like usually name a way to the internet, and many machines that have
them can reach their cluster only directly."""

from __future__ import annotations

import base64
import os
from typing import Dict, NamedTuple, Optional
from urllib.parse import unquote_to_bytes, urlsplit

OTHERS = ("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy")


class Proxy(NamedTuple):
    host: str
    port: int
    headers: Dict[str, str]  # with the login, if there is one

    def __repr__(self) -> str:
        return "%s:%d" % ("[%s]" % self.host if ":" in self.host else self.host, self.port)


def from_environment() -> Optional[Proxy]:
    """Raises a ValueError if PYTASKS_PROXY is wrong. The message leaves the value out, which may have a password."""
    text = os.environ.get("PYTASKS_PROXY", "").strip()
    if not text:
        return None
    try:
        url = urlsplit(text if "://" in text else "http://" + text)
        host, port = url.hostname or "", 80 if url.port is None else url.port
        valid = url.scheme == "http" and port and url.path in ("", "/") and not url.query and not url.fragment
        valid = valid and host.split() == [host]
    except ValueError:
        valid = False
    if not valid:
        raise ValueError("PYTASKS_PROXY is not the address of an HTTP proxy: use http://[user:password@]host[:port]")
    if url.username is None:
        return Proxy(host, port, {})
    login = unquote_to_bytes(url.username) + b":" + unquote_to_bytes(url.password or "")
    return Proxy(host, port, {"Proxy-Authorization": "Basic " + base64.b64encode(login).decode()})


def hint() -> str:
    """Returns a sentence for the error about a direct connection, or ""."""
    for name in filter(os.environ.get, OTHERS):
        advice = 'to connect through that proxy, set PYTASKS_PROXY="$%s".' % name
        return " %s is set, but pytasks does not use it; %s" % (name, advice)
    return ""
