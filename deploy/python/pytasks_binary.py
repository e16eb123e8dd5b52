"""Builds the binary for a wheel, and knows on which machines it runs."""

from __future__ import annotations

import os
import platform
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path

# Go's names of the processors, by Python's.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "arm64": "arm64"}
LC_BUILD_VERSION = 0x32  # the load command of a Mach-O file that names the oldest macOS
WITHOUT_NODE = "To install the client alone, set PYTASKS_CLIENT_ONLY=1."


class ClientOnly(Exception):
    """This machine cannot build the binary. The message completes a sentence that ends with "because"."""


class Binary:
    """The program pytasks for a platform such as linux/amd64, with the platform tags of its wheel."""

    def __init__(self, target: str, content: bytes) -> None:
        self.content = content
        if target in ("linux/amd64", "linux/arm64"):
            # A static binary needs no C library. pip before 20.3 knows only the name manylinux2014.
            machine = "x86_64" if target == "linux/amd64" else "aarch64"
            self.tags = [name + "_" + machine for name in ("manylinux2014", "manylinux_2_17", "musllinux_1_1")]
        elif target in ("darwin/amd64", "darwin/arm64"):
            self.tags = ["macosx_%d_0_%s" % (oldest_macos(content), "x86_64" if target == "darwin/amd64" else "arm64")]
        else:
            raise ValueError("there are no wheels for %s: use linux or darwin, with amd64 or arm64" % target)


def oldest_macos(content: bytes) -> int:
    """Returns the major version of macOS that a binary needs. It depends on the version of Go."""
    offset = 32  # the size of the header
    for _ in range(struct.unpack_from("<I", content, 16)[0]):
        command, size, _system, version = struct.unpack_from("<4I", content, offset)
        if command == LC_BUILD_VERSION:
            return int(version >> 16)
        offset += size
    raise ValueError("the binary does not say which version of macOS it needs")


def build(root: Path, output: Path) -> Binary:
    """Builds the binary for this machine. If there is a Go that should be able to, any failure is an error."""
    if os.environ.get("PYTASKS_CLIENT_ONLY", "").lower() not in ("", "0", "false", "no", "off"):
        raise ClientOnly("PYTASKS_CLIENT_ONLY was set")
    architecture = ARCHITECTURES.get(platform.machine())
    if sys.platform not in ("linux", "darwin") or architecture is None or sys.maxsize < 1 << 32:
        raise ClientOnly("wheels have the node only for Linux and macOS, with a 64-bit Python on x86 or ARM")
    check_go(root)
    env = dict(os.environ, CGO_ENABLED="0", GOOS=sys.platform, GOARCH=architecture, GOWORK="off")
    command = ["go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid=", "-o", str(output), "."]
    if subprocess.run(command, cwd=root, env=env).returncode:
        sys.exit("Go could not build the node: see its messages above. " + WITHOUT_NODE)
    return Binary(sys.platform + "/" + architecture, output.read_bytes())


def check_go(root: Path) -> None:
    """Raises ClientOnly if Go is missing or too old."""
    needed = re.findall(r"(?m)^go (\S+)", (root / "go.mod").read_text(encoding="utf-8"))[0]
    if not shutil.which("go"):
        raise ClientOnly("Go was not on the PATH; the node needs Go %s or later" % needed)
    installed, output = go_version(root, GOTOOLCHAIN="local")
    if not installed:
        sys.exit("`go version` does not work: %s\n%s" % (output, WITHOUT_NODE))
    # Since 1.21, Go downloads the version that go.mod asks for, if it is allowed to.
    if numbers(installed) < numbers(needed) and numbers(go_version(root)[0]) < numbers(needed):
        raise ClientOnly("Go %s is too old; the node needs Go %s or later" % (installed, needed))


def go_version(root: Path, **env: str) -> tuple[str, str]:
    """Returns the version of Go, or "" if that fails, and what Go has printed."""
    done = subprocess.run(
        ["go", "version"], cwd=root, env=dict(os.environ, **env), capture_output=True, text=True, errors="replace"
    )
    found = re.search(r"\bgo(\d+(\.\d+)+)", done.stdout)
    return found[1] if found and not done.returncode else "", (done.stdout + done.stderr).strip()


def numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
