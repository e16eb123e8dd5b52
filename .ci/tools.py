"""Gets uv, Pythons and the libraries of .ci/libraries.lock for the tests. It needs no root.

    install        makes the environment with the libraries, unless it is up to date
    lock           writes the newest releases of .ci/libraries.in into the lock file
    NAME           makes the environment of .ci/NAME.lock, and prints the path of its Python, such as poetry or site
    lock NAME      writes the newest releases of .ci/NAME.in into that file

NAME can also be a folder in .ci with a package.json, such as typescript. Then npm does the work, and the printed path
is that of node_modules.

Everything is in pytasks-test in the user's cache folder. A Python that the machine lacks comes from conda-forge if
micromamba is installed, and from uv otherwise.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Iterator, List, NamedTuple, Optional, Union

CI = Path(__file__).resolve().parent
WANTED, LOCK = CI / "libraries.in", CI / "libraries.lock"
USER_CACHE = Path.home() / "Library/Caches" if sys.platform == "darwin" else Path.home() / ".cache"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or USER_CACHE) / "pytasks-test"  # node/test/libraries looks there
LIBRARY_PYTHON = 14  # versions of Python are given by their minor number


class Python(NamedTuple):
    minor: int
    version: str  # such as 3.14.1 or 3.15.0a2
    path: str


def run(*command: Union[str, Path]) -> None:
    subprocess.run(command, check=True, stdout=sys.stderr)


def uv_pin() -> str:
    return str(re.findall(r"(?m)^uv==.*(?:\n +--hash.*)+", LOCK.read_text(encoding="utf-8"))[0])


def uv() -> Path:
    """Returns the locked release of uv. It is alone in its folder, so that tests can put it on the PATH."""
    pin, folder = uv_pin(), CACHE / "uv"
    if not is_current(folder, pin):
        with tempfile.TemporaryDirectory() as scratch:
            Path(scratch, "uv.txt").write_text(pin, encoding="utf-8")
            run(sys.executable, "-m", "venv", scratch)
            run(scratch + "/bin/pip", "install", "-q", "--disable-pip-version-check", "-r", scratch + "/uv.txt")
            folder.mkdir(parents=True, exist_ok=True)
            shutil.copy(scratch + "/bin/uv", folder)
        mark_current(folder, pin)
    return folder / "uv"


def is_current(folder: Path, source: str) -> bool:
    mark = folder / "made-from"
    return mark.exists() and mark.read_text(encoding="utf-8") == source


def mark_current(folder: Path, source: str) -> None:
    (folder / "made-from").write_text(source, encoding="utf-8")


def candidates(minor: int) -> Iterator[Path]:
    """Yields the programs that may be this Python. The PATH comes last, because shims are slow."""
    data = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv") / "versions"
    of_uv = Path(os.environ.get("UV_PYTHON_INSTALL_DIR") or data / "uv/python")
    name = "python3.%d" % minor
    for folder in CACHE / "python", pyenv, of_uv:
        yield from sorted(folder.glob("*/bin/" + name))
    yield from (Path(folder, name) for folder in os.get_exec_path())


def find(minor: int) -> Optional[Python]:
    code = "import platform, sys; print(sys.implementation.name, platform.python_version(), sys.executable)"
    for program in filter(Path.exists, candidates(minor)):
        output = subprocess.run([program, "-I", "-c", code], capture_output=True, text=True).stdout
        match = re.fullmatch(r"cpython (\S+) (.+)\n", output)  # a shim of pyenv fails unless its version is selected
        if match:
            return Python(minor, match[1], match[2])
    return None


def python(minor: int) -> Python:
    """Returns a CPython of this version, and installs it if the machine has none."""
    found = find(minor)
    if not found:
        version = "3.%d" % minor
        print("installing Python", version, file=sys.stderr)
        if shutil.which("micromamba"):
            run("micromamba", "create", "-q", "-y", "-p", CACHE / "python" / version,
                "--override-channels", "-c", "conda-forge", "python=" + version)
        else:
            run(uv(), "python", "install", "--no-bin", "--install-dir", CACHE / "python", version)
        found = find(minor)
    return found or sys.exit("Python 3.%d does not start after its installation into %s" % (minor, CACHE))


def environment(name: str, pins: Path) -> Path:
    """Returns the Python of a virtual environment that has exactly the pinned packages."""
    folder, source = CACHE / name, pins.read_text(encoding="utf-8")
    program = folder / "bin/python3"
    if not (is_current(folder, source) and program.exists()):
        print("installing the libraries into", folder, file=sys.stderr)
        run(uv(), "venv", "-q", "--clear", "--python", python(LIBRARY_PYTHON).path, folder)
        # Links would let a test that changes a package change uv's cache.
        run(uv(), "pip", "sync", "-q", "--require-hashes", "--link-mode", "copy", "--python", program, pins)
        # Tasks cannot write there, so each of them would compile what it imports.
        run(program, "-W", "ignore", "-m", "compileall", "-qq", "-j", "0", "-x", "/(tests|jedi|debugpy|fontTools)/",
            folder / "lib")
        mark_current(folder, source)
    return program


def lock_newest(pins: Path, wanted: Path = WANTED, minor: int = LIBRARY_PYTHON) -> None:
    """Writes versions and hashes for all platforms. Unlike uv.lock, this format names no index."""
    run(uv(), "pip", "compile", "-q", "--upgrade", "--universal", "--generate-hashes", "--no-header", "--no-annotate",
        "--python", python(minor).path, "--output-file", pins, wanted)


def npm(folder: Path, *command: str) -> None:
    run("npm", *command, "--prefix", folder, "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel", "error")


def node_modules(name: str) -> Path:
    """Returns a folder that has exactly the npm packages of .ci/NAME/package-lock.json."""
    folder, source = CACHE / name, (CI / name / "package-lock.json").read_text(encoding="utf-8")
    if not is_current(folder, source):
        print("installing the packages into", folder, file=sys.stderr)
        shutil.copytree(CI / name, folder, dirs_exist_ok=True)
        npm(folder, "ci")
        mark_current(folder, source)
    return folder / "node_modules"


def main(arguments: List[str]) -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "installing", "w") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)  # all clones share the folder
        name = "".join(arguments[-1:])
        if arguments == ["install"]:
            uv()
            environment("libraries", LOCK)
        elif arguments == ["lock"]:
            lock_newest(LOCK)
        elif arguments == [name] and (CI / f"{name}.lock").exists():
            print(environment(name, CI / f"{name}.lock"))
        elif arguments == [name] and (CI / name / "package.json").exists():
            print(node_modules(name))
        elif arguments == ["lock", name] and (CI / name / "package.json").exists():
            npm(CI / name, "update", "--package-lock-only", "--omit-lockfile-registry-resolved")
        elif arguments == ["lock", name]:
            lock_newest(CI / f"{name}.lock", CI / f"{name}.in")
        else:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
