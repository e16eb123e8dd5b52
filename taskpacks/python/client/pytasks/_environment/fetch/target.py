"""Turns the platforms that a cluster reports into those that installers know."""

from __future__ import annotations

import re
import sys
from typing import Any, Iterable, NamedTuple

MACHINES = {"linux/amd64": "x86_64", "linux/arm64": "aarch64"}
GLIBCS = (17, 28, *range(31, 41))  # uv knows these versions 2.N
MAX_TARGETS = 16  # as in taskpacks.Environment
USUAL_CUDA = "12.9"  # for nodes with GPUs that do not tell; each driver for CUDA 12 runs all its versions
OWN_MINOR = sys.version_info[1]


class Target(NamedTuple):
    platform: str  # such as "linux/amd64"
    libc: str  # such as "2.28", or "musl"
    minor: int = OWN_MINOR  # of Python 3

    @property
    def machine(self) -> str:
        return MACHINES[self.platform]

    def abi(self) -> str:
        libc = "musl" if self.libc == "musl" and self.minor >= 11 else "gnu"
        return ".cpython-3%d-%s-linux-%s.so" % (self.minor, self.machine, libc)

    def for_uv(self) -> list[str]:
        system = "unknown-linux-musl" if self.libc == "musl" else "manylinux_" + self.libc.replace(".", "_")
        return ["--python-platform", "%s-%s" % (self.machine, system), "--python-version", "3.%d" % self.minor]


class Group(NamedTuple):
    """The nodes that can run the same wheels."""

    pythons: list[list[int]]  # the minor versions that each kind of them has
    cuda: str  # the version that all their drivers support, or "" without GPUs


def groups_of(platforms: Iterable[Any]) -> dict[Target, Group]:
    """Leaves out the nodes that nothing is published for."""
    groups: dict[Target, Group] = {}
    for one in platforms:
        if one["name"] in MACHINES:
            libc = one.get("libc", "")
            version = max([GLIBCS[0], *(known for known in GLIBCS if known <= minor_of(libc))])
            target = Target(one["name"], libc if libc == "musl" else "2.%d" % version)
            pythons, cuda = groups.get(target, Group([], ""))
            minors = sorted(filter(None, map(minor_of, one.get("pythons", ()))))
            if one.get("gpus"):
                own = one["cuda"] if re.fullmatch(r"\d\d?\.\d\d?", one.get("cuda", ""), re.ASCII) else USUAL_CUDA
                cuda = min(cuda or own, own, key=lambda text: [int(number) for number in text.split(".")])
            groups[target] = Group([*pythons, minors], cuda)
    return dict(sorted(groups.items())[:MAX_TARGETS])


def minor_of(version: str) -> int:
    """Returns 36 for "2.36", and 0 for what is no version."""
    match = re.match(r"\d\.(\d\d?)\b", version)
    return int(match[1]) if match else 0
