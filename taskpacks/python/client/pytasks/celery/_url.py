"""Reads the URLs of brokers and result backends. No error here shows a password or a key."""

import re
from typing import List, NamedTuple
from urllib.parse import unquote

from .._transport.credentials import read_addresses

SCHEMES = ("pytasks", "pytasks+https")
API_KEY = "ptk_"  # the beginning of each
FORM = "pytasks://[USER:PASSWORD@]NODE[:PORT][,NODE...][/PACK]"
URL = re.compile(
    r"(?P<scheme>pytasks|(?:pytasks\+)?https?)://(?:(?P<login>[^/?#]*)@)?(?P<nodes>[^/?#@]*)/*(?P<pack>[\w-]*)/?"
)


class Target(NamedTuple):
    """A cluster. Empty fields stand for the usual settings of the client."""

    address: str = ""  # of the nodes, with commas between them
    user: str = ""
    password: str = ""
    token: str = ""
    pack: str = ""

    def __repr__(self) -> str:
        return "Target(address=%r, pack=%r)" % (self.address, self.pack)


def is_ours(url: object) -> bool:
    first = url[0] if isinstance(url, (list, tuple)) and url else url
    return isinstance(first, str) and first.partition("://")[0] in SCHEMES


def parse(text: str, needs_tls: bool = False) -> Target:
    """Reads URLs with semicolons between them. kombu and Celery remove "pytasks+" from the first one."""
    targets = [parse_one(url.strip(), needs_tls) for url in text.split(";") if url.strip()] or [Target()]
    if len({target[1:] for target in targets} - {Target()[1:]}) > 1:
        raise ValueError("the URLs in %s have different logins or packs: give them only in the first" % hide(text))
    addresses = [target.address for target in targets if target.address]
    return max(targets, key=lambda target: target[1:])._replace(address=",".join(addresses))


def parse_one(url: str, needs_tls: bool) -> Target:
    match = URL.fullmatch(url)
    if match is None or API_KEY in match["nodes"] + match["pack"]:
        raise ValueError(
            "%s is not the URL of a cluster: write it like %s, with %%XX for the characters / ? # ; in a password"
            % (hide(url), FORM)
        )
    has_tls = needs_tls or match["scheme"].endswith("https")
    if has_tls and not match["nodes"]:
        raise ValueError("%s needs the name of a node for HTTPS, as in pytasks+https://node:8080" % hide(url))
    address = ",".join(addresses_of(match["nodes"], has_tls))
    user, _, password = (unquote(part) for part in (match["login"] or "").partition(":"))
    key = next((part for part in (password, user) if part.startswith(API_KEY)), "")
    if key:
        return Target(address, token=key, pack=match["pack"])
    if user and not password:
        raise ValueError("%s needs USER:PASSWORD@, or an API key as in pytasks://:ptk_...@node" % hide(url))
    return Target(address, user, password, pack=match["pack"])


def addresses_of(nodes: str, has_tls: bool) -> List[str]:
    addresses: List[str] = []
    for node in filter(None, nodes.split(",")):
        if not re.fullmatch(r"(\[[^]]+\]|[^:]+)(:\d{1,5})?", node):  # the text may be a login without its node
            raise ValueError("the URL of the cluster has an invalid node: write it like %s" % FORM)
        has_port = re.search(r":\d+$", node)
        addresses += read_addresses("https://" + node if has_tls else "http://" + node + ("" if has_port else ":8080"))
    return addresses


def hide(url: str, mask: str = "**") -> str:
    """Returns a URL without its secrets. A password may contain any character, so all before the last @ goes."""
    url = re.sub(r"(?s)^([a-z+]+://(?:[\w.-]*:)?)?.*@", lambda match: "%s%s@" % (match[1] or "", mask), url)
    return re.sub(r"(?s)%s[^@:]*|(?<=[?#]).+" % API_KEY, lambda match: mask, url)
