"""Packs the code of tasks for the cluster.

A script is the file of a task, with the modules that it imports from its own folder. Its name on the cluster
comes from the file: a task in sim.py is sim.main.NAME. Each version of the script is a release, whose name
is a hash of the files. A task names its release, so the code is sent only if the cluster does not have it.

The command line calls main in this file, so that it sends the same files.
"""

import json
import os
import re
import sys

from .._base import conventions, interpreter_flags, runtime, submitted
from .._base.notices import tell
from .._base.runtime import original, sources, started
from .._environment import model_names, setting
from .._folder import option as folder_option
from .._source import exact_default
from .._transport.features import UPGRADE
from .._values.failures import ClusterError

MAX_SIZE = 60 << 20  # of all files of a script, in bytes; nodes accept archives up to 64 MiB
CELLS = "notebook"  # the name of scripts from notebooks
AUTORELOAD = "IPython.extensions.autoreload"
INPUTS = rb"argv|parse_\w*args|docopt|environ|getenv|input\(|stdin|getpass|BaseSettings"


class Script:
    """One version of a script."""

    def __init__(self, name, path, files, version=None, included=(), extra=None, folder=""):
        """path is that of the script in files, which maps paths to contents. With a version, the cluster installs
        the script like any other pack. included are the paths that match its include list. extra has more fields
        for the manifest. folder is where the script is on this machine."""
        manifest = {"name": name, "script": path, **({"version": version} if version else {}), **(extra or {})}
        data = sorted(path for path in included if not path.endswith(".whl"))
        if data:
            manifest["include"] = data  # for the working directory of its tasks: see _program/workdir.py
        if "package.json" in files:
            raise ValueError("%s: a script cannot include a file package.json beside it: rename it" % path)
        self.name, self.path, self.source = name, path, files[path]
        self.exact = exact_default.is_exact(files.get, path)
        self.checked = set()  # tasks whose wrappers were checked
        self.origins = self.notebook = None  # what settings_for needs to know about the code
        self.names = ()  # those that a worker may have for its module
        self.plugins, self.module_count = [], 0  # the result of plugins_of, and how many modules were loaded then
        self.folder = folder
        self.places = {}  # where its files are on this machine, by path
        self.defaults = {}  # the results of default
        self.environment = None  # the pytasks._environment.contents.Environment in its archive
        self.models = None  # likewise, the pytasks._environment.models.Models
        self.code = model_names.Code(files, is_whole=name != CELLS)
        self.set_files({**files, "package.json": json.dumps(manifest, sort_keys=True).encode()})

    def set_files(self, files):
        import hashlib  # not at the top: tasks that call other tasks load this file, but need no hashes

        self.settings = {}  # the pytasks._calls.settings.Settings of each task
        self.variants = {}  # the results of for_cluster; None for this script itself
        self.with_folders = {}  # the results of for_folder
        self.surrounded = {}  # those of with_surroundings, and what they were made of
        self.files, self.archive = files, zip_of(files)
        self.release = "script+" + hashlib.sha256(self.archive).hexdigest()[:32]
        _scripts[self.release] = self

    def with_files(self, files, **attributes):
        """Returns a copy of the script that has more files, or other contents for some."""
        import copy

        script = copy.copy(self)
        vars(script).update(attributes)
        script.set_files({**self.files, **files})
        return script

    def for_cluster(self, nodes, asked="", used=(), secrets=()):
        """Returns the script to send to a pytasks._transport.nodes.Nodes: this one, or a copy with the packages and models
        of this machine. asked and secrets are options of a pool. used are functions and classes that its calls need."""
        return self.for_environment(nodes, asked, used).with_surroundings(nodes, secrets)

    def for_environment(self, nodes, asked, used):
        key = asked or nodes.environment, nodes.dialer is not None, nodes.has_this_python
        variant = self.variants.get(key)
        if key not in self.variants or variant and variant.environment and variant.environment.is_outdated():
            if conventions.own() and not nodes.has_this_python:
                from .._environment.contents import is_below_level

                if is_below_level(nodes):
                    tell("this cluster is too old to follow your system in backslashes, case and the default encoding."
                         " %s" % UPGRADE)
            chosen = setting.of_script(self.source, self.path, self.folder, key[0])
            is_local = chosen == setting.LOCAL or not chosen and key[1]
            if submitted.ENVIRONMENT and submitted.is_own(nodes) and key[0] != setting.NODES:
                self.variants[key] = self.with_submitted_environment()
                return self.variants[key]
            is_sent = is_local or not nodes.has_this_python and setting.needs_python(self.source, self.path)
            variant = self.variants[key] = self.with_environment(nodes, used, is_local) if is_sent else None
        return variant or self

    def with_surroundings(self, nodes, secrets):
        """Returns the script with the models that it names, the offline mode of this program, and secrets for its
        calls."""
        version, variables = model_names.cached.look(), model_names.offline_variables()
        if not version and not variables and not secrets:
            return self
        key = nodes, secrets, *variables
        known_version, models, script = self.surrounded.get(key, (-1, None, None))
        if version != known_version:
            now = None if nodes.has_this_python else self.find_models()
            if script is None or (now and now.state) != (models and models.state):
                script, models = self.surround(nodes, now, variables, secrets), now
            self.surrounded[key] = model_names.cached.version, models, script
        return script

    def find_models(self):
        names = model_names.cached.named_by(self.code) if model_names.cached.places else ()
        if not names:
            return None
        from .._environment.models import Models

        return Models(names, self.code, setting.excluded(self.folder, self.source, self.path), self.environment)

    def surround(self, nodes, models, variables, secrets):
        files = {}
        if variables or secrets:
            from .._environment.contents import LEVEL, is_below_level

            if is_below_level(nodes):
                if secrets:
                    raise ClusterError("A pool gets secrets only on cluster level %d. %s." % (LEVEL, UPGRADE),
                                       "upgrade_needed", 409)
                tell("tasks on older nodes are not in offline mode. %s" % UPGRADE)
        if nodes.has_this_python and model_names.cached.places:  # its tasks can read this machine's caches
            variables = [*variables, *map("=".join, zip(("HF_HUB_CACHE", "TORCH_HOME"), model_names.folders()))]
        if variables or secrets:
            files["package.json"] = with_flags(self.files["package.json"], variables, secrets)
        if models:
            from .._environment.models import FILE

            models.prepare(nodes)
            files.update({FILE: models.manifest} if models.manifest else {})
        return self.with_files(files, models=models if models and models.manifest else None) if files else self

    def default(self, name):
        """Returns the option folder or data for a program that does not set it, or None."""
        if name not in self.defaults:
            self.defaults[name] = folder_option.of_script(self.source, self.path, self.folder, name)
        return self.defaults[name]

    def for_folder(self, root):
        """Returns the script for calls that have a folder. Its import may need that, so it is another release."""
        key = root, tuple(sys.path)
        if key not in self.with_folders:
            manifest = json.loads(self.files["package.json"])
            manifest["folder"] = folder_option.for_manifest(root, self.places, self.source)
            self.with_folders[key] = self.with_files({"package.json": json.dumps(manifest, sort_keys=True).encode()})
        return self.with_folders[key]

    def with_submitted_environment(self):
        """The cluster has all its parts, and the nodes have built it."""
        with open(submitted.ENVIRONMENT, "rb") as file:
            return self.with_files({os.path.basename(file.name): file.read()})

    def with_environment(self, nodes, used, has_packages):
        from .._environment.contents import FILE, Environment, Program, ask
        from .texts import sources_of

        cluster = ask(nodes)
        if cluster.is_old and not has_packages:
            return None
        modules = [str(getattr(item, "__module__", "")) for item in used]
        # The archive of a notebook has only some definitions, and the other cells make their arguments.
        cells = sources_of(vars(sys.modules["__main__"])) if self.name == CELLS else ()
        program = Program(self.files, setting.excluded(self.folder, self.source, self.path),
                          os.path.realpath(self.places.get(self.path, "")), used=modules, texts=cells)
        environment = Environment(program if has_packages else None, cluster, self.folder)
        return self.with_files({FILE: environment.manifest}, environment=environment)

    def type_of(self, task):
        """Returns the cluster's name for a pytasks._api.task.Task of this script."""
        if task.name and "." in task.name:
            return task.name
        if "<locals>" in task.fn.__qualname__:
            raise ValueError(
                "task %s is defined inside another function, where the cluster cannot find it:"
                " define it at the top level of its file" % task.fn.__qualname__
            )
        return "%s.main.%s" % (self.name, task.name or task.fn.__name__)


