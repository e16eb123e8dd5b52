"""Adds this Python's environment to an archive of the command line, and sends it: see node/cli/internal/localenv."""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import io
import json
import os
import re
import sys
import tarfile
import zipfile
from pathlib import Path
from typing import Any, Callable

from .._base import conventions
from .._environment.parts import cache_folder
from .._base.notices import untold
from .._source import application
from .._transport.command_line import Proxy, answer, serve
from .._source.imports import Files
from . import models, sending, setting
from .contents import FILE, LEVEL, Cluster, Environment, Program, ask
from .installed import read_text
from .model_names import MAX_TEXT, SETTINGS, WORD, Code, cached
from .prefixes import OWN, SITE
from .progress import Progress
from .versions import NO_GPU

REQUIREMENTS = ("requirements.txt", application.FOLDER + "/requirements.txt")
TEXTS = (".py", ".sh", *SETTINGS)  # files that may name a model
MAX_IMPORTED = 60 << 20  # of the files of one script, in bytes


def main(zip_of: Callable[[dict[str, bytes]], bytes], source: str, has_bar: str) -> None:
    """source is a script, the folder of a pack, or the working directory of shell commands."""
    if has_bar == "true":
        Progress.sink = lambda text, fraction: answer({"progress": text, "fraction": fraction})
    serve({"add": Command.add, "send": Command.send}, lambda: Command(zip_of, source))


class Command:
    def __init__(self, zip_of: Callable[[dict[str, bytes]], bytes], source: str) -> None:
        self.zip_of, self.source = zip_of, source
        self.environment: Environment | None = None
        self.models: models.Models | None = None
        self.excluded: list[str] = []  # patterns for packages and models

    def add(self, nodes: Proxy, file: str, words: list[str] | None = None, **options: Any) -> Any:
        """Adds the lists of packages and models to the archive in a file. words are those of shell commands."""
        added, archive = self.add_packages(nodes, file, **options), Path(file).read_bytes()
        files = read_zip(archive) if archive.startswith(b"PK") and cached.look() else {}
        if files and "version" not in json.loads(files["package.json"]):  # an installed script serves all users
            own = {path: content for path, content in files.items() if path != FILE}
            code = Code({**own, **files_named(words or [], self.source)}, is_whole=False)
            code.may_load = code.may_load or bool(words)
            self.models = models.Models(cached.named_by(code), code, self.excluded, self.environment)
            self.models.prepare(nodes)
            if self.models.manifest:
                Path(file).write_bytes(self.zip_of({**files, models.FILE: self.models.manifest}))
        return added

    def add_packages(
        self, nodes: Proxy, file: str, asked: str, is_default: bool, needs_python: bool, python: str
    ) -> Any:
        """python says which environment this is."""
        archive, source = Path(file).read_bytes(), self.source
        is_zip = archive.startswith(b"PK")
        files = read_zip(archive) if is_zip else read_tar(archive)
        if os.path.isfile(source):
            path, folder = json.loads(files["package.json"])["script"], os.path.dirname(source)
            chosen = setting.of_script(files[path], path, folder, asked)
            needs_python = setting.needs_python(files[path], path)
            self.excluded = setting.excluded(folder, files[path], path)
            program = Program(files, self.excluded, script=os.path.realpath(source))
        else:
            lists_packages = any(re.search(rb"(?m)^\s*[^#\s]", files.get(name, b"")) for name in REQUIREMENTS)
            chosen = asked or setting.of_project(source) or (setting.NODES if lists_packages else "")
            project = "" if is_zip else os.path.realpath(source)
            self.excluded = setting.excluded(source)
            program = Program(files, self.excluded, project=project, is_command=is_zip)
        is_local = chosen == setting.LOCAL or not chosen and is_default
        cluster = ask(nodes) if is_local or needs_python else Cluster()
        if not is_local and (cluster.is_old or not needs_python):
            return {}
        if cluster.is_old and program.is_command:
            raise ValueError("commands get your environment only on cluster level %d; finish the upgrade, or add"
                             " --environment nodes" % LEVEL)
        record = os.path.join(cache_folder("folders"), hashlib.sha256(os.fsencode(source)).hexdigest()[:32] + ".python")
        if untold(record, [python], remembers_others=False):
            print("pytasks: using " + python, file=sys.stderr, flush=True)
        self.environment = Environment(
            program if is_local else None, cluster, source if os.path.isdir(source) else os.path.dirname(source))
        manifest = self.environment.manifest
        Path(file).write_bytes(self.zip_of({**files, FILE: manifest}) if is_zip else add_to_tar(archive, manifest))
        torch = "".join(read_text(part.paths.get(SITE + "torch/version.py", "")) for part, _ in self.environment.parts)
        lacks_gpu = torch and sys.platform == "linux" and not re.search(r"""(?m)^(cuda|hip|xpu)\b.*= *["']""", torch)
        variables = ["VIRTUAL_ENV", *self.environment.fields.get("variables", ())]
        no_gpu = NO_GPU if lacks_gpu else ""
        return {"prefix": OWN, "variables": variables, "noGPU": no_gpu, "conventions": conventions.own()}

    def send(self, nodes: Proxy) -> Any:
        if self.environment:
            sending.send(self.environment, nodes)
        if self.models and self.models.manifest:
            self.models.send(nodes)
        return {}


def files_named(words: list[str], folder: str) -> dict[str, bytes]:
    """Returns a command line, and the scripts and settings that it names, with the modules of the project that they
    import."""
    found = {"": " ".join(words).encode(errors="replace")}
    names = WORD.findall(" ".join(words))
    for name in names:
        name = name if name.lower().endswith(TEXTS) else name.replace(".", "/") + ".py"  # as after python -m
        full = next(filter(os.path.isfile, [os.path.join(folder, name), os.sep + name]), "")
        if full and full not in found and os.path.getsize(full) <= MAX_TEXT and os.access(full, os.R_OK):
            found[full] = Path(full).read_bytes()
            names += WORD.findall(found[full].decode(errors="replace")) if name.endswith(".sh") else []
            with contextlib.suppress(OSError, SyntaxError, ValueError):  # the command reports those
                if name.endswith(".py"):
                    script = Files(os.path.dirname(full), MAX_IMPORTED)
                    script.add_script(os.path.basename(full))
                    found.update(script.contents)
    return found


def read_zip(archive: bytes) -> dict[str, bytes]:
    with zipfile.ZipFile(io.BytesIO(archive)) as opened:
        return {name: opened.read(name) for name in opened.namelist()}


def read_tar(archive: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        return {info.name: file.read() for info in opened for file in [opened.extractfile(info)] if file}


def add_to_tar(archive: bytes, manifest: bytes) -> bytes:
    plain = io.BytesIO(gzip.decompress(archive))
    with tarfile.open(fileobj=plain, mode="a") as opened:
        info = tarfile.TarInfo(FILE)
        info.size = len(manifest)
        opened.addfile(info, io.BytesIO(manifest))
    return gzip.compress(plain.getvalue(), 6, mtime=0)
