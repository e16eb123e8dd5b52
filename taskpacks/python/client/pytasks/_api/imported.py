"""Tasks that a program has imported from an application. They call its installed pack, and send no code."""

from __future__ import annotations

import os
import re
import time
from typing import Any

from .._base import runtime
from .._base.text import clean_variable
from .._calls.locate import check_wrapper
from .._source import application
from .._transport.connection import is_temporary
from .._transport.nodes import Nodes
from .._values.failures import ClusterError
from .cluster import cluster as default_cluster
from .function import of_task
from .installed import InstalledTask

VARIABLE = "PYTASKS_APPLICATION"
ASK_AGAIN = 5  # how long the answer counts that a project is not installed, in seconds
INSTALL = "Run `pytasks pack install .` in the project's folder"

projects: dict[str, Any] = {}  # the result of application.find, by folder
checked: set[Any] = set()  # for check_wrapper
not_installed: dict[tuple[str, str], float] = {}  # when a cluster has said so, by its address and the pack


def file_of(task: Any) -> str:
    return runtime.original(task.fn).__globals__.get("__file__") or ""


def installed_type(task: Any) -> str:
    """Returns the type of a pytasks._api.task.Task in its application's pack, or "" if it belongs to none."""
    module = task.fn.__module__
    if task.type or module in ("__main__", "__mp_main__"):  # the tasks of the program's own file are a script
        return ""
    pack, name = pack_of(file_of(task))[0], task.name or task.fn.__name__
    return pack and application.type_name(pack, name if "." in name else "%s.%s" % (module, name))


def pack_of(file: str) -> tuple[str, bool]:
    """Returns the name of the application that a file belongs to, or "", and whether the user has said that it is one.
    The variable is for copies without a pyproject.toml, and for a pack that was installed under another name."""
    name: str = clean_variable(os.environ.get(VARIABLE, ""))
    if name and not re.fullmatch(r"\w+", name, re.ASCII):
        raise ValueError("%s=%.80r is not the name of a pack: see `pytasks pack ls`" % (VARIABLE, name))
    if not file or name:
        return name if file else "", True
    folder = file.rpartition(os.sep)[0]
    if folder not in projects:
        projects[folder] = application.find(file)
    project = projects[folder]
    return (project.name, bool(project.options.keys() - application.FOR_ALL_CODE)) if project else ("", False)


def client_of(task: Any, known: Any) -> Any:
    """Returns what calls a pytasks._api.task.Task. known is as for of_task."""
    return of_application(task, default_cluster, known) or of_task(task, default_cluster, known)


def of_application(task: Any, cluster: Any, known: Any) -> ApplicationTask | None:
    """Returns what calls a pytasks._api.task.Task, or None if it belongs to no application. known is as for of_task."""
    type = installed_type(task)
    if not type:
        return None
    if Nodes.eager is not None:
        Nodes.eager.locate(task)
    return known if isinstance(known, ApplicationTask) and known.type == type else ApplicationTask(cluster, type, task)


class ApplicationTask(InstalledTask):
    """A function with @task from an application.

    A project without options under [tool.pytasks] may never be installed: earlier releases have sent its tasks as
    scripts. So they remain scripts until the cluster has the project as an application."""

    def __init__(self, cluster: Any, type: str, definition: Any, options: dict[str, Any] | None = None) -> None:
        super().__init__(cluster, type, options)
        self.definition, self.pack_name = definition, type.partition(".")[0]
        self.is_declared = pack_of(file_of(definition))[1]
        self.script: Any = None  # the latest result of of_task

    def with_options(self, options: dict[str, Any]) -> ApplicationTask:
        return ApplicationTask(self.cluster, self.type, self.definition, options)

    def submit(self, /, *args: Any, **kwargs: Any) -> Any:
        try:
            chosen = self.choose()
        except ClusterError as err:
            if self.workflow() is not None:
                raise
            return self.not_submitted(err)  # as for a script
        return chosen.submit(*args, **kwargs)

    def map(self, /, *iterables: Any, **named: Any) -> Any:
        return self.choose().map(*iterables, **named)

    def choose(self) -> Any:
        """Returns the task of the installed pack, or that of a script."""
        if self.is_declared or Nodes.eager is not None or self.is_installed():
            check_wrapper(self.definition, checked)
            return super()
        self.script = of_task(self.definition, self.cluster, self.script)
        return self.script.with_options({**self.script._options, **self._options}) if self._options else self.script

    def is_installed(self) -> bool:
        key = self.cluster._queue.nodes.addresses[0], self.pack_name
        if key in not_installed and time.monotonic() - not_installed[key] < ASK_AGAIN:
            return False
        try:
            if self.cluster._pack(self.pack_name, max_age=0 if key in not_installed else None).is_application:
                not_installed.pop(key, None)
                return True
        except AttributeError:
            pass
        except ClusterError as err:
            if is_temporary(err):
                raise
        not_installed[key] = time.monotonic()
        return False

    def pack(self, outdated: Any = None, max_age: float | None = None) -> Any:
        try:
            pack = self.cluster._pack(self.pack_name, outdated, max_age)
            if not pack.has(self.type):  # a release with it may have been installed since
                pack = self.cluster._pack(self.pack_name, pack)
        except AttributeError:
            if Nodes.eager is not None:
                raise
            raise ClusterError(
                "%s belongs to an application, but the cluster has no pack %s. %s. If the pack has another name, set"
                " %s. In tests, use pytasks.testing." % (self.type, self.pack_name, INSTALL, VARIABLE),
                "unknown_type", 404,
            ) from None
        if not pack.has(self.type):
            raise ClusterError(
                "The installed release of %s has no task %s. %s. If that does not find the task, add its module to"
                " modules under [tool.pytasks]." % (self.pack_name, self.type, INSTALL), "unknown_type", 404,
            )
        return pack
