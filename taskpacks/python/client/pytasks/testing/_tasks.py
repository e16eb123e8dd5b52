"""Finds the code of a task type among what the test has imported."""

from __future__ import annotations

import importlib
import inspect
import os
from typing import Any, Callable

from .._api.imported import installed_type, pack_of
from .._api.installed import Description, Name, Pack
from .._api.task import Task, task_of
from .._base import runtime
from .._calls.locate import check_wrapper
from .._program.script import CELLS, pack_name
from .._source import exact_default
from .._values.failures import ClusterError
from ._types import annotations_of, schema_of_fields
from ._worker import Code

RELEASE = "eager+"  # the releases of scripts begin with it


def file_of(task: Task) -> str:
    file: str | None = runtime.original(task.fn).__globals__.get("__file__")
    return os.path.abspath(file) if file and os.path.isfile(file) else ""


def type_of(task: Task) -> str:
    """Returns the type that a task has when a program calls it on a cluster."""
    return str(task.type or installed_type(task) or script_type(task))


def script_type(task: Task) -> str:
    if task.name and "." in task.name:
        return str(task.name)
    return "%s.main.%s" % (pack_name(file_of(task)) if file_of(task) else CELLS, task.name or task.fn.__name__)


def is_named(task: Task, type: str) -> bool:
    """Reports whether a task has this type. A file may also be installed as a part of its folder."""
    module, _, name = type.rpartition(".")
    if type in (type_of(task), script_type(task)):
        return True
    if task.type or name != (task.name or task.fn.__name__):
        return False
    path = os.sep + module.replace(".", os.sep)
    return file_of(task).endswith((path + ".py", os.path.join(path, "__init__.py")))


def is_exact_by_default(task: Task) -> bool:
    file = file_of(task)
    files = exact_default.files_for(os.path.dirname(file) or os.getcwd())
    return exact_default.is_exact({**files, "script": exact_default.read_file(file)}.get, "script")


class Tasks:
    """The task types of one eager mode."""

    def __init__(self) -> None:
        self.codes: dict[Any, Code] = {}  # by function
        self.releases: dict[str, Task] = {}  # the types of two scripts may be equal, so each task gets a release
        self.located: dict[str, Task] = {}  # by type
        self.defined: dict[str, Code] = {}  # by type
        self.checked: set[Task] = set()  # for check_wrapper

    def locate(self, task: Task) -> tuple[str, str]:
        """Takes the place of _calls.locate.locate, which would collect the files to send."""
        type = type_of(task)
        is_script = not task.type and not installed_type(task) and "." not in (task.name or "")
        if is_script and "<locals>" in task.fn.__qualname__:
            raise ValueError(
                "task %s is defined inside another function, where the cluster cannot find it:"
                " define it at the top level of its file" % task.fn.__qualname__
            )
        check_wrapper(task, self.checked)
        release = "%s%x" % (RELEASE, id(task.fn))
        self.located[type] = self.releases[release] = task
        return type, release

    def code_of(self, task: Task, type: str = "") -> Code:
        if task.fn not in self.codes:
            self.codes[task.fn] = Code(type or type_of(task), task, task.is_exact(is_exact_by_default(task)))
        return self.codes[task.fn]

    def define(self, type: str, function: Callable[..., Any]) -> None:
        if not isinstance(type, str) or "." not in type:
            raise ValueError('%r is not the type of a task, such as "shop.main.pay"' % (type,))
        if not inspect.isfunction(function):
            raise TypeError("define needs a function, whose parameters say which arguments fit, not %r" % (function,))
        task = task_of(function) or Task(function, {})
        self.defined[type] = Code(type, task, task.is_exact(False))

    def imported(self) -> list[Task]:
        worker = getattr(getattr(runtime.runtime, "outer", runtime.runtime), "pack", None)  # in `pytasks pack test`
        installed = [getattr(task, "definition", None) for task in worker.tasks.values()] if worker else []
        return [*self.located.values(), *reversed(list(runtime.tasks.values())), *filter(None, installed)]

    def find(self, type: str, release: str = "") -> Code:
        """Returns the code of a type. It imports the module that the type names, if need be."""
        if type in self.defined:
            return self.defined[type]
        task = self.releases.get(release) or self.located.get(type) or self.search(type)
        pack, _, rest = type.partition(".")
        modules = [type.rpartition(".")[0]]
        # The modules of this project need not begin with the name of its pack.
        if pack_of(os.path.join(os.getcwd(), exact_default.PROJECT))[0] == pack:
            modules.append(rest.rpartition(".")[0])
        for module in filter(None, modules):
            if task is None:
                import_if_there(module)
                task = self.search(type)
        if task is None:
            raise ClusterError(
                "pytasks.testing has no code for %s. Import the module of the task, or give it a stand-in with"
                " define(%r, function)." % (type, type), "unknown_type", 404,
            )
        self.located.setdefault(type, task)
        return self.code_of(task, type)

    def search(self, type: str) -> Task | None:
        return next((task for task in self.imported() if is_named(task, type)), None)

    def resolve(self, task: Any) -> Code:
        """Returns the code that runs for a function with @task, a task of the cluster, or a type."""
        if isinstance(task, Name):
            return self.find(task._task.type)
        definition = task_of(task)
        if definition is not None:
            return self.defined.get(type_of(definition)) or self.code_of(definition)
        if not isinstance(task, str):
            raise TypeError('%r is not a function with @task, or a type such as "shop.main.pay"' % (task,))
        return self.find(task)


def import_if_there(module: str) -> None:
    try:
        importlib.import_module(module)
    except ModuleNotFoundError as err:
        if not (module + ".").startswith("%s." % err.name):
            raise


class EagerPack(Pack):
    """A pack that describes each task when it is first called."""

    def __init__(self, tasks: Tasks, name: str) -> None:
        super().__init__({"name": name, "tasks": []})
        self.source = tasks

    def has(self, type: str) -> bool:
        return self.find(type) is not None

    def find(self, type: str) -> Description:
        code = self.source.find(type)
        return Description(self, {
            "type": type, "doc": code.doc, "exact": code.exact, "schema": schema_of_fields(code.params),
            "annotations": annotations_of(code.params),
        })
