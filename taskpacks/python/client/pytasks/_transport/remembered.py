"""Finds the cluster that `pytasks up` or `pytasks login` has remembered. node/internal/remembered writes the files, and
has the same rules."""

from __future__ import annotations

import contextlib
import json
import os
import re
import ssl
import time
from contextlib import suppress

from .._base.notices import tell
from .._values.failures import ClusterError
from .credentials import CONTEXT, DEFAULT_ADDRESS, read_token, token_folder
from .dial import Dialer

NONE = "none"
MAX_FILE = 1 << 20  # bytes
BUSY_TIME = 2  # seconds to wait on Windows, which does not open a file that is being replaced
NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)

# By name and content of the file. Threads that make their first calls together must not each log in with SSH.
dialers: dict[tuple[str, bytes], Dialer] = {}


def choose() -> tuple[list[str], Dialer | None]:
    """Returns the addresses for a program that has none, and a Dialer if they are those of a remembered cluster."""
    chosen = os.environ.get(CONTEXT, "").strip()
    name = chosen or current_name()
    if name == NONE:
        return [DEFAULT_ADDRESS], None
    dev = "" if chosen else running_dev()
    if dev:
        tell("using `pytasks dev` at %s while it runs; for the cluster %s, set %s=%s" % (dev, name, CONTEXT, name))
        return [dev], None
    dialer = load(name)
    tell("using the cluster " + name)
    return list(dialer.nodes), dialer


def path_of(*names: str) -> str:
    folder = os.environ.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(folder) or os.name == "nt" and not os.path.splitdrive(folder)[0]:
        folder = settings_folder()
    if not folder:
        raise FileNotFoundError("this user has no home folder")
    return os.path.join(folder, "pytasks", *names)


def settings_folder() -> str:
    """Returns the folder for the settings of this user's programs, or ""."""
    if os.name == "nt":
        from .windows import appdata

        return os.environ.get("APPDATA") or appdata()
    home = os.environ.get("HOME")
    if not home:
        import pwd

        with suppress(KeyError):  # a user without an account, as in some containers
            home = pwd.getpwuid(os.getuid()).pw_dir
    return os.path.join(home, ".config") if home else ""


def read(*names: str) -> bytes:
    until = time.monotonic() + BUSY_TIME
    while True:
        try:
            with open(path_of(*names), "rb") as file:
                return file.read(MAX_FILE)
        except PermissionError:
            if os.name != "nt" or time.monotonic() > until:
                raise
            time.sleep(0.01)


def current_name() -> str:
    try:
        return read("current").decode(errors="replace").strip() or NONE
    except OSError:
        return NONE


def load(name: str) -> Dialer:
    try:
        if not NAME.fullmatch(name):
            raise FileNotFoundError(name)
        text = read("clusters", name + ".json")
        saved = json.loads(text)
        nodes = {node["url"]: node.get("ssh", "") for node in saved["nodes"]}
        key = read_token(saved["key"], "its key")
        dialer = Dialer(name, saved["authority"], key, nodes, saved.get("ssh_options", []))
        return dialers.setdefault((name, text), dialer)
    except FileNotFoundError:
        raise ClusterError("There is no cluster %.80r. `pytasks cluster ls` lists the clusters." % name) from None
    except (OSError, ssl.SSLError, ValueError, LookupError, TypeError, AttributeError) as err:
        raise ClusterError("Cannot use %s: %s: %s. Repair it, or run `pytasks cluster forget %s`." % (
            path_of("clusters", name + ".json"), type(err).__name__, err, name,
        )) from None


def running_dev() -> str:
    """Returns the URL of a `pytasks dev` of this user, or "". It holds a lock on a file while it runs."""
    folder = token_folder()
    if folder is None:
        return ""
    import fcntl

    for name in sorted(name for name in os.listdir(folder) if name.startswith("dev-")):
        with contextlib.suppress(OSError), open(os.path.join(folder, name), "rb") as file:  # its node may have stopped
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return file.read(MAX_FILE).decode()
    return ""
