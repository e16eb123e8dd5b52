"""Reads the addresses, token, proxy and folders that a user has set. No error here shows a token or a password."""

from __future__ import annotations

import base64
import os
import re
import stat
from typing import Dict, NamedTuple, Optional
from urllib.parse import unquote_to_bytes, urlsplit

from .._base.text import clean_variable

DEFAULT_ADDRESS = "http://127.0.0.1:8080"
CONTEXT = "PYTASKS_CONTEXT"  # the name of a remembered cluster
HOW_TO_LOG_IN = "Run `pytasks up` again, or log in with a line from `pytasks user invite`."
OTHER_PROXIES = ("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy")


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


def cache_folder(name: str) -> str:
    folder = os.environ.get("XDG_CACHE_HOME", "") or (os.environ.get("LOCALAPPDATA", "") if os.name == "nt" else "")
    return os.path.join(folder if os.path.isabs(folder) else os.path.expanduser("~/.cache"), "pytasks", name)


def token_folder() -> Optional[str]:
    """Returns the folder where the nodes of this user write their tokens, or None."""
    if not hasattr(os, "geteuid"):  # nodes do not run on Windows
        return None
    folder = os.path.join(os.environ.get("TMPDIR") or "/tmp", "pytasks-%d" % os.geteuid())
    if os.environ.get("XDG_RUNTIME_DIR"):
        folder = os.path.join(os.environ["XDG_RUNTIME_DIR"], "pytasks")
    try:
        info = os.lstat(folder)
    except OSError:
        return None
    is_own = stat.S_ISDIR(info.st_mode) and not info.st_mode & 0o077 and info.st_uid == os.geteuid()
    return folder if is_own else None  # another user may have created it


def how_to_use_tls(address: str) -> str:
    return "Use https://%s with SSL_CERT_FILE (`pytasks authority show` prints the file)." % address.partition("://")[2]


class Proxy(NamedTuple):
    """The way to nodes on other machines. Only PYTASKS_PROXY sets one. HTTPS_PROXY and its like usually name a way to
    the internet, and many machines that have them can reach their cluster only directly."""

    host: str
    port: int
    headers: Dict[str, str]  # with the login, if there is one

    def __repr__(self) -> str:
        return "%s:%d" % ("[%s]" % self.host if ":" in self.host else self.host, self.port)


def read_proxy() -> Optional[Proxy]:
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


def proxy_hint() -> str:
    """Returns a sentence for the error about a direct connection, or ""."""
    for name in filter(os.environ.get, OTHER_PROXIES):
        advice = 'to connect through that proxy, set PYTASKS_PROXY="$%s".' % name
        return " %s is set, but pytasks does not use it; %s" % (name, advice)
    return ""
