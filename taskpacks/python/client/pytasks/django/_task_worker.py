# mypy: disable-error-code="import"
"""Runs a Django task in a worker, with the signals and the context that Django's own backend gives it."""

from __future__ import annotations

import inspect
import json
from traceback import format_exc
from typing import Any, Callable, Dict, List, NoReturn

from asgiref.sync import sync_to_async
from django.tasks.base import TaskContext, TaskError, TaskResultStatus
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json
from django.utils.timezone import now

from .._base import runtime
from .._base.errors import TaskStopped
from ._task_client import client_of
from ._task_results import CLASS_PATH, class_path, encode, result_of, update


class Failed(Exception):
    """Carries the error frame of a task to the worker."""

    def __init__(self, frame: Dict[str, Any]) -> None:
        self._pytasks_frame = frame


class Attempt:
    """One run of a task. describe returns the error frame for an exception."""

    def __init__(
        self, task: Any, arguments: Dict[str, Any], aliases: List[str],
        describe: Callable[[BaseException], Dict[str, Any]],
    ) -> None:
        self.describe = describe
        self.result = result_of(task, running_record(arguments), aliases)
        self.sender = type(self.result.task.get_backend())

    def run(self) -> Any:
        """Returns the result as JSON, or a coroutine that does so. The worker's event loop runs that, because it can
        cancel it, unlike the loop of Task.call."""
        result, task = self.result, self.result.task
        try:
            task_started.send(self.sender, task_result=result)
            args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args
            if inspect.iscoroutinefunction(task.func):
                return self.run_async(args)
            text = self.accept(task.call(*args, **result.kwargs))
        except BaseException as err:
            self.report(err, format_exc())
            self.leave(err)
        self.finish(TaskResultStatus.SUCCESSFUL)
        return text

    async def run_async(self, args: List[Any]) -> str:
        try:
            text = self.accept(await self.result.task.acall(*args, **self.result.kwargs))
        except BaseException as err:
            await sync_to_async(self.report)(err, format_exc())  # receivers may use the database
            self.leave(err)
        await sync_to_async(self.finish)(TaskResultStatus.SUCCESSFUL)
        return text

    def accept(self, value: Any) -> str:
        value = normalize_json(value)
        text = json.dumps(encode(value), separators=(",", ":"))
        update(self.result, _return_value=value)
        return text

    def report(self, err: BaseException, traceback: str) -> None:
        """Call it while err is being handled, because Django's receiver logs sys.exc_info()."""
        self.result.errors.append(TaskError(exception_class_path=class_path(type(err)), traceback=traceback))
        self.finish(TaskResultStatus.FAILED)

    def finish(self, status: Any) -> None:
        """Sends task_finished. Django logs the exception of a receiver, which does not change the outcome."""
        update(self.result, status=status, finished_at=now())
        task_finished.send_robust(self.sender, task_result=self.result)

    def leave(self, err: BaseException) -> NoReturn:
        if isinstance(err, TaskStopped):
            raise err
        frame = self.describe(err)
        frame.pop("retry", None)
        exception = frame.get("exception") or {"classes": [frame["type"]], "args": [frame["message"]]}
        frame["exception"] = {**exception, CLASS_PATH: class_path(type(err))}
        raise Failed(frame) from err


def running_record(arguments: Dict[str, Any]) -> Dict[str, Any]:
    """Returns the record of the running task. The first attempt needs no request for it."""
    call, start = runtime.current(), now().astimezone().isoformat()
    stored = None
    if call.attempt > 1:
        stored = client_of({}, True).record(call.id, is_latest=True)
    return {
        "created_at": start, **(stored or {}), "id": call.id, "args": arguments, "status": "STARTED",
        "attempt": call.attempt, "node": call.node, "started_at": start,
    }
