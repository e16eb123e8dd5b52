"""Imports a pack or a script, and collects its tasks."""

import json
import os
import sys

from pytasks import Permanent
from pytasks._base import patches, runtime
from pytasks._values.plain import message_of

from ..base import logs, modules
from ..base.errors import ArgumentError, PackError, ResultError


class Task:
    """A function with the @task decorator."""

    strict = True  # mistakes in a signature stop the pack from loading, so that its author notices
    bound = ignore_result = is_celery = is_adapter = False
    call_wrapper = None  # calls the function through its decorators, unless a call by name does that
    wrapper_is_known = False
    secrets = ()
    reads_secrets = None  # the statements of the import that do; set by the first call

    def __init__(self, pack, definition):
        """Takes a pytasks._api.task.Task."""
        self.definition = definition
        self.fn = fn = definition.fn
        self.doc = fn.__doc__
        self.secrets = definition.spec().get("secrets", ())
        self.converters = None  # set by the first call: see convert_arguments
        self.path = pack.modules.path_of(fn.__module__)  # "" if it is from a library
        self.name = pack.name_task(fn, definition.name)
        self.strict = not pack.is_loaded  # a file that is imported later must not stop the pack from loading
        self.release = pack.release
        self.rename(self.name)

    def rename(self, name):
        self.name = name
        for definition in filter(None, [self.definition, self.definition.copy]):
            definition.type, definition.release = name, self.release  # for calls from other tasks

    def find_wrapper(self, warn):
        """Looks for decorators above @task, once the pack is imported. Returns a warning, or "". Without warn, it
        takes less time."""
        fn, self.wrapper_is_known = self.fn, True
        if hasattr(fn, "__wrapped__"):
            from pytasks._source.decorators import below

            self.call_wrapper = below(fn)
        if getattr(sys.modules.get(fn.__module__), "__dict__", {}).get(fn.__name__) is fn:
            return ""
        if not hasattr(runtime.original(fn), "__code__") or not warn and "<locals>" in fn.__qualname__:
            return ""
        from pytasks._source.decorators import prepare

        self.call_wrapper, warning = prepare(fn)
        return warning and "task %s %s" % (self.name, warning)

    def options(self):
        return self.definition.spec()

    def is_permanent(self, err):
        return isinstance(err, (Permanent, ArgumentError, ResultError))

    def run(self, kwargs):
        if not self.wrapper_is_known:
            self.find_wrapper(warn=False)
        return self.call_wrapper(kwargs) if self.call_wrapper else self.fn(**kwargs)