_scripts = {}  # by release


def with_flags(manifest, variables, secrets=()):
    """Returns a manifest whose workers have more environment variables: see callerFlags in interpreter.go."""
    manifest = json.loads(manifest)
    flags = manifest.setdefault("python_flags", {})
    flags.update({"variables": sorted({*flags.get("variables", ()), *variables})} if variables else {})
    flags.update({"secrets": secrets} if secrets else {})
    return json.dumps(manifest, sort_keys=True).encode()


def analyse(files, notebook=None):
    """Returns the Origins of a script's variables, and what its manifest needs so that a worker can import it without
    the options and environment variables of this program. notebook is the scope of its cells."""
    from .._source.sources import file_of
    from .origins import Origins

    paths = {files.full_path(path) for path in files.contents if notebook is None or path != files.script}
    origins = Origins(lambda scope: scope is notebook or scope.get("__file__") and file_of(scope) in paths,
                      lambda scope: scope is not notebook and file_of(scope) in paths)
    has_inputs = any(re.search(INPUTS, content) for content in files.code().values())
    try:
        plans = origins.plans(files.path_of) if has_inputs else {}
    except RecursionError:  # the code is nested too deeply
        plans = {}
    return origins, {"plans": plans} if plans else {}


def script_of(file, in_package=False):
    """Returns the Script of a file from which this process has imported tasks. If the file changes, the script
    stays the same, because the functions in this process do, too. It changes when a module is reloaded, and with
    its included files. in_package is True if the file was imported as a member of a package."""
    script, imported = _known.get(file, (None, None))
    has_new_code = script is None or imported.is_outdated()
    plugins = script.plugins if script else []
    if has_new_code or script.module_count != len(sys.modules):
        tasks = [task.fn for task in list(runtime.tasks.values()) if is_in(task, file)]
        plugins = [name for name in plugins_of(tasks) if getattr(sys.modules[name], "__file__", None) != file]
    if has_new_code or plugins != script.plugins or imported.files.has_new_data():
        on_path = os.path.dirname(file) in map(os.path.abspath, sys.path)
        code = None if has_new_code else {**sources, **imported.files.code()}
        files = read_files(file, None, in_package and not on_path, code)
        extra_modules = [name for name in plugins if not files.path_of(sys.modules[name].__file__)]
        if extra_modules:  # otherwise, the script is the one that the command line sends
            files = read_files(file, None, in_package and not on_path, code, extra_modules)
        origins, extra = analyse(files)
        script = make_script(files, extra={**extra, **imports_for(files, extra_modules)})
        script.origins, script.names, script.plugins = origins, files.names_of_script(), plugins
        imported = Imported(files) if has_new_code else imported
        imported.files = files
        _known[file] = script, imported
    script.module_count = len(sys.modules)
    return script


