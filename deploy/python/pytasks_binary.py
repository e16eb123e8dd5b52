"""Builds the programs for wheels and archives, and knows on which machines they run."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import shutil
import struct
import subprocess
import sys
import sysconfig
from pathlib import Path

# Go's names of the processors, by Python's.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "arm64": "arm64"}
WINDOWS = {"win-amd64": "windows/amd64", "win-arm64": "windows/arm64"}  # Go's names of the platforms, by Python's
NODES = ("linux/amd64", "linux/arm64")  # `pytasks up` can start nodes on these from every platform
LC_BUILD_VERSION = 0x32  # the load command of a Mach-O file that names the oldest macOS
WITHOUT_NODE = "To install the client alone, set PYTASKS_CLIENT_ONLY=1."


class ClientOnly(Exception):
    """This machine cannot build the binary. The message completes a sentence that ends with "because"."""


class Programs:
    """The programs that a platform such as linux/amd64 gets, from a folder that has each under its name_of."""

    def __init__(self, target: str, folder: Path) -> None:
        self.target = target
        own = (folder / name_of(target)).read_bytes()
        self.files = {"pytasks.exe" if target in WINDOWS.values() else "pytasks": own}
        # node/internal/up looks for these beside the program. pipx and uv link or copy only what is in that folder.
        self.files.update({name_of(node): (folder / name_of(node)).read_bytes() for node in NODES if node != target})

    def tags(self) -> list[str]:
        """Returns the platform tags of the wheel."""
        if self.target in NODES:
            # A static binary needs no C library. pip before 20.3 knows only the name manylinux2014.
            machine = "x86_64" if self.target == "linux/amd64" else "aarch64"
            return [name + "_" + machine for name in ("manylinux2014", "manylinux_2_17", "musllinux_1_1")]
        if self.target in ("darwin/amd64", "darwin/arm64"):
            machine = "x86_64" if self.target == "darwin/amd64" else "arm64"
            return ["macosx_%d_0_%s" % (oldest_macos(self.files["pytasks"]), machine)]
        if self.target in WINDOWS.values():
            return [self.target.replace("windows/", "win_")]
        raise ValueError("there are no wheels for %s: use linux, darwin or windows, with amd64 or arm64" % self.target)


def name_of(target: str) -> str:
    return "pytasks-" + target.replace("/", "-")


def oldest_macos(content: bytes) -> int:
    """Returns the major version of macOS that a binary needs. It depends on the version of Go."""
    offset = 32  # the size of the header
    for _ in range(struct.unpack_from("<I", content, 16)[0]):
        command, size, _system, version = struct.unpack_from("<4I", content, offset)
        if command == LC_BUILD_VERSION:
            return int(version >> 16)
        offset += size
    raise ValueError("the binary does not say which version of macOS it needs")


def this_platform() -> str:
    """Returns the platform for which this machine can build a wheel with programs."""
    if os.environ.get("PYTASKS_CLIENT_ONLY", "").lower() not in ("", "0", "false", "no", "off"):
        raise ClientOnly("PYTASKS_CLIENT_ONLY was set")
    if sysconfig.get_platform() in WINDOWS:  # on ARM, platform.machine() would not show an emulated Python
        return WINDOWS[sysconfig.get_platform()]
    architecture = ARCHITECTURES.get(platform.machine())
    if sys.platform not in ("linux", "darwin") or architecture is None or sys.maxsize < 1 << 32:
        raise ClientOnly("the program needs Linux, macOS or Windows, with a 64-bit Python on x86 or ARM")
    return sys.platform + "/" + architecture


def build(root: Path, version: str, folder: Path, *targets: str) -> None:
    """Builds the programs that these platforms get. Their tag tells `pytasks up` that they have the same packs."""
    mains = "".join(path.read_text(encoding="utf-8") for path in sorted(root.glob("*.go")))
    tag = "build_" + hashlib.sha256((version + mains).encode()).hexdigest()[:16]
    for target in dict.fromkeys([*targets, *NODES]):
        system, _, architecture = target.partition("/")
        env = dict(os.environ, CGO_ENABLED="0", GOOS=system, GOARCH=architecture, GOWORK="off")
        flags = ["-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid=", "-tags=" + tag]
        output = os.path.abspath(folder / name_of(target))
        if subprocess.run(["go", "build", *flags, "-o", output, "."], cwd=root, env=env).returncode:
            sys.exit("Go could not build the program for %s: see its messages above. %s" % (target, WITHOUT_NODE))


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