class Pack:
    """The modules and tasks of the pack. Its folder is the package tasks.packs.NAME, whatever the
    folder's own name is."""

    def __init__(self, folder, name, script=""):
        self.folder, self.name, self.module = folder, name, modules.PACKS + "." + name
        self.script = script  # the path of the file that a client has sent
        self.release = os.path.basename(folder).partition("@")[2]  # nodes name the folder NAME@RELEASE
        self.modules = modules.Modules(folder, name, script)
        self.workdir = None  # a pytasks._program.workdir.WorkingDirectory, if tasks do not start in an empty folder
        self.folder_copy = None  # a base.folder_copy.FolderCopy, if they start in the caller's folder
        self.laptop = None  # a pytasks._program.laptop.Laptop, if the caller has a Mac or Windows
        self.template_home = ""  # the HOME that the import had, if this process is a fork
        self.is_loaded = False
        self.tasks = {}
        self.warnings = []
        self.has_calls = False  # whether an Executor has sent it
        self.settings = None  # the argument $settings of the running call
        self.generators = None  # a checks.generators.Generators, if the running call is watched
        self._watched = set()  # the types of the tasks that have been
        self._variables = None

    def name_task(self, fn, name):
        """Returns the task type of a function. name is its option with that name, or None."""
        if name is None or "." not in name:
            return "%s%s.%s" % (self.name, self.modules.public_name(fn.__module__), name or fn.__name__)
        if name.startswith(self.name + "."):
            return name
        raise ValueError("task %s: name=%r: use a name without dots, or one that begins with %s." % (
            fn.__name__, name, self.name
        ))

    def defaults(self):
        """Returns the options of the functions with @task that do not set them."""
        return {}

    def read_codes(self):
        """Returns the digest of each task's code, by name. For tasks without a digest, the node uses the
        release of the pack."""
        from pytasks._source.digests import digests

        try:
            return digests({name: task.fn for name, task in self.tasks.items()}, self.folder, self.module, self.script)
        except Exception:  # the pack must load even if its code cannot be analysed
            return {}

    def variables(self):
        """Returns the pytasks._program.state.Variables of this worker."""
        if self._variables is None:
            from pytasks._program.state import Variables

            self._variables = Variables(patches.after_import)
        return self._variables

    def prepare(self, settings, task=None):
        """Gives the modules the variables for a call of a task. settings is its argument $settings, or None."""
        self.settings = settings
        if settings is not None or self._variables is not None:
            self.variables().prepare(settings)
        if isinstance(task, Task) and task.secrets:
            if task.reads_secrets is None:
                from pytasks._program.state import statements_with

                task.reads_secrets = statements_with(task.secrets, task.fn, self.modules)
            if task.reads_secrets:
                self.variables().use_secrets(task.reads_secrets, task.secrets)
        if self.script and isinstance(task, Task):
            self.watch_generators(task.name)

    def watch_generators(self, task_type):
        """Looks at the first task of each type."""
        if task_type not in self._watched and ("random" in sys.modules or "numpy" in sys.modules):
            from ..checks.generators import Generators

            self._watched.add(task_type)
            self.generators = Generators(self)

    def load(self, warn=False):
        """Imports the pack and collects its tasks. With warn, it also imports files whose tasks a worker finds later,
        and looks for likely mistakes."""
        self.import_tasks()
        self.is_loaded = True
        if warn:
            self.import_late_tasks()
        warnings = [task.find_wrapper(warn) for task in self.tasks.values() if not task.is_celery]
        self.warnings += filter(None, warnings)
        if warn and not self.script:
            from pytasks._source.discovery import warnings_for

            self.warnings += warnings_for(self.folder, self.module, self.modules.members, self.modules.imported())

    def import_tasks(self):
        from pytasks._source.discovery import check_encoding, inner_files, top_files

        init = getattr(modules.load(self.module), "init", None)
        failures = []
        for path, is_certain in top_files(self.folder, with_main=init is None):
            try:
                check_encoding(self.folder, path)
                module = modules.load(self.modules.module_for(path))
            except (Exception, SystemExit) as err:
                if is_certain:
                    raise
                failures.append(err)
                self.leave_out(path, err)
                continue
            if path == "main.py" and init is None:
                init = getattr(module, "init", None)
        if not self.tasks and not callable(init):
            if failures:
                raise failures[0]
            for path in inner_files(self.folder):
                modules.load(self.modules.module_for(path))
        if callable(init) and (not self.tasks or is_celery_init(init)):
            from ..adapters.old_celery import CeleryApp, authorized_task

            init(CeleryApp(self), authorized_task=authorized_task)
        elif not self.tasks:
            raise PackError(
                "the pack has no tasks: add a function with the decorator @task (from pytasks import task) to main.py."
                " `pytasks pack init hello` creates an example. For Celery, pass --celery with its app"
            )

    def import_late_tasks(self):
        """Imports the files with tasks that the code only imports inside its functions."""
        from pytasks._source.discovery import late_files

        package = "" if self.script else self.module
        for path in late_files(self.folder, package, os.path.dirname(self.script), self.modules.imported()):
            try:
                modules.load(self.modules.module_for(path))
            except (Exception, SystemExit) as err:
                self.leave_out(path, err)

    def leave_out(self, path, err):
        self.tasks = {name: task for name, task in self.tasks.items() if task.path != path}
        self.warnings.append("%s is left out: %s: %s" % (path, type(err).__name__, message_of(err)))

    @property
    def shown_folder(self):
        """What tracebacks show instead of the pack's folder on the node. Authors know their files as
        NAME/main.py."""
        return self.name + os.sep

    def shorten_paths(self, text):
        """Returns a traceback with short paths, as authors know them."""
        return text.replace('File "%s%s' % (self.folder, os.sep), 'File "' + self.shown_folder)

    def add(self, task):
        if not task.path:
            return
        if task.name in self.tasks:
            raise PackError(
                "two tasks are named %s: rename one (decorators below @task must use functools.wraps)" % task.name
            )
        self.tasks[task.name] = task