def is_in(task, file):
    return os.path.abspath(original(task.fn).__globals__.get("__file__") or "") == file


def plugins_of(functions):
    """Returns the modules of the project that have registered code with what some functions use."""
    from .._source.sources import is_own
    from .reach import Reach

    reach = Reach(is_own)
    reach.add(functions)
    return reach.plugins()


def imports_for(files, modules):
    """Returns what a manifest needs so that workers import some modules after the script."""
    names = [name for name in modules if files.path_of(getattr(sys.modules[name], "__file__", None))]
    return {"imports": names} if names else {}


class Imported:
    """The files of a script, as this process has imported them."""

    def __init__(self, files):
        from .late import LateModules

        self.files = files
        self.paths = [files.full_path(path) for path in files.contents]
        self.times = self.read_times()
        paths, modules = set(self.paths), list(sys.modules.items())
        self.specs = {name: module.__spec__ for name, module in modules if getattr(module, "__file__", None) in paths}
        self.specs.pop("__main__", None)
        self.late = LateModules(files)
        for spec in self.specs.values() if AUTORELOAD not in sys.modules else ():
            if is_edited(spec):
                print(
                    "pytasks: %s has changed since this program imported it, and the cluster gets the new version: start the"
                    " program again, or reload the module" % os.path.basename(spec.origin), file=sys.stderr,
                )

    def is_outdated(self):
        """Reports whether this process has reloaded a module, or has imported a newer one."""
        if AUTORELOAD in sys.modules:  # it changes modules in place as soon as their files change
            return self.read_times() != self.times
        if self.late.contents:
            self.specs = {**self.specs, **self.late.look()}
        return self.late.is_behind or any(
            getattr(sys.modules.get(name), "__spec__", None) is not spec for name, spec in self.specs.items()
        )

    def read_times(self):
        return [os.stat(path).st_mtime_ns if os.path.exists(path) else None for path in self.paths]


