"""Runs uv for another platform. pip would not do, because it decides for this machine what a package requires."""

from __future__ import annotations

import ast
import glob
import os
import re
import shutil
import sys
import threading
from importlib.util import find_spec
from typing import Callable, Mapping, Sequence
from urllib.parse import urlsplit

from ..._source.exact_default import table
from ..._values.failures import ClusterError
from ..installed import read_text
from ..interpreter import describe
from ..setting import project_with
from .store import Lack, keep, run, write
from .target import Target

OLDEST = (0, 9)  # of uv
NO_WHEEL = "your package index has no wheel of it for this node"  # substitute.go has it, too
NOT_FOUND = "your package index has no fitting version"
NO_INDEX = "your machine could not reach its package index"
PUBLIC = "pypi.org"
# pip's settings that uv has under another name.
NAMES = {"client-cert": "SSL_CLIENT_CERT", "proxy": "ALL_PROXY"}
# Where Debian, RHEL, SUSE, and Alpine or macOS have their certificate authorities.
SYSTEM_FILES = "ssl/certs/ca-certificates.crt", "pki/tls/certs/ca-bundle.crt", "ssl/ca-bundle.pem", "ssl/cert.pem"
# These make uv ask the system, whose store is no file on macOS and Windows. uv 0.11 has renamed the first.
SYSTEM_STORE = {"UV_NATIVE_TLS": "1", "UV_SYSTEM_CERTS": "1", "SSL_CERT_FILE": None, "SSL_CERT_DIR": None}


class UV:
    """uv with the settings by which the user's packages were installed. Threads may share it."""

    def __init__(self, folder: str, follows_pip: bool, on_start: Callable[[], None]) -> None:
        """folder is the one whose project has settings. on_start is called before the first slow step."""
        self.folder, self.follows_pip, self.on_start = folder, follows_pip, on_start
        self.lock, self.program = threading.Lock(), ""
        self.variables: dict[str, str] = {}  # they may have passwords, which other users would see in arguments
        self.stores: list[Mapping[str, str | None]] = []  # variables for the trust stores to try; pip trusts them all
        self.has_index = True
        self.links: list[str] = []
        self.broken: Lack | None = None  # why uv does not run
        self.offline: Lack | None = None  # finding that out takes uv many seconds

    def start(self) -> None:
        with self.lock:
            if not self.program and not self.broken:
                self.on_start()
                try:
                    self.program = find(self.folder)
                    self.read_settings()
                except Lack as lack:
                    self.broken = lack
        if self.broken:
            raise self.broken

    def run(self, args: Sequence[str], given: str = "", **variables: str) -> tuple[int, str, str]:
        self.start()
        for more in self.stores:
            answer = run([self.program, *args], self.folder, {**self.variables, **more, **variables}, given)
            if not answer[0] or not re.search(r"invalid\s+peer\s+certificate", answer[2]):
                self.stores = sorted(self.stores, key=lambda other: other is not more)  # uv is slow to give up
                break
        return answer

    def pip(self, args: Sequence[str], given: str, target: Target, wheels: str, with_index: bool) -> str:
        """Returns the output of `uv pip`. wheels is a folder with more wheels, or ""."""
        self.start()
        if with_index and self.offline:
            raise self.offline
        args = ["pip", *args, "--python", sys.executable, *target.for_uv(), "--only-binary", ":all:"]
        args += [] if with_index and self.has_index else ["--no-index"]
        links = [*self.links, *filter(None, [wheels])]
        status, out, complaint = self.run([*args, *(arg for link in links for arg in ("--find-links", link))], given)
        if "Hash mismatch" in complaint:
            raise ClusterError("A wheel for %s is not the file that your index lists, so nothing was sent. Tell whoever"
                               " runs the index.\n%s" % (target.platform, complaint.strip()), "hash_mismatch")
        if status and "No solution found" in complaint:
            raise Lack(NO_WHEEL if re.search(r"has\s+no\s+(usable\s+)?wheels", complaint) else NOT_FOUND, complaint)
        if status and with_index and re.search("Request failed|Failed to fetch|network is disabled", complaint):
            self.offline = Lack(NO_INDEX, complaint)
            raise self.offline
        if status:
            raise Lack("uv has failed on your machine", complaint)
        return out

    def read_settings(self) -> None:
        """uv reads its own. Without those of pip and Poetry, it would look for private packages on the public index."""
        pip = settings_of_pip(self.folder) if self.follows_pip else {}
        sources = table(project_with("poetry", self.folder)[0], "tool", "poetry").get("source", ())
        first = [source["url"] for source in sources if isinstance(source, dict) and "url" in source]
        found = {NAMES[name]: pip[name] for name in NAMES if name in pip}
        found["UV_INSECURE_HOST"] = " ".join(pip.get("trusted-host", "").split())
        found["UV_KEYRING_PROVIDER"] = "subprocess" if pip.get("keyring-provider") in ("import", "subprocess") else ""
        links = pip.get("find-links", "").split()
        self.links = [link if "://" in link else os.path.abspath(link) for link in links if "://" in link
                      or os.path.exists(link)]  # uv refuses a missing folder, and pip does not
        if first or "index-url" in pip or "extra-index-url" in pip:
            urls = [*first, *pip.get("extra-index-url", "").split(), *pip.get("index-url", "").split()]
            if "index-url" in pip:
                urls.sort(key=lambda url: bool(urlsplit(url).hostname == PUBLIC))
                found["UV_DEFAULT_INDEX"] = urls.pop()
            # As pip does, it looks at all of them for a version. Unlike pip, it takes the public one last.
            found.update(UV_INDEX=" ".join(urls), UV_INDEX_STRATEGY="unsafe-first-match")
        self.variables = {name: text for name, text in found.items() if text and not os.environ.get(name)}
        self.has_index = pip.get("no-index", "").lower() in ("", "0", "no", "false", "off")
        self.stores = [authorities(pip.get("cert")), SYSTEM_STORE]


