"""Schedules: tasks that the cluster runs at certain times."""

import json
from types import FunctionType
from typing import Any, Dict, Iterator, Optional
from urllib.parse import quote

from .._calls.future import TaskFuture
from .._calls.received import readable
from .._calls.inputs import refuse_in
from .._calls.submission import write_object
from .._values.plain import Tagged
from .installed import InstalledTask


class Schedules:
    """The schedules of a cluster. Each is a dict, as in GET /schedules.

        cluster.schedules.set("nightly", "0 3 * * *", cluster.shop.main.cleanup, {"days": 30})
        for schedule in cluster.schedules:
            print(schedule["name"], schedule["next_runs"])
    """

    def __init__(self, cluster: Any):
        self._cluster = cluster

    def set(
        self, name: str, cron: str, task: Any, args: Optional[Dict[str, Any]] = None, *,
        timezone: str = "UTC", missed: str = "one", overlap: str = "allow"
    ) -> Dict[str, Any]:
        """Creates a schedule, or replaces the one with this name.

        cron is "0 3 * * *", "@daily" or "@every 10m".
        task must be installed in the cluster. It can have options: cluster.shop.main.cleanup.options(timeout="5m").
        missed says what to do after the cluster was down: run the task once ("one"), not at all ("skip"), or once for
        each missed time ("all").
        overlap says what to do if the previous task is unfinished: start another one ("allow"), do nothing ("forbid"),
        or start another one and cancel the previous one ("replace").
        """
        if isinstance(task, FunctionType) and hasattr(task, "options"):  # it may be from an application
            task = task.options()
        task = getattr(task, "_task", task)
        if not isinstance(task, InstalledTask):
            raise TypeError("a schedule needs a task that is installed in the cluster, such as cluster.shop.main.cleanup")
        for option in [*task.step_options, *task.map_options, *filter(task._options.get, ("folder", "data"))]:
            raise TypeError("the task of a schedule cannot have the option %s" % option)
        body = {"name": name, "cron": cron, "timezone": timezone, "missed": missed, "overlap": overlap}
        members = {key: json.dumps(value) for key, value in body.items()}
        request = task.describe((), args or {})
        refuse_in("a schedule", request)
        request.wait_for_values(task.cluster._queue.nodes)
        return self._request("POST", "", write_object({**members, "task": request.as_json()}))

    def __iter__(self) -> Iterator[Dict[str, Any]]:
        return iter(self._request("GET", "")["schedules"])

    def __getitem__(self, name: str) -> Dict[str, Any]:
        return self._request("GET", name)

    def remove(self, name: str) -> None:
        """Removes a schedule. Its tasks continue."""
        self._request("DELETE", name)

    def pause(self, name: str) -> Dict[str, Any]:
        """Pauses a schedule."""
        return self._request("POST", name, "", "/pause")

    def resume(self, name: str) -> Dict[str, Any]:
        """Resumes a schedule that is paused."""
        return self._request("POST", name, "", "/resume")

    def run(self, name: str) -> TaskFuture:
        """Runs the task of a schedule now. Returns a TaskFuture."""
        return self._cluster.task(self._request("POST", name, "", "/run")["id"])

    def _request(self, method, name, body=None, action=""):
        path = "/schedules" + ("/" + quote(name, safe="") if name else "") + action
        answer = self._cluster._queue.nodes.request(method, path, None if body is None else body.encode())
        return readable(dict(answer)) if type(answer) is Tagged else answer


Schedules.__module__ = "pytasks"
