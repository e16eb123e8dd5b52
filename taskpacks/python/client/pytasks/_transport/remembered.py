"""Finds the cluster that `pytasks up` or `pytasks login` has remembered. node/internal/remembered writes the files, and
has the same rules."""

from __future__ import annotations

import json
import os
import re
import ssl

from .._base.notices import tell
from .._values.failures import ClusterError
from .credentials import CONTEXT, DEFAULT_ADDRESS, read_token, token_folder
from .dial import Dialer

NONE = "none"
MAX_FILE = 1 << 20  # bytes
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
    if not os.path.isabs(folder):
        if not os.environ.get("HOME"):
            raise FileNotFoundError("HOME is not set")
        folder = os.path.join(os.environ["HOME"], ".config")
    return os.path.join(folder, "pytasks", *names)


def current_name() -> str:
    try:
        with open(path_of("current"), "rb") as file:
            return file.read(MAX_FILE).decode(errors="replace").strip() or NONE
    except OSError:
        return NONE


def load(name: str) -> Dialer:
    try:
        if not NAME.fullmatch(name):
            raise FileNotFoundError(name)
        with open(path_of("clusters", name + ".json"), "rb") as file:
            text = file.read(MAX_FILE)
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
        try:
            with open(os.path.join(folder, name), "rb") as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:
                    return file.read(MAX_FILE).decode()
        except OSError:
            pass  # the node has just stopped
    return ""
