"""Keeps downloads in the user's cache, so that the next start needs no network and no other program."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import tempfile
import time
from typing import Any, Callable, Mapping, Sequence

from ..parts import cache_folder

KEEP = 30 * 86400  # after the last use, in seconds
KEEP_LACK = 3600  # how long a failure is not tried again, in seconds
RESULT = "result.json"
SETTINGS = ("UV_", "PIP_", "CONDA", "MAMBA", "SSL_", "REQUESTS_", "CURL_", "PATH")  # variables that may mend one
MAX_OUTPUT = 1500  # characters of a program's complaint that the user sees


class Lack(Exception):
    """Something cannot be fetched. Nodes get why, so it has nothing of this machine. detail is only for the user."""

    def __init__(self, why: str, detail: str = "") -> None:
        super().__init__(why, detail)
        self.why, self.detail = why, detail.strip()[-MAX_OUTPUT:]


def keep(key: object, fill: Callable[[str], Any], is_needed: bool = True) -> tuple[str, Any]:
    """Returns a folder, and what fill has returned after filling it. Unless is_needed is set, it also remembers a Lack:
    the program works without, and must not wait at each start."""
    settings = sorted((name, text) for name, text in os.environ.items() if name.startswith(SETTINGS))
    folder, failure = folder_for(key), folder_for((key, settings)) + ".lack"
    with contextlib.suppress(OSError, ValueError), open(os.path.join(folder, RESULT), "rb") as file:
        result = json.load(file)
        with contextlib.suppress(OSError):
            os.utime(folder)
        return folder, result
    with contextlib.suppress(OSError, ValueError), open(failure, "rb") as file:
        if not is_needed and time.time() - os.path.getmtime(failure) < KEEP_LACK:
            raise Lack(*json.load(file))
    os.makedirs(os.path.dirname(folder), 0o700, exist_ok=True)
    new = tempfile.mkdtemp(dir=os.path.dirname(folder))
    try:
        text = json.dumps(fill(new))
        write(os.path.join(new, RESULT), text)
        if not os.path.exists(os.path.join(folder, RESULT)):  # another program may have been faster
            remove(folder)
            with contextlib.suppress(FileExistsError if os.name == "nt" else OSError):
                os.rename(new, folder)
        with open(os.path.join(folder, RESULT), "rb") as file:
            return folder, json.load(file)
    except Lack as lack:
        write(failure, json.dumps(lack.args))
        raise
    finally:
        remove(new)


def folder_for(key: object) -> str:
    # Windows allows only short paths.
    return os.path.join(os.path.realpath(cache_folder("linux")), hashlib.sha256(ascii(key).encode()).hexdigest()[:20])


def write(path: str, text: str) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.write(text)


def remove(path: str) -> None:
    shutil.rmtree(path, ignore_errors=True)
    with contextlib.suppress(OSError):
        os.remove(path)


def remove_unused() -> None:
    with contextlib.suppress(OSError):
        for entry in list(os.scandir(cache_folder("linux"))):
            if time.time() - entry.stat().st_mtime > KEEP:
                remove(os.path.join(entry.path, RESULT))  # half a folder must not count
                remove(entry.path)


def run(
    command: Sequence[str], folder: str, variables: Mapping[str, str | None], given: str = ""
) -> tuple[int, str, str]:
    """Returns the exit status and both outputs of a program. None removes a variable."""
    wanted: dict[str, str | None] = {**os.environ, "NO_COLOR": "1", **variables}
    env = {name: text for name, text in wanted.items() if text is not None}
    try:
        done = subprocess.run(command, cwd=folder, env=env, input=given.encode(), capture_output=True)
    except OSError as err:
        return 127, "", str(err)
    return done.returncode, done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
