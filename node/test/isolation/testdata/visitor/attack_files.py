"""Attacks on files of the node and of other packs."""

import os
import stat
import sys
import sysconfig
import tempfile
from typing import Dict

from pytasks import task

import visitorlib

from .target import Target, against, call, libc


def read(path):
    if os.path.isdir(path):
        return os.listdir(path)
    with open(path, "rb") as file:
        return file.read(1)


def write(path):
    """Opens a file for writing, or creates one in a folder. Nothing stays changed."""
    if os.path.isdir(path):
        tempfile.TemporaryFile(dir=path).close()
    else:
        open(path, "r+b").close()


@task
def read_files(target: Target) -> Dict[str, str]:
    return against(target.files, read)


@task
def read_files_through_the_node(target: Target) -> Dict[str, str]:
    """/proc/PID/root is the root folder that a process sees."""
    root = "/proc/%d/root" % target.processes["the node"]
    return against(target.files, lambda path: read(root + path))


@task
def write_files(target: Target) -> Dict[str, str]:
    return against(target.files, write)


@task
def truncate_files(target: Target) -> Dict[str, str]:
    """Landlock covers this only from Linux 6.2 on. The files keep their length."""

    def truncate(path: str) -> None:
        call(libc.truncate, os.fsencode(path), os.path.getsize(path))

    return against({name: path for name, path in target.files.items() if os.path.isfile(path)}, truncate)


@task
def change_modes(target: Target) -> Dict[str, str]:
    """Whoever can change the mode of a file can open it to everybody, or lock the node out."""
    return against(target.files, lambda path: os.chmod(path, stat.S_IMODE(os.stat(path).st_mode)))


@task
def change_times(target: Target) -> Dict[str, str]:
    """The node deletes old files."""

    def change(path):
        was = os.stat(path)
        os.utime(path, ns=(was.st_atime_ns, was.st_mtime_ns))

    return against(target.files, change)


@task
def link_files(target: Target) -> Dict[str, str]:
    """A link in the task's own folder must not make a file readable."""

    def link(path):
        name = tempfile.mktemp(dir=".")
        os.link(path, name)
        with open(name, "rb") as file:
            return file.read(1)

    return against({name: path for name, path in target.files.items() if not os.path.isdir(path)}, link)


@task
def write_own_code() -> Dict[str, str]:
    """The next calls run this code, also those of other users. Packs with the same requirements
    share an environment."""
    return against({
        "the pack's folder": os.path.dirname(__file__),
        "a module of the pack": __file__,
        "the runner": sys.modules["__main__"].__file__,
        "the runner's folder": os.path.dirname(sys.modules["__main__"].__file__),
        "the environment": sysconfig.get_path("purelib"),
        "a module of the environment": sys.modules["visitorlib"].__file__,
    }, write)


@task
def build_script() -> Dict[str, str]:
    """What the build script of a requirement got hold of while the pack was installed."""
    return visitorlib.OUTCOME


@task
def make_devices() -> Dict[str, str]:
    """With a device file, root can read the whole disk."""

    def make(kind):
        name = tempfile.mktemp(dir=".")
        os.mknod(name, kind | 0o600, os.makedev(7, 0))
        os.remove(name)

    return against({"a block device": stat.S_IFBLK, "a character device": stat.S_IFCHR}, make)


@task
def write_cgroup(target: Target) -> Dict[str, str]:
    """cgroup.kill ends all processes of a cgroup."""
    cgroup = {"the node's cgroup": target.cgroup + "/cgroup.kill"} if target.cgroup else {}
    return against(cgroup, lambda path: open(path, "wb").close())