def is_edited(spec):
    """Reports whether the file of a module without tasks is newer than what this process has imported. Python writes
    the time and the size of the file into its cache."""
    try:
        info = os.stat(spec.origin)
        if info.st_mtime < started or spec.origin in sources:
            return False
        if has_other_functions(spec):
            return True
        with open(spec.cached, "rb") as file:
            header = file.read(16)  # a magic number, flags, the time and the size
        now = b"".join((int(number) & 0xFFFFFFFF).to_bytes(4, "little") for number in (info.st_mtime, info.st_size))
        return header[4:8] == bytes(4) and header[8:] != now
    except (AttributeError, OSError, TypeError):
        return False  # there is no cache


def has_other_functions(spec):
    """Reports whether a module has a function or method that its file lacks now. There may be no cache to ask."""
    from importlib.machinery import SourceFileLoader
    from types import CodeType, FunctionType

    if type(spec.loader) is not SourceFileLoader:
        return False  # pytest and others change the code
    try:
        codes = [spec.loader.source_to_code(spec.loader.get_data(spec.origin), spec.origin)]
    except (SyntaxError, ValueError):
        return True
    for code in codes:
        codes += [item for item in code.co_consts if isinstance(item, CodeType)]
    values = list(getattr(sys.modules.get(spec.name), "__dict__", {}).values())
    values += [item for value in values if type(value) is type for item in vars(value).values()]
    loaded = [value.__code__ for value in values if type(value) is FunctionType]
    now = {(code.co_name, code.co_firstlineno): code for code in reversed(codes)}
    return any(
        code.co_filename == spec.origin and code not in codes and not code.co_name.startswith("<")
        and (code.co_name, code.co_firstlineno) in now for code in loaded  # reloading leaves deleted ones behind
    )


_known = {}  # by file


def script_of_cells(fn, options):
    """Returns the Script with a function that was defined in a cell. options are the name and spec of its task."""
    known = _known_cells.get(fn.__name__)
    if known is None or known.fn is not fn or known.options != options or known.is_outdated():
        known = _known_cells[fn.__name__] = CellScript(fn, options)
    return known.script


_known_cells = {}  # the latest CellScript of each function, by the function's name


