"""Reads the files of the models that a program names, and writes their list: see taskpacks.Models."""

from __future__ import annotations

import fnmatch
import json
import os
import posixpath
import re
from typing import Any, Collection, Iterator, Sequence

from .._base.notices import tell
from .._transport.features import UPGRADE
from .._values.failures import ClusterError
from . import sending
from .contents import LEVEL, is_below_level
from .installed import read_text
from .model_names import CHECKPOINTS, Code, cached, entries
from .parts import Upload, read_uploads
from .prefixes import name_in
from .progress import Progress, largest_of, megabytes

FILE = "pytasks-models.json"  # in the archive; see taskpacks.ModelsFile
MAX_FILES = 2000  # see taskpacks.MaxModelFiles
# An adapter names its base model, and a model may name another one that has its code.
OTHER_MODEL = re.compile(r'"base_model_name_or_path": *"([^"]+)"|"([\w.-]+/[\w.-]+?)--\w')


class Model:
    """A model as it is now."""

    def __init__(self, name: str, words: Collection[str]) -> None:
        """words may have the hashes of commits."""
        self.name, (self.path, self.full) = name, cached.places[name]
        self.links: dict[str, str] = {}
        self.uploads: dict[str, Upload] = {}
        self.order: list[str] = []  # a node writes a file after those that it leads to
        self.needs: list[str] = []  # other models
        if self.path.startswith(CHECKPOINTS):
            self.add(".", self.full)
            return
        refs = {path: read_text(full).strip() for path, full in self.files_in("refs") if not path.endswith(".tmp")}
        commits = sorted(entries(os.path.join(self.full, "snapshots")))
        for commit in [one for one in commits if one in words or one in refs.values()] or commits:
            for path, full in self.files_in("snapshots/" + commit):
                self.add_from_snapshot(path, full)
            for path, full in [*self.files_in(".no_exist/" + commit), ("trees/%s.json" % commit, "")]:
                self.add(path, full)
        for path in refs if self.uploads else ():
            self.add(path)

    def files_in(self, folder: str) -> Iterator[tuple[str, str]]:
        paths = [os.path.join(at, name) for at, _, names in os.walk(os.path.join(self.full, folder)) for name in names]
        return ((name_in(self.full, path), path) for path in sorted(paths))

    def add_from_snapshot(self, path: str, full: str) -> None:
        link = os.readlink(full).replace(os.sep, "/") if os.path.islink(full) else ""
        blob = posixpath.normpath(posixpath.join(posixpath.dirname(path), link))
        if posixpath.dirname(blob) != "blobs":
            self.add(path, full)
        elif self.add(blob):  # it may be a link itself, to the files that all models share
            self.links[path] = link
            self.order.append(path)
        if path.endswith(("/config.json", "/adapter_config.json")):
            self.needs += [base or code for base, code in OTHER_MODEL.findall(read_text(full))]

    def add(self, path: str, full: str = "") -> bool:
        """Reports whether the file exists."""
        full = full or os.path.join(self.full, path)
        if path not in self.uploads and os.path.isfile(full):
            upload = self.uploads[path] = Upload(self.name, full, {path: full})
            upload.followed = [path]
            upload.states = upload.read_states()
            self.order.append(path)
        return path in self.uploads

    def stored(self) -> list[Upload]:
        return [upload for upload in self.uploads.values() if upload.states[0][1]]

    def size(self) -> int:
        return sum(upload.states[0][1] for upload in self.stored())

    def entry(self) -> dict[str, Any]:
        files: list[dict[str, Any]] = [
            {"path": path, "link": self.links[path]} if path in self.links else
            {"path": path, "sha256": self.uploads[path].sha256, "size": self.uploads[path].size} for path in self.order
        ]
        return {"name": self.name, "path": self.path, "files": files}


class Models:
    """The models of one program. It is a sending.Shipment."""

    is_old = False

    def __init__(self, names: Sequence[str], code: Code, excluded: Sequence[str], environment: Any = None) -> None:
        """excluded has patterns for the names that stay here. environment is the program's Environment, if any."""
        self.environment, self.manifest = environment, b""
        self.models: list[Model] = []
        names = list(names)
        for name in names:
            if not any(fnmatch.fnmatchcase(name.lower(), pattern.lower()) for pattern in excluded):
                model = Model(name, code.words()[0])
                self.models += [model] if model.stored() else []
                names += sorted((cached.places.keys() & model.needs) - {*names})
        self.state: list[Any] = [
            (model.order, model.links, [upload.states for upload in model.uploads.values()]) for model in self.models
        ]

    def uploads(self) -> list[tuple[Upload, bool]]:
        own = [(upload, False) for model in self.models for upload in model.stored()]
        return [*own, *(self.environment.uploads() if self.environment else ())]  # the limits are for both together

    def prepare(self, nodes: Any) -> None:
        """Sets the manifest, unless no model can go. Nodes may be able to download one that stays, so that is no
        error."""
        if self.models and is_below_level(nodes):
            self.leave(len(self.models), "that needs cluster level %d. %s" % (LEVEL, UPGRADE))
        with Progress("reading your models") as progress:
            read_uploads([], [upload for model in self.models for upload in model.stored()], progress)
        while self.models and not self.manifest:
            try:
                if sum(len(model.order) for model in self.models) > MAX_FILES:
                    raise ClusterError("your models have more than %d files" % MAX_FILES, "bad_pack")
                owners, models = sending.check(nodes, self)["owners"], [model.entry() for model in self.models]
                self.manifest = json.dumps({"owners": owners, "models": models}, sort_keys=True).encode()
            except ClusterError as err:
                if err.code not in ("bad_pack", "forbidden"):
                    raise
                self.leave(1, str(err))

    def leave(self, count: int, why: str) -> None:
        for model in sorted(self.models, key=Model.size)[-count:]:
            tell("the model %s stays here, so each node must download it: %s" % (model.name, why))
            self.models.remove(model)

    def send(self, nodes: Any) -> None:
        uploads = sending.missing_from(nodes, self)
        sizes = {one.name: sum(other.size for other in uploads if other.name == one.name) for one in uploads}
        if uploads:
            lines = ["sending your models to the cluster, %s: %s" % (megabytes(sum(sizes.values())), largest_of(sizes))]
            sending.transfer(nodes, self, sorted(uploads, key=lambda one: -one.size), "sending your models", lines)