class Script(Pack):
    """A file that a client has sent, with the modules that it imports. They have the same names as on the
    client's machine, but the script is the module "main" in the names of tasks."""

    shown_folder = ""

    def __init__(self, folder, name, script):
        super().__init__(folder, name, script)
        try:
            with open(os.path.join(folder, "package.json"), "rb") as file:
                manifest = json.load(file)
        except (OSError, ValueError):
            manifest = {}
        self.has_calls = bool(manifest.get("calls"))
        self.conventions = self.release.startswith("script+") and manifest.get("python_flags", {}).get("conventions")
        self.imports = manifest.get("imports", ())  # modules that register something
        self.included = manifest.get("include")
        self.includes_files = bool(self.included) and "_PYTASKS_FOLDER" not in os.environ
        self.modules.plans = manifest.get("plans", {})
        self.modules.is_run_twice = "run_twice" in manifest
        if "_PYTASKS_FOLDER" in os.environ:
            from ..base.folder_copy import FolderCopy

            self.folder_copy = self.modules.copy = FolderCopy(folder, manifest.get("folder", {}))
        else:  # a node describes the script without the files that its import may read
            self.modules.has_optional_files = "folder" in manifest and sys.argv[1:2] == ["describe"]
        if "left_out" in manifest:
            from pytasks._program.loader import LeftOut

            patches.add_finder(LeftOut(manifest["left_out"]))

    def shorten_paths(self, text):
        text, places = super().shorten_paths(text), self.modules.plans.get(self.script, {}).get("places")
        if places:
            from pytasks._program.loader import name_cells

            return name_cells(text, self.script, places)
        return text

    def follow_caller(self):
        """Runs after the Watcher has replaced the functions of os, so that it sees the paths that are really used."""
        if self.conventions and sys.platform == "linux" and not self.laptop:
            from pytasks._program.laptop import install

            self.laptop = install(self.conventions)
            self.laptop.script = os.path.join(self.folder, self.script)

    def import_tasks(self):
        from pytasks._program.workdir import open_for

        self.follow_caller()
        self.workdir = None if self.folder_copy else open_for(self.folder, self.script, self.included)
        if self.folder_copy:
            self.folder_copy.share_caches(self.modules.script_module())
        argv, sys.argv = sys.argv, [self.script]  # the arguments of this program would mislead the script
        try:
            modules.load(self.modules.script_module())
            for name in self.imports:
                from pytasks._base.module_names import module_for

                module_for(name, load=True)
        finally:
            sys.argv = argv
        if self.workdir:
            self.workdir.keep_changes()
        with open(os.path.join(self.folder, self.script), "rb") as file:
            logs.configure_as_main(file.read())
        if self.has_calls:
            from pytasks._program.state import seed_again

            from ..adapters.executor import add_spec

            add_spec(self)
            seed_again()
        elif not self.tasks:
            raise PackError(
                "%s has no tasks: add the decorator @task (from pytasks import task) to a function at its top level"
                % self.script
            )

    def add(self, task):
        other = self.tasks.get(task.name)
        if other is not None and task.path and (other.path == self.script) != (task.path == self.script):
            # A file main.py beside the script has a task with the same name. The script keeps the name.
            own, sibling = (task, other) if task.path == self.script else (other, task)
            if sibling.name.startswith(self.name + ".main."):
                sibling.rename(sibling.name.replace(".main.", ".main_py.", 1))
                self.tasks[own.name], task = own, sibling
        super().add(task)


def is_celery_init(init):
    """Reports whether the function init of a pack is the one that gets celery_app. A pack that uses
    @task may have another function with this name."""
    from pytasks._base.signature import signature

    try:
        signature(init).bind(None, authorized_task=None)
    except TypeError:
        return False
    return True
