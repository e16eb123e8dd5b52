"""Turns the functions with @django.tasks.task into the tasks of a pack. The module pytasks.django.tasks runs them."""

from __future__ import annotations

import importlib
import os
import re
import sys
from functools import partial
from typing import Any, Dict, Iterator, List, Tuple

from pytasks._source.exact_default import read_file

from ..base.errors import PackError, describe_error

BACKEND = "pytasks.django.tasks"
# An import of the decorator, or of a module that has it.
IMPORTS_TASK = re.compile(
    rb"^[ \t]*(?:from django\.tasks(?:\.base)? import (?:\([^)]*|[^\n]*)\btask\b"
    rb"|import django\.tasks\b|from django import (?:\([^)]*|[^\n]*)\btasks\b)", re.MULTILINE,
)
OTHER_CODE = re.compile(r"tests?|migrations|test_.*|.*_tests?|conftest|setup|manage|__main__|__pycache__|node_modules")
OTHER_FOLDERS = ("docs", "examples", "scripts", "build")  # unless they are packages


def load(pack: Any) -> None:
    """Adds the tasks of a Django project to a runner.Application, if its setting TASKS has the backend."""
    aliases = find_aliases()
    if not aliases:
        return
    from pytasks import _adapter

    backends = importlib.import_module("django.tasks").task_backends
    problems = [problem.msg for alias in aliases for problem in backends[alias].check() if problem.is_serious()]
    if problems:
        raise PackError("; ".join(problems))
    try:
        queues = _adapter.queue_labels(pack.options)
    except ValueError as err:
        raise PackError(str(err)) from None
    for name in task_modules(pack):
        importlib.import_module(name)
    tasks = [DjangoTask(pack, task, variable, aliases, queues) for task, variable in find_tasks()]
    for task in tasks:
        if pack.tasks.setdefault(task.name, task) is not task:
            raise PackError("two tasks are named %s: rename one" % task.name)
    if pack.describing:
        pack.warnings += priority_warnings(tasks)
        names = [backends[alias].queues for alias in aliases]
        if all(names) and "celery" not in pack.options:
            pack.warnings += [
                "the option queues has %s, but QUEUES in the setting TASKS does not" % name
                for name in sorted(set(queues).difference(*names))
            ]


def find_aliases() -> List[str]:
    configured = getattr(importlib.import_module("django.conf").settings, "TASKS", None)
    if not isinstance(configured, dict):
        return []
    paths = [str(params.get("BACKEND")) for params in configured.values() if isinstance(params, dict)]
    if all(path.startswith("django.") for path in paths):
        return []
    try:
        backend = importlib.import_module(BACKEND)  # any other path may be a subclass
    except ModuleNotFoundError as err:
        if any(path.startswith(BACKEND) for path in paths):
            raise PackError(str(err)) from None
        return []
    return list(backend.aliases())


def task_modules(pack: Any) -> List[str]:
    """Returns the modules that may define tasks. Django has no rule for where these are."""
    names: Dict[str, str] = {}  # by file
    for app in importlib.import_module("django.apps").apps.get_app_configs():
        is_own = (os.path.realpath(app.path) + os.sep).startswith(os.path.realpath(pack.modules.folder) + os.sep)
        single = [(app.name + ".tasks", os.path.join(app.path, "tasks.py"))]
        for name, file in single + list(modules_in(os.path.join(app.path, "tasks"), app.name + ".tasks.")):
            # The project may get the decorator from a module of its own.
            if matches(file, re.compile(rb"^@.*task", re.MULTILINE)) if is_own else matches(file, IMPORTS_TASK):
                names[os.path.realpath(file)] = name
    # A file must get only one name, even if one root contains another.
    for root in sorted(pack.modules.roots, key=len, reverse=True):
        for name, file in modules_in(root, ""):
            if matches(file, IMPORTS_TASK):
                names.setdefault(os.path.realpath(file), name)
    wanted, files = {os.path.basename(file) for file in names}, [str(scope.get("__file__")) for _, scope in scopes()]
    loaded = {os.path.realpath(file) for file in files if os.path.basename(file) in wanted}
    return [name for file, name in names.items() if file not in loaded]


