"""Keeps the checkpoint of a call in eager mode from one attempt to the next."""

from __future__ import annotations

import importlib
from concurrent.futures import Future
from typing import Any

from .._base import runtime
from .._values.plain import decode_with_files

checkpoints, values = (
    importlib.import_module("pytasks._runner.calls." + name) for name in ("checkpoints", "checkpoint_values")
)


class Checkpoints(checkpoints.Checkpoints):  # type: ignore[name-defined,misc]
    """The checkpoints of one attempt."""

    def __init__(self, record: Any, files: Any) -> None:
        super().__init__(record._code, list(runtime.tasks.values()), record._saved is not None)
        self.record, self.files, self.first = record, files, record._saved

    def fetch(self) -> Any:
        text, items = self.first
        if items and text != "null":
            yielded = self.record._items or []
            self.record._items = yielded + items[len(yielded):]
        tree, files = decode_with_files(text, self.files.has)
        for file in files:
            file._path = self.files.copy_of(file)
        return tree

    def store(self, state: object, continues: bool) -> Future[bytes]:
        self.record._saved = values.write(state, self.inline, "", self.files.upload), list(self.record._items or ())
        future: Future[bytes] = Future()
        future.set_result(b"{}")
        return future