def authorities(cert: str | None) -> dict[str, str]:
    """Returns the variable for a file with all certificate authorities that the user has named, and the system's. uv
    reads only one file, and then trusts nothing else. But SSL_CERT_FILE may be meant for the cluster alone."""
    named = [cert, *map(os.environ.get, ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE"))]
    text = ""
    for path in [*filter(None, named), *("/etc/" + name for name in SYSTEM_FILES)] if any(named) else ():
        text += "\n".join(map(read_text, sorted(glob.glob(glob.escape(path) + "/*")) or [path])) + "\n"
    text = "\n".join(dict.fromkeys(re.findall("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", text)))
    if not text:
        return {}
    return {"SSL_CERT_FILE": os.path.join(keep(text, lambda new: write(os.path.join(new, "pem"), text))[0], "pem")}


def find(folder: str) -> str:
    """Returns the user's uv. If there is none, pip installs one into the cache."""
    own = os.path.dirname(sys.executable)
    for program in filter(None, [os.environ.get("UV"), shutil.which("uv", path=own), shutil.which("uv")]):
        version = re.match(r"uv (\d+)\.(\d+)", run([program, "--version"], folder, {})[1])
        if version and tuple(map(int, version.groups())) >= OLDEST:
            return program

    def install(into: str) -> str:
        pip = find_pip()
        status, _, complaint = run([
            *pip, "install", "--quiet", "--disable-pip-version-check", "--no-input", "--only-binary", ":all:",
            "--no-deps", "--no-user", "--retries", "1", "--target", into, "uv>=%d.%d" % OLDEST,
        ], folder, {"PIP_REQUIRE_VIRTUALENV": "0", "PIP_REQUIRE_HASHES": "0"}) if pip else (1, "", "pip is missing")
        found = [path for path in glob.glob(glob.escape(into) + "/*/uv*") if os.path.basename(path) in ("uv", "uv.exe")]
        if status or not found:
            raise Lack("your machine has no uv %d.%d or later, and pip could not get one; install uv there" % OLDEST,
                       complaint)
        return os.path.relpath(found[0], into)

    return os.path.join(*keep(("uv", OLDEST, describe()["platform"]), install))


def find_pip() -> list[str]:
    """Returns the command for pip, or []. A Python without it has the wheel from which venv installs it."""
    if find_spec("pip"):
        return [sys.executable, "-I", "-m", "pip"]
    folders = os.path.join(os.path.dirname(os.__file__), "ensurepip", "_bundled"), "/usr/share/python-wheels"
    wheels = [wheel for folder in folders for wheel in sorted(glob.glob(glob.escape(folder) + "/pip-*.whl"))]
    return [sys.executable, "-I", os.path.join(wheels[0], "pip")] if wheels else []


def settings_of_pip(folder: str) -> dict[str, str]:
    """Returns what `pip install` would use. pip knows best where its files are."""
    pip = find_pip()
    listed = run([*pip, "config", "list"], folder, {})[1] if pip else ""
    rows = re.findall(r"(?m)^(global|install)\.([\w-]+)=(['\"].*?)\r?$", listed)
    found = {name: str(ast.literal_eval(text)) for _, name, text in sorted(rows)}
    variables = {name[4:]: text for name, text in os.environ.items() if name.startswith("PIP_") and text}
    found.update({name.lower().replace("_", "-"): text for name, text in variables.items()})
    return {name: text for name, text in found.items() if text}
