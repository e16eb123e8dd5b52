"""Finds the program pytasks. In a wheel without that program, main is the command pytasks."""

from __future__ import annotations

import os
import site
import sys
import sysconfig

from ._version import __version__

HOW_TO_GET = """To get the program, do one of these:
  - install the wheel of pytasks-cluster for your platform, which `make dist` builds;
  - install Go, then install pytasks-cluster from its source again, with pip's --force-reinstall and --no-cache-dir;
  - put the program pytasks on your PATH, from an archive or a package of a release, or with `make install`.
To use a node on another machine, set PYTASKS_ADDR. Your Python programs need nothing else."""
MAX_LAUNCHER = 4 << 20  # bytes; on Windows, a script is a small program


def find() -> str | None:
    """Returns the program that was installed with this package, or else the first one on the PATH."""
    packages = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    folders = [sysconfig.get_path("scripts"), *os.get_exec_path()]
    if site.USER_BASE and packages == site.USER_SITE:  # pip install --user
        folders.insert(0, os.path.join(site.USER_BASE, "bin"))
    elif not packages.endswith("-packages"):  # pip install --target
        folders.insert(0, os.path.join(packages, "bin"))
    name = "pytasks.exe" if os.name == "nt" else "pytasks"
    paths = (os.path.join(folder, name) for folder in folders if os.path.isabs(folder))
    return next((path for path in paths if is_binary(path)), None)


def is_binary(path: str) -> bool:
    """Scripts do not count: one may be main in another environment, or a shim that leads back here."""
    try:
        if not os.path.isfile(path) or not os.access(path, os.X_OK):
            return False
        if os.name == "nt":
            return os.path.getsize(path) > MAX_LAUNCHER
        with open(path, "rb") as file:
            return file.read(2) != b"#!"
    except OSError:
        return False


def missing() -> str:
    """Explains that the program is missing, and what to do."""
    from importlib import metadata

    try:
        why = metadata.distribution("pytasks-cluster").read_text("no_node.txt")
    except metadata.PackageNotFoundError:
        why = None
    return "Only the Python client of pytasks is installed%s.\n%s" % (", because " + why if why else "", HOW_TO_GET)


def main() -> str | None:
    """Runs the real program, so that this script does not hide it."""
    program = find()
    if program:
        import signal

        if os.name == "nt":  # where execv does not wait
            import subprocess

            signal.signal(signal.SIGINT, lambda *_: None)  # the program gets Ctrl-C too
            sys.exit(subprocess.call([program, *sys.argv[1:]]))
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and a program would inherit that
            signal.signal(number, signal.SIG_DFL)
        os.execv(program, sys.argv)  # argv[0] tells `pytasks dev` which environment it was started from
    if sys.argv[1:] not in (["--version"], ["version"]):
        return missing()
    print("pytasks %s (the client alone)" % __version__)
    return None
