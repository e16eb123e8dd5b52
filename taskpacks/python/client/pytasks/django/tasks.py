# mypy: disable-error-code="import,misc"
"""A backend for django.tasks, which Django has since version 6.0:

    TASKS = {"default": {"BACKEND": "pytasks.django.tasks.Backend"}}

`pytasks pack install .` then gives the project's tasks to the cluster."""

from __future__ import annotations

import contextlib
import importlib
import re
import uuid
from datetime import datetime, timezone
from typing import Any, Dict, List, Mapping, Optional, Sequence

try:
    from django.tasks import Task, task_backends
except ModuleNotFoundError as err:
    if err.name not in ("django", "django.tasks"):
        raise
    raise ModuleNotFoundError("pytasks.django.tasks needs Django 6.0 or newer", name=err.name) from None
from django.core import checks
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.timezone import now

from .._adapter import TaskType, queue_tag
from .._transport.tracing import current_traceparent
from .._values.failures import ClusterError
from ._task_client import Client, NotInstalled, client_of
from ._task_results import TaskAborted, details_of, new_result, priority_of, result_of, to_arguments

__all__ = ["Backend", "NotInstalled", "TaskAborted"]

ID = re.compile(r"(?!\.+$)[A-Za-z0-9._:-]{1,128}")  # the cluster has no other ids
EARLIEST = datetime(1970, 1, 2, tzinfo=timezone.utc)

defined: Dict[str, Any] = {}  # the tasks that a Backend has seen in this process, by module_path


class Backend(BaseTaskBackend):
    """Runs tasks on a cluster. All OPTIONS are optional:

    ADDRESS             of the nodes, with commas between them; the default is PYTASKS_ADDR, the current cluster,
                        or this machine
    API_KEY             or USER and PASSWORD; the default is the login in the environment variables
    PACK                the pack to use if several have the same tasks
    WAIT                how long to keep trying while no node answers, in seconds
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._client: Optional[Client] = None

    @property
    def client(self) -> Client:
        if self._client is None:
            # In a worker, backends use its cluster with the token of the task, unless they name different clusters.
            addresses = {address_of(task_backends[alias]) for alias in aliases()}
            try:
                self._client = client_of(self.options, len(addresses) < 2 or not address_of(self))
            except (TypeError, ValueError) as err:
                raise InvalidTaskBackend("TASKS[%r]['OPTIONS']: %s" % (self.alias, err)) from None
        return self._client

    def check(self, **kwargs: Any) -> List[Any]:
        """Checks the OPTIONS. It sends no request, because most commands of manage.py run the checks."""
        try:
            self.client
        except InvalidTaskBackend as err:
            return [checks.Error(str(err), id="pytasks.E001")]
        return []

    def validate_task(self, task: Any) -> None:
        super().validate_task(task)
        if getattr(defined.get(task.module_path), "func", None) is not task.func:  # not for the copies of using()
            defined[task.module_path] = task

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Returns when a majority of the cluster has the task on disk. It raises NotInstalled if the cluster lacks
        the function, and pytasks.ClusterError if it refuses the task or does not answer."""
        self.validate_task(task)
        if task.backend != self.alias:  # refresh asks the backend of the task
            task = task.using(backend=self.alias)
        result = new_result(task, str(uuid.uuid4()), args, kwargs, now())
        known = self.client.find(task.module_path)
        try:
            self.client.submit(submission(result, known), known)
        except ClusterError as err:
            current = self.client.find(task.module_path, True) if 400 <= err.status < 500 else known
            if current == known:
                raise
            self.client.submit(submission(result, current), current)  # a new release has other parameters
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        id = str(result_id)
        record = self.client.record(id, with_args=True, is_latest=True) if ID.fullmatch(id) else None
        task = record and self._task_of(record["type"])
        if not record or not task:
            raise TaskResultDoesNotExist(result_id)
        same = [alias for alias in aliases() if address_of(task_backends[alias]) == address_of(self)]
        return result_of(task, record, [self.alias, *same])

    def _task_of(self, type_name: str) -> Any:
        """Returns the Task for a type, or None if the type belongs to another project, or is no task of Django."""
        pack, _, rest = type_name.partition(".")
        if self.client.pack not in ("", pack):
            return None
        for path in type_name, rest:
            if path in defined:
                return defined[path]
        for fresh in False, True:
            for path, found in self.client.types(fresh).items():
                for known in found:
                    if known.name == type_name:
                        return import_task(path, *known.meta["variable"])
        return None


def import_task(path: str, module: str, variable: str) -> Any:
    """Returns a task that this process has not used yet, or None if it lacks the code."""
    try:
        task = getattr(importlib.import_module(module), variable, None)
    except ModuleNotFoundError as err:
        if not (module + ".").startswith("%s." % err.name):
            raise
        return None
    return task if isinstance(task, Task) and task.module_path == path else None


def submission(result: Any, known: TaskType) -> Dict[str, Any]:
    """Returns the body of POST /task."""
    task = result.task
    fields = {
        "type": known.name, "id": result.id, "priority": priority_of(task.priority),
        "args": to_arguments(known.meta["call"], result.args, result.kwargs, details_of(result)),
        "tags": [queue_tag(task.queue_name)],
    }
    if known.meta.get("queues"):
        fields["where"] = known.meta["queues"].get(task.queue_name, {})
    if task.run_after is not None and task.run_after.year >= EARLIEST.year:
        fields["eta"] = max(task.run_after.astimezone(timezone.utc), EARLIEST).isoformat()
    traceparent = current_traceparent()
    return {**fields, "traceparent": traceparent} if traceparent else fields


def aliases() -> List[str]:
    """Returns the names in TASKS that have this backend."""
    found = []
    for alias in task_backends:
        with contextlib.suppress(InvalidTaskBackend):  # as in Django, it fails only for those who use it
            found += [alias] if isinstance(task_backends[alias], Backend) else []
    return found


def address_of(backend: Backend) -> str:
    return str(backend.options.get("ADDRESS") or "") if isinstance(backend.options, Mapping) else ""