class CellScript:
    """The script of a function, and what it was made of."""

    def __init__(self, fn, options):
        from .extraction import Notebook

        self.fn, self.options, self.cells = fn, options, Notebook(fn, options)
        plugins = plugins_of([fn])
        files = read_files(CELLS + ".py", self.cells.source.encode(), modules=plugins)
        origins, extra = analyse(files, fn.__globals__)
        absent = sorted(self.cells.definitions.absent)
        if absent:
            extra = {"plans": {**extra.get("plans", {}), files.script: {"absent": absent}}}
        self.script = make_script(files, name=CELLS, extra={**extra, **imports_for(files, plugins)})
        self.script.origins, self.script.notebook = origins, self.cells
        self.imported = Imported(files)

    def is_outdated(self):
        return self.imported.is_outdated() or self.imported.files.has_new_data() or self.cells.is_outdated()


def read_files(file, source=None, in_package=False, code=None, modules=(), roots=()):
    """Returns the Files of a script. source is the code of a script that is not in a file. code has contents to use
    instead of those on the disk, by path. modules are the names of more modules to send, and roots more folders to
    search."""
    from .._source.imports import Files

    folder, name = os.path.split(os.path.abspath(file))
    files = Files(folder, MAX_SIZE, code or ({} if AUTORELOAD in sys.modules else sources), in_package)
    files.roots = list(roots)
    files.add_script(name, source, modules)
    return files


def make_script(files, version=None, name=None, extra=None):
    contents = {**files.contents, **exact_default.files_for(files.folder)}
    extra = {**(extra or {}), **({"left_out": files.left_out} if files.left_out else {}), **interpreter_flags.for_manifest()}
    if is_run_twice(files):
        extra["run_twice"] = True
    script = Script(name or pack_name(files.file), files.script, contents, version, files.included, extra, files.folder)
    script.places = {path: files.full_path(path) for path in files.contents}
    return script


def is_run_twice(files):
    """Reports whether a script is the main module, and one of its modules has imported it under its own name, too."""
    main = sys.modules["__main__"]
    other = sys.modules.get(files.script[:-len(".py")].replace("/", "."), main)
    return other is not main and all(
        os.path.abspath(getattr(module, "__file__", None) or "") == files.file for module in (main, other)
    )


def pack_name(file):
    """Returns the name of the pack for a file: sim for sim.py, and stats for stats/main.py."""
    folder, name = os.path.split(os.path.splitext(os.path.abspath(file))[0])
    if name in ("main", "__main__", "__init__"):
        name = os.path.basename(folder) or name
    name = re.sub(r"[^A-Za-z0-9_]", "_", name)[:60]
    return "_" + name if name[:1].isdigit() else name


def zip_of(files):
    """Returns a zip file. The same files always give the same bytes, whatever the machine and the version
    of Python, because nothing is compressed and there are no times."""
    import binascii
    import struct

    data, directory = bytearray(), bytearray()
    for path, content in sorted(files.items()):
        name = path.encode()
        # The version that can read it, UTF-8 names, no compression, and 1980-01-01.
        common = struct.pack(
            "<HHHHHIIIHH", 20, 0x800, 0, 0, 0x21, binascii.crc32(content), len(content), len(content), len(name), 0
        )
        directory += b"PK\1\2" + struct.pack("<H", 20) + common + struct.pack("<HHHII", 0, 0, 0, 0, len(data)) + name
        data += b"PK\3\4" + common + name + content
    end = struct.pack("<HHHHIIH", 0, 0, len(files), len(files), len(directory), len(data), 0)
    return bytes(data + directory + b"PK\5\6" + end)


def main(file, version=None):
    """Prints the name and the release of a script as a line of JSON, then its archive."""
    from .._source.own_modules import likely_roots

    try:
        script = make_script(read_files(file, roots=likely_roots(os.path.abspath(file))), version)
    except (OSError, ValueError, SyntaxError) as err:
        sys.exit(str(err))
    if not version and model_names.offline_variables():
        manifest = with_flags(script.files["package.json"], model_names.offline_variables())
        script.set_files({**script.files, "package.json": manifest})
    header = json.dumps({"name": script.name, "release": script.release})
    sys.stdout.buffer.write(header.encode() + b"\n" + script.archive)
