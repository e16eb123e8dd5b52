"""The calls and files of an eager mode, and the part of the API through which futures read them."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
import types
import weakref
from typing import Any, NoReturn
from urllib.parse import parse_qsl, unquote

from .._calls.future import FINAL, TaskFuture
from .._transport.checks import sha256_of
from .._transport.nodes import Nodes
from .._values.failures import ClusterError
from .._values.files import place_in
from .._values.plain import decode_with_files


class RecordedCall:
    """A call in eager mode.

    id and type are those of the task, and parent is the id of the task that has made the call, or None. options are
    those of the call as the API gets them: durations are seconds, and max_attempts is in retry. status is PENDING,
    STARTED, SUCCESS, FAILURE or REVOKED, and attempts says how often the code has started. raised is the latest
    exception of the code, as it was raised, or None."""

    def __init__(self, api: API, id: str, type: str, args: str, options: dict[str, Any], code: Any) -> None:
        self.id, self.type, self.options = id, type, options
        self.status, self.attempts = "PENDING", 0
        self.parent: str | None = None
        self.raised: BaseException | None = None
        self._api, self._args, self._code = api, args, code
        self._trace, self._reason, self._result = "", "", "null"
        self._generation = 0  # how many ancestors it has
        self._error: dict[str, Any] | None = None
        self._progress: dict[str, Any] | None = None
        self._items: list[str] | None = None  # the JSON of what a generator has yielded
        self._saved: tuple[str, list[str]] | None = None  # the JSON of its checkpoint, and the items until then
        self._futures: list[TaskFuture] = []  # that wait for it

    def __repr__(self) -> str:
        return "<call %s(%s) %s>" % (self.type, ", ".join("%s=%.60r" % pair for pair in self.args.items()), self.status)

    @property
    def args(self) -> dict[str, Any]:
        """The arguments by name, as they were when the call was made."""
        return self._future().args

    def result(self) -> Any:
        """Returns the result as a caller gets it, or raises its TaskFailed."""
        return self._future().result()

    def exception(self) -> BaseException | None:
        """Returns the TaskFailed that a caller gets, or None."""
        error: BaseException | None = self._future().exception()
        return error

    def _future(self) -> TaskFuture:
        future: TaskFuture = self._api.node.future_of(self)
        return future

    def _as_json(self) -> bytes:
        """Returns the task as GET /task/:id describes it."""
        known = {
            "id": self.id, "type": self.type, "status": self.status, "attempt": self.attempts, "parent": self.parent,
            "reason": self._reason, "error": self._error, "progress": self._progress, "traceparent": self._trace,
            "tags": self.options.get("tags"), "readers": self.options.get("readers"),
        }
        text = json.dumps({key: value for key, value in known.items() if value or key == "attempt"})
        return ('%s,"args":%s,"result":%s}' % (text[:-1], self._args, self._result)).encode()


class Files:
    """The files in arguments and results. They last as long as this object, so results can be read after the test."""

    def __init__(self) -> None:
        self.paths: dict[str, str] = {}  # by SHA-256
        self.folder = ""

    def new_folder(self) -> str:
        if not self.folder:
            self.folder = tempfile.mkdtemp(prefix="pytasks-eager-")
            weakref.finalize(self, shutil.rmtree, self.folder, ignore_errors=True)
        return tempfile.mkdtemp(dir=self.folder)

    def upload(self, file: Any) -> dict[str, Any]:
        path = file.save(os.path.join(self.new_folder(), "content"))
        with open(path, "rb") as content:
            file.sha256, file.size = sha256_of(iter(lambda: content.read(1 << 20), b"")), os.path.getsize(path)
        self.paths[file.sha256] = path
        return dict(file._as_json())

    def decode(self, text: str) -> Any:
        """Returns the value of some JSON, with a new copy of each file in it."""
        value, files = decode_with_files(text, self.has)
        for file in files:
            file._path = shutil.copyfile(self.paths[file.sha256], place_in(self.new_folder(), file.name))
        return value

    def has(self, value: dict[str, Any]) -> bool:
        return isinstance(value.get("$file"), str) and value["$file"] in self.paths


def refuse(method: str, path: str) -> NoReturn:
    """Raises the error for a request that only a cluster can answer."""
    if path.endswith("/logs") or "/logs?" in path:
        raise ClusterError("pytasks.testing keeps no logs: tasks print to the output of the test.", "eager", 400)
    if "fields=meta" in path or (method, path) == ("POST", "/task"):  # only Celery's transport sends these
        raise ClusterError("pytasks.testing cannot run Celery's tasks: set task_always_eager in tests.", "eager", 400)
    what = {"workflows": "run workflows", "schedules": "use schedules", "events": "follow events"}.get(
        re.split("[/?]", path)[1], "send %s %s to a cluster" % (method, path.partition("?")[0])
    )
    raise ClusterError(
        "pytasks.testing cannot %s. Test that with `with pytasks.local():`, which starts a real node." % what,
        "eager", 400,
    )


class API(Nodes):
    """Answers the requests of futures, without a connection."""

    def __init__(self, node: Any) -> None:
        super().__init__(["pytasks.testing:"])
        self.node, self.files, self.has_tags = node, Files(), True

    def page_of(self, id: str) -> str:
        return ""

    def keep_token_valid(self) -> None:
        """There is no token."""

    def upload(self, file: Any) -> dict[str, Any]:
        return self.files.upload(file)

    def download(self, file: Any, task: object, to: str | memoryview) -> None:
        if isinstance(to, str):
            shutil.copyfile(self.files.paths[file.sha256], to)
            return
        with open(self.files.paths[file.sha256], "rb") as content:
            content.readinto(to)

    def request(self, method: str, path: str, *args: Any, **options: Any) -> Any:
        return self.decode(self.read(method, path))

    def read(self, method: str, path: str, *args: Any, **options: Any) -> bytes:
        route, _, query = path.partition("?")
        if (method, route) == ("GET", "/task"):
            return self.listing(dict(parse_qsl(query)))
        if method == "GET" and re.fullmatch("/task/[^/]+", route):
            return self.record(route)._as_json()
        if method == "POST" and re.fullmatch("/task/[^/]+/cancel", route):
            if self.record(route).status in FINAL:
                raise ClusterError("The task has already finished.", "finished", 409)
            self.node.finish(self.record(route), "REVOKED", "cancelled")
            return b"{}"
        refuse(method, path)

    def open(self, method: str, path: str, *args: Any, **options: Any) -> Any:
        if not re.fullmatch(r"/task/[^/]+/items\?follow=1", path):
            refuse(method, path)
        record = self.record(path)
        record._future().exception()  # runs it, if it was held back
        if record._items is None:
            raise ClusterError("This task did not return a list.", "no_items", 409)
        lines = ['{"attempt":%d}' % record.attempts, *('{"item":%s}' % item for item in record._items)]
        lines.append('{"status":"%s"}' % record.status)
        return types.SimpleNamespace(lines=lambda: [[line.encode() for line in lines]], close=lambda: None)

    def record(self, path: str) -> RecordedCall:
        id = unquote(path.split("/")[2])
        record: RecordedCall | None = self.node.records.get(id)
        if record is None:
            raise ClusterError("There is no task with the id %s." % id, "not_found", 404)
        return record

    def listing(self, filters: dict[str, str]) -> bytes:
        def matches(record: RecordedCall) -> bool:
            type = filters.get("type", "*")
            return (
                (record.type.startswith(type[:-1]) if type.endswith("*") else record.type == type)
                and record.status in filters.get("status", record.status).upper().split(",")
                and filters.get("parent", record.parent) == record.parent
                and ("tag" not in filters or filters["tag"] in record.options.get("tags", ()))
                and record.id.startswith(filters.get("id", ""))
            )

        found = filter(matches, reversed(list(self.node.records.values())))
        return b'{"items":[%s]}' % b",".join(record._as_json() for record in found)
