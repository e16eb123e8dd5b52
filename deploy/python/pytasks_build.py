"""Builds the distribution pytasks-cluster. This is the build backend (PEP 517 and PEP 660) that pyproject.toml names.

It uses only the standard library, so pip needs no index to build it. deploy/dist.sh runs it as a program:

    pytasks_build.py version
    pytasks_build.py sdist FOLDER
    pytasks_build.py programs PROGRAMS PLATFORM...      builds the folder PROGRAMS for platforms such as linux/amd64
    pytasks_build.py wheel FOLDER                       the client alone
    pytasks_build.py wheel FOLDER PLATFORM PROGRAMS     with the programs
    pytasks_build.py archive FOLDER PLATFORM PROGRAMS   the programs alone

PROGRAMS has files such as pytasks-windows-amd64: one for the platform, and always pytasks-linux-amd64 and
pytasks-linux-arm64, which `pytasks up` copies to machines.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
import io
import os
import re
import stat
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path
from typing import Iterator

import pytasks_binary
from pytasks_binary import Programs

ROOT = Path(__file__).resolve().parents[2]
CLIENT = ROOT / "taskpacks" / "python" / "client"
TIME = 315532800  # of all files: 1 January 1980, because zip files know no earlier time
# A second copy of the client, at the end of sys.path. The distribution pytasks, which nodes serve, has the same files
# as this one, and pip deletes them when it uninstalls either.
SPARE = "_pytasks_cluster_spare"
# What a source tree without git may contain besides the sources.
NOT_SOURCE = re.compile(r"^(pytasks|build|dist|PKG-INFO)$|(^|/)(__pycache__|\.env|\.git)$|\.(secret|password)$")


def variable(file: Path, name: str) -> str:
    """Returns the value in a line such as: name = "value"."""
    found = re.search(r'(?m)^%s = "(.*)"$' % name, file.read_text(encoding="utf-8"))
    if not found:
        raise ValueError('%s needs a line such as: %s = "..."' % (file, name))
    return found[1]


def project(key: str) -> str:
    return variable(ROOT / "pyproject.toml", key)


def version() -> str:
    return variable(CLIENT / "pytasks" / "_version.py", "__version__")


def stem() -> str:
    """Returns how the names of the archives begin."""
    return "%s-%s" % (project("name").replace("-", "_"), version())


def metadata() -> bytes:
    fields = {
        "Metadata-Version": "2.2",
        "Name": project("name"),
        "Version": version(),
        "Summary": project("description"),
        "License": "MIT",
        "Requires-Python": project("requires-python"),
        "Description-Content-Type": "text/markdown",
    }
    head = "".join("%s: %s\n" % field for field in fields.items())
    return head.encode() + b"\n" + (ROOT / project("readme")).read_bytes()


def client_files() -> dict[str, bytes]:
    """Returns the files that client.go puts into the binary."""
    paths = [path for pattern in ("**/*.py", "*.pyi", "py.typed") for path in (CLIENT / "pytasks").glob(pattern)]
    paths += CLIENT.glob("hydra_plugins/*.py")
    source = CLIENT.parent / "runner"  # for pytasks.testing
    modules = sorted([*source.glob("[a-z]*.py"), *source.glob("*/*.py")])
    runner = {"pytasks/_runner/" + path.relative_to(source).as_posix(): path.read_bytes() for path in modules}
    return {**{path.relative_to(CLIENT).as_posix(): path.read_bytes() for path in sorted(paths)}, **runner}


def zip_of(files: dict[str, bytes], compression: int) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        if any(path.startswith("hydra_plugins/") for path in files):  # Python needs it for a namespace package
            archive.writestr(zipfile.ZipInfo("hydra_plugins/"), b"")
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.create_system = 3  # Unix, so that installers read the mode
            entry.external_attr = (stat.S_IFREG | (0o755 if ".data/scripts/" in path else 0o644)) << 16
            archive.writestr(entry, content, compression)
    return out.getvalue()


def write_wheel(folder: str, programs: Programs | None, why_not: str = "", editable: bool = False) -> str:
    """Writes a wheel and returns its name. Without programs, the command pytasks is a script that shows why_not."""
    if editable:
        files = {"_pytasks_cluster_editable.pth": os.fsencode(CLIENT) + b"\n"}
    else:
        files = client_files()
        files[SPARE + ".zip"] = zip_of(files, zipfile.ZIP_STORED)
        files[SPARE + ".pth"] = SPARE.encode() + b".zip\n"
    info = stem() + ".dist-info/"
    files[info + "entry_points.txt"] = b"[pytest11]\npytasks.testing.plugin = pytasks.testing.plugin\n"
    if programs:
        files.update({stem() + ".data/scripts/" + name: content for name, content in programs.files.items()})
    else:
        files[info + "entry_points.txt"] += b"[console_scripts]\npytasks = pytasks._binary:main\n"
        files[info + "no_node.txt"] = why_not.encode()
    tags = programs.tags() if programs else ["any"]
    head = "Wheel-Version: 1.0\nGenerator: pytasks_build\nRoot-Is-Purelib: %s\n" % ("false" if programs else "true")
    files[info + "WHEEL"] = (head + "".join("Tag: py3-none-%s\n" % tag for tag in tags)).encode()
    files[info + "METADATA"] = metadata()
    files[info + "LICENSE"] = (ROOT / "LICENSE").read_bytes()
    record = ""
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        record += "%s,sha256=%s,%d\n" % (path, digest, len(content))
    files[info + "RECORD"] = (record + info + "RECORD,,\n").encode()
    name = "%s-py3-none-%s.whl" % (stem(), ".".join(tags))
    Path(folder, name).write_bytes(zip_of(files, zipfile.ZIP_DEFLATED))
    return name


def write_wheel_for_this_machine(folder: str, editable: bool) -> str:
    try:
        target = pytasks_binary.this_platform()
        pytasks_binary.check_go(ROOT)
    except pytasks_binary.ClientOnly as why:
        print("warning: this wheel has the client alone, because %s" % why, file=sys.stderr)
        return write_wheel(folder, None, str(why), editable)
    with tempfile.TemporaryDirectory() as temp:
        pytasks_binary.build(ROOT, version(), Path(temp), target)
        return write_wheel(folder, Programs(target, Path(temp)), editable=editable)


def write_archive(folder: str, programs: Programs) -> None:
    name = "pytasks_%s_%s" % (version(), programs.target.replace("/", "_"))
    files = [(path, (ROOT / path).read_bytes(), 0) for path in ("LICENSE", "README.md")]
    files += [(path, content, stat.S_IXUSR) for path, content in programs.files.items()]
    if programs.target.startswith("windows/"):
        zipped = zip_of({name + "/" + path: content for path, content, _ in files}, zipfile.ZIP_DEFLATED)
        Path(folder, name + ".zip").write_bytes(zipped)
    else:
        write_tar(folder, name, files)


def write_tar(folder: str, name: str, files: list[tuple[str, bytes, int]]) -> str:
    """Writes files, as paths, contents and modes, into an archive with one folder. Returns the name of the archive."""
    tar = io.BytesIO()
    with tarfile.open(fileobj=tar, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for path, content, mode in files:
            entry = tarfile.TarInfo(name + "/" + path)
            entry.size, entry.mtime, entry.mode = len(content), TIME, 0o755 if mode & stat.S_IXUSR else 0o644
            archive.addfile(entry, io.BytesIO(content))
    with gzip.GzipFile(Path(folder, name + ".tar.gz"), "wb", mtime=0) as zipped:
        zipped.write(tar.getvalue())
    return name + ".tar.gz"


def source_files() -> list[str]:
    """Returns the paths of the files in the sdist."""
    if not (ROOT / ".git").exists():
        return sorted(walk(ROOT))
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    return sorted(path for path in os.fsdecode(listed).split("\0") if (ROOT / path).is_file())


def walk(folder: Path) -> Iterator[str]:
    for entry in folder.iterdir():
        path = entry.relative_to(ROOT).as_posix()
        if NOT_SOURCE.search(path) or entry.is_symlink() or (entry / "pyvenv.cfg").exists():
            continue
        yield from walk(entry) if entry.is_dir() else [path]


# ---- What installers call. They choose the names of the parameters. ----


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    return write_wheel_for_this_machine(wheel_directory, editable=False)


def build_editable(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    return write_wheel_for_this_machine(wheel_directory, editable=True)


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: object = None) -> str:
    """Without this function, pip would build the binary just to learn the name and the version."""
    folder = Path(metadata_directory, stem() + ".dist-info")
    folder.mkdir(exist_ok=True)
    (folder / "METADATA").write_bytes(metadata())
    return folder.name


prepare_metadata_for_build_editable = prepare_metadata_for_build_wheel


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    files = [(path, (ROOT / path).read_bytes(), (ROOT / path).stat().st_mode) for path in source_files()]
    return write_tar(sdist_directory, stem(), [("PKG-INFO", metadata(), 0), *files])


def main(command: str = "", *args: str) -> None:
    if command == "version" and not args:
        print(version())
    elif command == "sdist" and len(args) == 1:
        build_sdist(args[0])
    elif command == "wheel" and len(args) == 1:
        write_wheel(args[0], None)
    elif command == "programs" and len(args) > 1:
        pytasks_binary.build(ROOT, version(), Path(args[0]), *args[1:])
    elif command == "wheel" and len(args) == 3:
        write_wheel(args[0], Programs(args[1], Path(args[2])))
    elif command == "archive" and len(args) == 3:
        write_archive(args[0], Programs(args[1], Path(args[2])))
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main(*sys.argv[1:])
