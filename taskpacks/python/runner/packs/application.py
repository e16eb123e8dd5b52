"""Imports an application: an ordinary project whose modules keep their real names. See taskpacks.Application."""

from __future__ import annotations

import json
import os
import sys

from pytasks._base import stdlib
from pytasks._source import application

from ..base import modules
from ..base.errors import PackError
from ..checks.project_copy import ProjectCopy
from .pack import Pack, Task

ADAPTERS = __name__.partition(".")[0] + ".adapters."

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Optional


class ProjectModules(modules.Modules):
    """Leaves it to Python to find the modules."""

    def install(self) -> None:
        sys.path[:0] = self.roots
        sys.path.append(os.path.join(self.folder, application.FOLDER))  # for importlib.metadata


class Application(Pack):
    """A project with functions that have @task, or with the tasks of an adapter."""

    shown_folder = ""

    def __init__(self, folder: str, name: str, options: str, describing: bool) -> None:
        super().__init__(folder, name)
        self.options: Dict[str, Any] = json.loads(options)
        self.describing = describing  # the process ends after the import, and runs no task
        self.modules = ProjectModules(folder, name)
        self.modules.roots = [os.path.normpath(os.path.join(folder, path)) for path in self.options["path"]]
        self.home = folder  # the working directory of the import; see link_files
        self.copy = ""  # the top of the folder that link_files has made
        self.dotted: Dict[str, str] = {}  # by task type
        application.running = application.Project(name, folder, self.options)

    def type_name(self, dotted: str) -> str:
        """Returns the task type for the name that a task has in the project, and reserves it."""
        name = application.type_name(self.name, dotted)
        if self.dotted.setdefault(name, dotted) != dotted:
            raise PackError("the tasks %s and %s would both be named %s: rename one, or give the pack another name" % (
                self.dotted[name], dotted, name
            ))
        return name

    def name_task(self, fn: Callable[..., Any], name: Optional[str]) -> str:
        return self.type_name(name if name and "." in name else "%s.%s" % (fn.__module__, name or fn.__name__))

    def defaults(self) -> Dict[str, Any]:
        return {"concurrency": self.options["concurrency"]} if "concurrency" in self.options else {}

    def read_codes(self) -> Dict[str, str]:
        return {}  # frameworks load settings, templates and plugins by name, so each file may matter

    def prepare(self, settings: object, task: object = None) -> None:
        """Gives the tasks of adapters the working directory that their own workers have."""
        if getattr(task, "is_adapter", False):
            os.chdir(self.home)

    def watch_copy(self) -> ProjectCopy:
        return ProjectCopy(self.copy, self.home, self.folder)

    def import_late_tasks(self) -> None:
        """Has nothing to do, because all modules with tasks are imported at the start."""

    def load(self, warn: bool = False) -> None:
        self.check_names()
        start = os.getcwd()
        self.copy = os.path.join(start, self.name)
        self.home = self.link_files(self.copy)
        os.chdir(self.home)
        self.share_path()
        argv = sys.argv  # multiprocessing needs ours later
        if "celery" in self.options:  # settings look here to tell a worker from a web server
            sys.argv = ["celery", "-A", self.options["celery"], "worker"]
        try:
            self.import_tasks()
        finally:
            sys.argv = argv
            os.chdir(start)
        self.is_loaded = True
        warnings = [task.find_wrapper(warn) for task in list(self.tasks.values()) if isinstance(task, Task)]
        self.warnings += filter(None, warnings)

    def share_path(self) -> None:
        """Lets the Python programs that tasks start, such as manage.py, import pytasks and the project."""
        client = os.path.dirname(os.path.dirname(application.__file__))
        paths = [path for path in (client, *self.modules.roots) if os.pathsep not in path]
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [*paths, os.environ.get("PYTHONPATH")]))

    def link_files(self, target: str) -> str:
        """Creates a folder that looks like the project, so that relative paths work, but in which code can also create
        files. Returns the place in it where people start the project: beside manage.py, or at the top."""
        source, first = self.folder, self.modules.roots[0]
        has_manage = first != source and os.path.isfile(os.path.join(first, "manage.py"))
        for inner in [*(os.path.relpath(first, source).split(os.sep) if has_manage else ()), ""]:
            os.mkdir(target)
            for name in set(os.listdir(source)) - {inner, application.FOLDER}:
                os.symlink(os.path.join(source, name), os.path.join(target, name))
            source, target = os.path.join(source, inner), os.path.join(target, inner)
        return os.path.normpath(target)

    def check_names(self) -> None:
        """Warns about modules that "import" does not find in a worker, unlike in other programs."""
        own = {name for root in self.modules.roots for name in stdlib.modules_in(root)} if self.describing else set()
        for name in sorted(stdlib.hidden_by(own) & sys.modules.keys()):
            self.warnings.append(
                "`import %s` gives the module of the standard library, which workers need, and not the project's: "
                "rename it" % name
            )

    def import_tasks(self) -> None:
        if "django" in self.options:
            self.options["django"] = os.environ.setdefault("DJANGO_SETTINGS_MODULE", self.options["django"])
            modules.load("pytasks.django").setup(self.options["django"])
        if "celery" in self.options:
            modules.load(ADAPTERS + "celery_app").load(self, self.options["celery"])
        for name in self.options.get("modules", ()):
            modules.load(name)
        if "django" in self.options:
            modules.load(ADAPTERS + "django_tasks").load(self)
        if not self.tasks:
            raise PackError(
                "the application has no tasks: for Celery, pass --celery with its app, such as shop.celery:app; "
                'for django.tasks, set the BACKEND in TASKS to "pytasks.django.tasks.Backend"; '
                "otherwise, add the decorator @task (from pytasks import task) to a function"
            )

    def add(self, task: Task) -> None:
        if task.path or task.fn.__module__ in self.options.get("modules", ()):  # which may name a library's module
            task.path = task.path or task.fn.__module__
            super().add(task)
