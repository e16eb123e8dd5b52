"""Unpacks Pythons from Debian's newer suites into a cache folder, each with the libc and the libraries that it needs.

This needs no root and installs nothing: apt gets its own sources and state, and patchelf makes each interpreter load
the libraries beside it. Programs that such a Python starts use those of the machine. To get newer builds of the same
versions, delete the cache folder.
"""

import fcntl
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Callable, Dict, List, Tuple, Union

SUITES = ("testing", "unstable", "experimental")  # the first one that works wins
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
LOOK_AFTER = 7 * 24 * 3600  # how often to look for new versions, in seconds
TIMEOUT = 900  # for each command, in seconds
PIN = "Package: %s %s-*\nPin: release a=experimental\nPin-Priority: 991\n\n"  # above the suite that -t names
UNUSED = "/(tests|sympy|fontTools)/"  # large folders of libraries that are not worth compiling

# It keeps the machine's other settings, such as proxies.
APT_CONFIG = """
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
#clear APT::Default-Release;
#clear Acquire::IndexTargets::deb::DEP-11;
Acquire::Languages "none";
Acquire::http::Timeout "20";
Dir::Etc { SourceList "HERE/sources.list"; SourceParts "HERE/empty"; };
Dir::Etc { Preferences "HERE/preferences"; PreferencesParts "HERE/empty"; };
Dir::State "HERE/";
Dir::State { Lists "HERE/lists"; Status "HERE/status"; };
Dir::Cache "HERE/";
Dir::Cache::Archives "HERE/archives";
"""


class Unavailable(Exception):
    """Debian cannot provide something today."""


def call(*command: Union[str, Path]) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", timeout=TIMEOUT)
    except (OSError, subprocess.TimeoutExpired) as err:
        raise Unavailable(str(err)) from None
    if done.returncode != 0:
        lines = done.stderr.strip().splitlines() or ["exit status %d" % done.returncode]
        why = next((line for line in lines if line.startswith("E: ")), lines[-1])  # apt's first error
        raise Unavailable("%s failed: %s" % (Path(command[0]).name, why))
    return done.stdout


