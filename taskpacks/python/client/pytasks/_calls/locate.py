"""Finds the script and the settings for the call of a task, and sends the script if the cluster lacks it."""

import contextlib
import os
import sys
import threading

from .._base import runtime
from .._base.runtime import original
from .._program.script import CELLS, _known, _scripts, pack_name, script_of, script_of_cells
from .._transport.features import advice_for
from .._values.plain import encode
from .submission import explain_loss

HASHES = "hashes: "  # see hashWarning in interpreter.go
REQUIREMENTS = "requirements: "  # see RequirementsWarning in pack.go
INSTALL_TIMEOUT = 15 * 60  # seconds; the nodes may have to install packages

_located = {}  # the latest Script of each task
_checked = set()  # inside a task: the tasks whose wrappers were checked


def locate(task, cluster=None):
    """Returns the type of a pytasks._api.task.Task, and the release to run it on in a Cluster. The release is "" for
    the current one. Without a cluster, a script has no environment."""
    if task.type:  # inside a task, the node knows both
        check_wrapper(task, _checked)
        return task.type, task.release
    fn = original(task.fn)
    file = fn.__globals__.get("__file__") or ""
    if fn.__code__.co_filename.startswith("<") or file not in _known and not os.path.isfile(file):
        file = ""  # fn is from a notebook or an interactive session
    if task.name and "." in task.name and not task.name.startswith((pack_name(file) if file else CELLS) + "."):
        return task.name, ""  # of a pack that somebody installed
    if file:
        script = script_of(os.path.abspath(file), bool(fn.__globals__.get("__package__")))
    else:
        script = script_of_cells(fn, (task.name, task.spec()))
    if cluster is not None:
        script = script.for_cluster(cluster._queue.nodes)
    if file and _located.get(task) is not script:
        runtime.module_names.update(dict.fromkeys(script.names, fn.__module__))
    type = script.type_of(task)
    check_wrapper(task, script.checked, script.source)
    _located[task] = script
    return type, script.release


def settings_for(task, queue):
    """Returns the argument $settings for a call of a pytasks._api.task.Task as JSON, or "" if it needs none. It
    comes after locate."""
    if task.type:  # a task passes its own settings on
        settings = task.release.startswith("script+") and runtime.runtime.settings()
        return encode(settings, "settings", queue.nodes.upload) if settings else ""
    script = _located.get(task)
    if script is None:
        return ""
    with _settings_lock:
        if task not in script.settings:
            from .settings import Settings

            script.settings[task] = Settings(task, script)
        if script.notebook and script.notebook.definitions.literals and not script.notebook.sends_values:
            script.notebook.sends_values = queue.nodes.takes_tags()
        settings = script.settings[task]
        look = settings.look
        try:
            text = settings.for_call(queue.nodes)
        except ValueError as err:
            if script.notebook:
                script.notebook.check_classes(err)
            raise
        if not queue.nodes.has_tags:
            settings.written_at = float("-inf")  # the next call may come after an upgrade
            if not script.notebook and not settings.look.values and (settings.look.options or settings.look.again):
                explain_loss(task.fn.__name__, {}, advice_for(queue.nodes))  # Look names only variables
        if settings.look is not look:
            from .._checks.hashes import check_task

            check_task(settings.look)
        return text


_settings_lock = threading.RLock()


def check_wrapper(task, checked, source=None):
    """Raises a TypeError if a program calls a task through a decorator that the cluster would leave out."""
    if task.is_copy and task not in checked:
        from .._source.decorators import check_copy

        check_copy(task.fn, task, source)
        checked.add(task)


def script_in(request):
    """Returns the Script that a Submission names as its release, or None."""
    return _scripts.get(str(request.release))


def send_script(script, nodes):
    """Installs a script on the cluster. nodes is a pytasks._transport.nodes.Nodes."""
    from .._base.signature import NOT_CONVERTED
    from .._environment.progress import Progress
    from .._environment.setting import header_of
    from .._transport.connection import LINES

    installs = bool(header_of(script.source, script.path).get("dependencies"))
    if script.environment:
        from .._environment import sending

        installs = sending.send(script.environment, nodes) or installs and not script.environment.has_packages
    if script.models:
        script.models.send(nodes)
    # If the request is cut off, the installation continues, and the next attempt waits for it.
    headers = {"Content-Type": "application/zip", "Accept": LINES}
    with Progress("a node installs the packages", is_long=True) if installs else contextlib.nullcontext():
        pack = nodes.request("POST", "/packs", script.archive, headers, wait=INSTALL_TIMEOUT)
    if script.environment and len(pack.get("nodes", ())) > 1:
        own = [text[len(REQUIREMENTS):] for text in pack.get("warnings", ()) if text.startswith(REQUIREMENTS)]
        sending.watch_nodes(nodes, pack["name"], script.release, "; ".join(own))
    if pack.get("libraries"):
        from .._environment.versions import compare_versions

        compare_versions(script.files, pack["libraries"])
    for warning in pack.get("warnings", ()):
        # The others are advice for packs that are installed.
        if warning.startswith(REQUIREMENTS) or warning.endswith(NOT_CONVERTED):
            print("pytasks: " + warning, file=sys.stderr)
        elif warning.startswith(HASHES):
            from .._checks.hashes import explain_other_seed

            explain_other_seed(warning[len(HASHES):])
    for task in pack.get("tasks", ()):
        if task.get("schedule"):
            print(
                "pytasks: %s has a schedule, which works only if you install the script: pytasks pack install %s"
                % (task["type"], "FILE" if script.name == CELLS else script.path), file=sys.stderr,
            )