def modules_in(folder: str, prefix: str) -> Iterator[Tuple[str, str]]:
    """Yields the name and the file of each module below a folder, except for tests and tools."""
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name) if os.path.isdir(folder) else ():
        stem, extension = os.path.splitext(entry.name)
        if not stem.isidentifier() or OTHER_CODE.fullmatch(stem):
            continue
        if extension == ".py" and (prefix or stem != "__init__"):
            yield prefix[:-1] if stem == "__init__" else prefix + stem, entry.path
        elif not extension and (stem not in OTHER_FOLDERS or os.path.isfile(os.path.join(entry.path, "__init__.py"))):
            yield from modules_in(entry.path, prefix + stem + ".")


def matches(file: str, pattern: re.Pattern[bytes]) -> bool:
    return bool(pattern.search(read_file(file) or b""))


def scopes() -> List[Tuple[str, Dict[str, Any]]]:
    """Returns the name and the variables of each loaded module. It does not wake lazy modules."""
    modules = [item for item in list(sys.modules.items()) if issubclass(type(item[1]), type(sys))]
    return [(name, object.__getattribute__(module, "__dict__")) for name, module in modules]


def find_tasks() -> List[Tuple[Any, List[str]]]:
    """Returns each task, with the module and the name of its variable. It includes those of other backends, because
    using(backend=...) can send them here."""
    task_class = importlib.import_module("django.tasks").Task
    found: Dict[str, Tuple[Any, List[str]]] = {}
    for module, scope in scopes():
        for name, task in list(scope.items()):
            if not issubclass(type(task), task_class):  # isinstance would evaluate lazy objects
                continue
            path = task.module_path
            other = found.setdefault(path, (task, [module, name]))[0]
            if other.func is not task.func or other.takes_context != task.takes_context:
                raise PackError("two tasks are named %s: give each a function of its own" % path)
            if path == module + "." + name:  # the others are imports, or copies from using()
                found[path] = task, [module, name]
    return [found[path] for path in sorted(found)]


def priority_warnings(tasks: List[DjangoTask]) -> List[str]:
    from pytasks.django._task_results import priority_of

    steps: Dict[int, List[str]] = {}
    for priority in sorted({int(task.task.priority) for task in tasks}):
        steps.setdefault(priority_of(priority), []).append(str(priority))
    return [
        "tasks with the priorities %s start in the order of their arrival, because the cluster has ten priorities:"
        " use -100, -50, -25, -10, -1, 0, 1, 10, 50 and 100" % " and ".join(same)
        for same in steps.values() if len(same) > 1
    ]


class DjangoTask:
    """A task of the project."""

    is_adapter = True

    def __init__(self, pack: Any, task: Any, variable: List[str], aliases: List[str], queues: Dict[str, Any]) -> None:
        self.pack, self.task, self.variable, self.queues = pack, task, variable, queues
        self.aliases = sorted(aliases, key=lambda alias: bool(alias != task.backend))  # its own one first
        self.name: str = pack.type_name(task.module_path)

    def spec(self) -> Dict[str, Any]:
        from pytasks import _adapter
        from pytasks.django._task_results import KEY, call_of, priority_of

        task, call = self.task, call_of(self.task)
        optional: Dict[str, Any] = {
            "doc": _adapter.summary_of(task.func), "where": self.queues.get(task.queue_name), **self.pack.defaults(),
        }
        spec = {
            "name": self.name, "params": list(_adapter.params_of(call, KEY)), "priority": priority_of(task.priority),
            # Django's tasks have no time limit, and do not expect to run twice.
            "release": "latest", "timeout": _adapter.NO_TIME_LIMIT * 10**9, "retry_on": [],
            "meta": {"django": task.module_path, "variable": self.variable, "call": call, "queues": self.queues},
        }
        return {**spec, **{field: value for field, value in optional.items() if value}}

    def run_raw(self, arguments: Dict[str, Any]) -> Any:
        from pytasks.django._task_worker import Attempt

        describe = partial(describe_error, self.pack, whose="the task")
        return Attempt(self.task, arguments, self.aliases, describe).run()