def mirror() -> str:
    """Returns the address from which this machine gets Debian's packages."""
    addresses = call("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not addresses:
        raise Unavailable("apt knows no archive of Debian; on Debian, run apt-get update")
    return addresses[0]


class Apt:
    """An apt for one suite, on which no package is installed."""

    def __init__(self, folder: Path, address: str, suite: str) -> None:
        self.folder, self.suite = folder, suite
        folder.chmod(0o755)  # for root, apt downloads as another user
        for name in "empty", "lists/partial", "archives/partial":
            (folder / name).mkdir(parents=True)
        (folder / "status").touch()
        (folder / "apt.conf").write_text(APT_CONFIG.replace("HERE", str(folder)))
        suites = ["unstable", suite] if suite == "experimental" else [suite]  # experimental is not complete
        lines = ["deb [signed-by=%s] %s %s main\n" % (KEYRING, address, name) for name in suites]
        (folder / "sources.list").write_text("".join(lines))
        self.call("apt-get", "update", "--error-on=any")

    def call(self, program: str, *arguments: str) -> str:
        return call(program, "-c", self.folder / "apt.conf", *arguments)

    def versions(self) -> List[int]:
        names = self.call("apt-cache", "pkgnames", "python3.")
        return sorted(map(int, re.findall(r"^python3\.(\d+)-venv$", names, re.MULTILINE)))

    def can_install(self, packages: List[str], suite: str) -> bool:
        try:
            self.call("apt-get", "install", "--simulate", "--no-install-recommends", "-t", suite, *packages)
        except Unavailable:
            return False
        return True

    def prefer_experimental(self, packages: List[str]) -> None:
        """Takes each of the packages from experimental if it works with the rest of unstable. Asking for
        NAME/experimental would also take their dependencies from there, even libc."""
        preferences, pins = self.folder / "preferences", ""
        listed = self.call("apt-cache", "madison", *packages)
        for name in re.findall(r"^ *(\S+) \|.* experimental/", listed, re.MULTILINE):
            preferences.write_text(pins + PIN % (name, name))
            if self.can_install(packages, "unstable"):
                pins += PIN % (name, name)
            else:
                print("not used: %s from Debian experimental, which does not fit the other packages" % name)
        preferences.write_text(pins)

    def unpack(self, packages: List[str], root: Path, suite: str = "") -> None:
        """Unpacks packages and what they depend on. suite replaces the one from which they come by default."""
        self.call("apt-get", "clean")
        options = "-y", "--download-only", "--no-install-recommends", "-t", suite or self.suite
        self.call("apt-get", "install", *options, *packages)
        for package in (self.folder / "archives").glob("*.deb"):
            call("dpkg-deb", "--extract", package, root)


def relocate(root: Path, python: Path) -> None:
    """Makes a Python work in the folder to which it was unpacked."""
    loader = next(root.glob("usr/lib/*/ld-linux*.so.*"), None)
    if loader is None:
        raise Unavailable("its libc has no loader")
    patchelf = loader, "--library-path", loader.parent, root / "usr/bin/patchelf"
    # Unlike RUNPATH, RPATH also applies to extension modules and their libraries.
    call(*patchelf, "--force-rpath", "--set-rpath", loader.parent, python)
    call(*patchelf, "--set-interpreter", loader, python)
    library, wheels = root / "usr/lib" / python.name, "/usr/share/python-wheels/"  # venv takes pip from there
    moved = (root / wheels[1:]).rename(library / "python-wheels")  # a sandbox that has the library has them, too
    for path in library.glob("_sysconfigdata*.py"):
        if not path.is_symlink():
            path.write_text(path.read_text().replace(repr(wheels), repr(str(moved))))
    (library / "sitecustomize.py").unlink(missing_ok=True)  # a link to the machine's /etc
    call(python, "-I", "-m", "compileall", "-q", library)
    call(python, "-I", "-c", "import asyncio, ctypes, ensurepip, sqlite3, ssl, zlib; ensurepip.version()")


def install(apt: Apt, minor: int, cache: Path) -> None:
    name = "python3.%d" % minor
    root = cache / name
    shutil.rmtree(root, ignore_errors=True)
    apt.unpack([name + "-venv", "patchelf"], root)
    relocate(root, root / "usr/bin" / name)
    (root / "complete").touch()


def cached(cache: Path) -> List[Path]:
    return [mark.parent / "usr/bin" / mark.parent.name for mark in cache.glob("python3.*/complete")]


def fetch(cache: Path, is_missing: Callable[[int], bool]) -> List[str]:
    """Adds the missing versions to the cache. Returns what it could not get, and why."""
    problems = []
    broken: Dict[int, str] = {}
    address = mirror()
    for suite in SUITES:
        with tempfile.TemporaryDirectory(prefix="apt-") as folder:
            try:
                apt = Apt(Path(folder), address, suite)
                versions = apt.versions()
            except Unavailable as err:
                problems.append("Pythons that only Debian %s has: %s" % (suite, err))
                continue
            for minor in filter(is_missing, versions):
                if not (cache / ("python3.%d" % minor) / "complete").exists():
                    print("getting Python 3.%d from Debian %s into %s" % (minor, suite, cache), flush=True)
                    try:
                        install(apt, minor, cache)
                        broken.pop(minor, None)
                    except (Unavailable, OSError) as err:
                        broken[minor] = "Python 3.%d from Debian %s: %s" % (minor, suite, err)
    return problems + list(broken.values())


def get(cache: Path, is_missing: Callable[[int], bool]) -> Tuple[List[Path], List[str]]:
    """Returns the interpreters in the cache, and what could not be added to it. is_missing takes a minor version."""
    cache.mkdir(parents=True, exist_ok=True)
    looked, problems = cache / "looked", []
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not looked.exists() or time.time() - looked.stat().st_mtime > LOOK_AFTER:
            try:
                problems = fetch(cache, is_missing)
            except Unavailable as err:
                problems = ["newer Pythons from Debian: %s" % err]
            if not problems:
                looked.touch()
        return cached(cache), problems


def relocate_libraries(root: Path, modules: Path) -> None:
    """Makes the modules find their libraries and data in the folder to which they were unpacked."""
    loader = next(root.glob("usr/lib/*/ld-linux*.so.*"))
    patchelf = loader, "--library-path", loader.parent, root / "usr/bin/patchelf"
    for name in "blas", "lapack":  # update-alternatives would make these links
        for library in loader.parent.glob(name + "/lib*.so.?"):
            if not (loader.parent / library.name).exists():
                (loader.parent / library.name).symlink_to(library)
    for library in modules.rglob("*.so*"):  # one that has a RUNPATH, such as pyarrow, ignores the Python's RPATH
        if library.is_file() and not library.is_symlink():
            found = subprocess.run([*patchelf, "--print-rpath", library], capture_output=True, text=True).stdout.strip()
            if found:
                call(*patchelf, "--force-rpath", "--set-rpath", "%s:%s" % (found, loader.parent), library)
    data = root / "usr/share/matplotlib/mpl-data"
    if data.exists():  # matplotlib looks beside its code, and then in the machine's /usr/share
        shutil.copytree(data, modules / "matplotlib/mpl-data", dirs_exist_ok=True, copy_function=copy_file)


def copy_file(source: str, target: str) -> None:
    if Path(source).exists():  # a link may lead to a font that is not installed
        shutil.copy(source, target)


def install_libraries(apt: Apt, packages: List[str], extras: List[str], root: Path) -> None:
    suite = "unstable" if apt.suite == "experimental" else apt.suite  # which may have an unreleased Python
    packages = [*packages, "python3-venv", "patchelf"]
    if apt.suite == "experimental":
        apt.prefer_experimental(packages)
    for name in extras:
        if apt.can_install([*packages, name], suite):
            packages.append(name)
        else:
            print("not used: %s, which does not fit the other packages" % name)
    apt.unpack(packages, root, suite)
    python = (root / "usr/bin/python3").resolve()
    relocate(root, python)
    modules = root / "usr/lib/python3/dist-packages"
    relocate_libraries(root, modules)
    subprocess.run([python, "-I", "-W", "ignore", "-m", "compileall", "-qq", "-j", "0", "-x", UNUSED, modules])


def with_libraries(cache: Path, packages: List[str], extras: List[str]) -> Path:
    """Returns an interpreter that has the newest versions of packages in Debian, such as python3-celery. It also has
    those of the extras that can be installed beside them."""
    root, problems = cache / "libraries", []
    complete, wanted = root / "complete", " ".join(packages + extras)
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for suite in reversed(SUITES):
            if complete.exists() and complete.read_text() == wanted:
                break
            shutil.rmtree(root, ignore_errors=True)
            print("getting the libraries from Debian %s into %s" % (suite, root), flush=True)
            with tempfile.TemporaryDirectory(prefix="apt-") as folder:
                try:
                    install_libraries(Apt(Path(folder), mirror(), suite), packages, extras, root)
                    complete.write_text(wanted)
                except (Unavailable, OSError) as err:
                    problems.append("Debian %s: %s" % (suite, err))
                    print("failed:", err, flush=True)
    if not complete.exists():
        raise Unavailable("; ".join(problems))
    return (root / "usr/bin/python3").resolve()
