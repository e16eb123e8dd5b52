"""Sets up the laptops of node/test/rig, in the folder of tools.py. It needs Linux on x86-64, and micromamba.

    install        the Mac, and Windows if Wine is installed
    linux          a laptop with Linux, for the tests of make test-all
    lock           writes the newest releases of .ci/laptops.in into the lock file
"""

import fcntl
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Callable, List, Union

import tools
from tools import CACHE, CI, run

LOCK = CI / "laptops.lock"
DISGUISE = CI.parent / "node/test/rig/testdata/mac.py"
PYTHON = "3.12"
WINE = Path("/usr/lib/wine")


def conda(folder: Path, subdir: str, *packages: str) -> None:
    run("micromamba", "create", "-q", "-y", "--always-copy", "-p", folder, "--platform", subdir,
        "--override-channels", "-c", "conda-forge", *packages)


def wheels(folder: Union[str, Path], target: str, pins: Path) -> None:
    """Installs packages of another platform. They stay in a cache, from which tests install them without an index."""
    run("env", "MACOSX_DEPLOYMENT_TARGET=14.0", tools.uv(), "pip", "install", "-q", "--cache-dir", CACHE / "wheels",
        "--python", sys.executable, "--python-platform", target, "--python-version", PYTHON, "--only-binary", ":all:",
        "--require-hashes", "--target", folder, "-r", pins)


def fill_cache(target: str) -> None:
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        wheels(scratch, target, LOCK)


def linux(folder: Path, target: str = "x86_64-manylinux_2_28") -> None:
    fill_cache(target)
    conda(folder, "linux-64", "python=" + PYTHON)
    shutil.rmtree(folder / "conda-meta")  # a plain Python


def mac(folder: Path) -> None:
    """Makes a Python that says it is on a Mac. No option turns the disguise off: it is in the standard library."""
    linux(folder, "aarch64-apple-darwin")
    shutil.copy(DISGUISE, folder / "lib" / ("python" + PYTHON) / "sitecustomize.py")


def windows(folder: Path) -> None:
    """Makes a prefix of Wine with Python, the user ann and her virtual environment. Each laptop is a copy of it."""
    fill_cache("x86_64-pc-windows-msvc")
    drive = folder / "prefix/drive_c"
    drive.parent.mkdir(parents=True)
    variables = {"WINEPREFIX": str(drive.parent), "USER": "ann", "LC_ALL": "C.UTF-8", "WINEDEBUG": "-all",
                 "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe="}

    def wine(*command: str) -> None:
        done = subprocess.run([str(WINE / "wine64"), *command], env=variables, cwd=folder, input=b"", timeout=900,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT)  # Python needs pipes there
        if done.returncode:
            sys.exit("%s failed under Wine:\n%s" % (" ".join(command), done.stdout.decode(errors="replace")))

    wine("winecfg", "-v", "win10")
    python = drive / "Python312"
    conda(python, "win-64", "python=" + PYTHON)
    for name in "lib", "bin", "conda-meta":  # the first two are what micromamba on Linux makes of pip
        shutil.rmtree(python / name, ignore_errors=True)
    (python / "DLLs/_wmi.pyd").unlink()  # Wine 8 crashes in it; Python has a fallback
    # The copies have new times, so each laptop would compile the standard library again.
    run(CACHE / "mac/bin/python3", "-W", "ignore", "-m", "compileall", "-qqf", "--invalidation-mode", "unchecked-hash",
        "-x", "/(test|idlelib|lib2to3|tkinter|turtledemo)/", python / "Lib")
    # Go and Rust get random numbers from a library that Wine 8 lacks. An older function does the same.
    exports = folder / "random.def"
    exports.write_text("LIBRARY bcryptprimitives.dll\nEXPORTS ProcessPrng=advapi32.SystemFunction036\n")
    run("ld", "-m", "i386pep", "--dll", "--entry", "0", exports, "-o", drive / "windows/system32/bcryptprimitives.dll")
    wine(r"C:\Python312\python.exe", "-m", "venv", r"C:\users\ann\venv")
    subprocess.run([WINE / "wineserver64", "--wait"], env=variables, check=True)  # it writes the registry at its end

    (folder / "tools").mkdir()
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        scratch = Path(name)
        (scratch / "uv.txt").write_text(tools.uv_pin(), encoding="utf-8")
        wheels(scratch / "uv", "x86_64-pc-windows-msvc", scratch / "uv.txt")
        conda(scratch / "conda", "win-64", "--no-deps", "micromamba")
        for program in "uv.exe", "micromamba.exe":
            shutil.copy(next(scratch.rglob(program)), folder / "tools")


def make(build: Callable[[Path], None]) -> None:
    folder = CACHE / build.__name__
    source = tools.uv_pin() + "".join(file.read_text(encoding="utf-8") for file in (Path(__file__), LOCK, DISGUISE))
    if not tools.is_current(folder, source):
        print("setting up", folder, file=sys.stderr)
        shutil.rmtree(folder, ignore_errors=True)
        build(folder)
        tools.mark_current(folder, source)


def main(arguments: List[str]) -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "installing", "w") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        if arguments == ["lock"]:
            tools.lock_newest(LOCK, CI / "laptops.in", int(PYTHON.split(".")[1]))
        elif arguments not in (["install"], ["linux"]):
            sys.exit(__doc__)
        elif (sys.platform, platform.machine()) != ("linux", "x86_64") or not shutil.which("micromamba"):
            print("Tests of other platforms need Linux on x86-64, and micromamba.")
        elif arguments == ["linux"]:
            make(linux)
        else:
            make(mac)
            if os.path.exists(WINE / "wine64"):
                make(windows)


if __name__ == "__main__":
    main(sys.argv[1:])
