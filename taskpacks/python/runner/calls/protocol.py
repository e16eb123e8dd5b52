"""Reads requests and writes frames, for both kinds of workers."""

from __future__ import annotations

import json
import os

from pytasks import Call
from pytasks._base.json_text import JSONError
from pytasks._values.plain import decode_request, to_json

from ..base.errors import ArgumentError, PackError, ResultError, describe_error
from ..values.params import call_task

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, AsyncGenerator, Callable, Generator

    from ..values.results import Results

MAX_PROGRESS_DATA = 64 << 10  # in bytes of JSON
YIELDED = '{"yielded":true}'  # the answer of a generator
decode_json = json.JSONDecoder().raw_decode  # json.loads also looks for other encodings and for spaces


def read_request(frame: bytes) -> Any:
    if frame.startswith(b'{"id":'):  # it has no files
        return decode_json(frame.decode("utf-8", "surrogatepass"))[0]
    return decode_request(frame)


def call_of(request: dict[str, Any]) -> Call:
    parent, traceparent = request.get("parent", ""), request.get("traceparent", "")
    return Call(request["id"], request["attempt"], request["node"], parent, traceparent, request["task"])


def is_adapter(task: object) -> bool:
    """Reports whether a task belongs to a library such as Celery, which reads and writes the JSON itself."""
    return bool(getattr(task, "is_adapter", False))


def find_task(pack: Any, name: str) -> Any:
    if name not in pack.tasks:
        pack.import_late_tasks()
    if name not in pack.tasks:
        raise PackError("the pack on this node has no task %s" % name)
    return pack.tasks[name]


def start_task(task: Any, values: dict[str, Any], has_tags: bool, results: Results) -> Any:
    """Calls the function of a task. It may return a generator or a coroutine."""
    return task.run_raw(values) if is_adapter(task) else call_task(task, values, has_tags, results)


def send_items(generator: Generator[Any, None, None], send: Callable[[Any], None]) -> None:
    """Sends what a generator yields. The node keeps the items, so that this process needs no memory for them."""
    try:
        for item in generator:
            send(item)
    except BaseException as err:
        if getattr(generator, "gi_frame") is not None:
            generator.throw(err)  # as if the yield had raised it, so that the generator can clean up
        raise


async def send_async_items(generator: AsyncGenerator[Any, None], send: Callable[[Any], None]) -> None:
    try:
        async for item in generator:
            send(item)
    except BaseException as err:
        if getattr(generator, "ag_frame") is not None:
            await generator.athrow(err)
        raise


def result_frame(task: Any, result: Any, encode: Callable[[Any], str]) -> str:
    return '{"result":%s}' % (result if is_adapter(task) else "null" if task.ignore_result else encode(result))


def error_frame(pack: Any, err: BaseException, task: Any = None) -> str:
    """Describes the exception of a task. Without a task, another attempt would not help."""
    described = getattr(err, "_pytasks_frame", None)  # from an adapter
    if described is None:
        is_permanent = task is None or not is_adapter(task) and task.is_permanent(err)
        described = dict(describe_error(pack, err, "the task"), permanent=is_permanent)
        if task is None or isinstance(err, (ArgumentError, ResultError)):  # the task's code knows nothing of it
            described["aborted"] = True
    return str(to_json({"error": described}))


def progress_frame(fraction: float, text: str, data: Any) -> str:
    size = 0 if data is None else len(to_json(data))
    if size > MAX_PROGRESS_DATA:
        raise ValueError("the progress data has %d bytes as JSON, but the limit is %d" % (size, MAX_PROGRESS_DATA))
    return str(to_json({"progress": [fraction, text, data] if size else [fraction, text]}))


def simplify_path(path: os.PathLike[str], folder: str | None) -> str:
    """Converts a Path to a string. If only this task can see the file, its path is useless to the caller. The author
    probably meant to return the file itself, so this raises an error that says how. folder is that of the call."""
    if folder and os.path.isfile(path):
        folders = os.path.dirname(os.path.realpath(folder)) + os.sep  # all folders of the task
        if os.path.realpath(path).startswith(folders):
            raise JSONError("is the path of a file that only this task can see: use pytasks.File(%r)" % str(path))
    return str(path)
