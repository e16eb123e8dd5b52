"""Runs the tasks of one Python pack. A node compiles this file into the folder above, and starts it as

    python -I -u -B runner.VERSION.pyc describe|serve|test|debug FOLDER NAME SCRIPT [ARGUMENT...]

FOLDER is the pack's folder, and NAME is the pack's name. SCRIPT is the file of a script that a client
has sent, or "" for other packs. An application has its options in the variable _PYTASKS_APPLICATION.

- "describe" imports the pack and sends its tasks: {"specs": [...], "warnings": [...]}. If the import
  fails, it sends {"fatal": ...}.
- "serve" imports the pack, then receives one request after the other, runs the task and sends the
  result.
- "test" runs the pack's unit tests. Arguments are passed on to unittest.
- "debug" is "serve" for `pytasks task debug`: see debug.py. The argument says how to get missing packages.

The node and this program exchange frames: four bytes for the length, big endian, then JSON. Frames
come in on file descriptor 3 and go out on 4, so they never mix with what the pack prints. When the node
sends a byte on 5, this program answers on 6 with its current stack trace.
"""

import gc
import os
import sys

gc.disable()  # these imports leave little garbage, and looking for it would slow down the start
sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from _pytasks_runner.base import logs
from _pytasks_runner.base.errors import ArgumentError, PackError, ResultError  # pickle looks for them here
from _pytasks_runner.base.hub import Hub
from _pytasks_runner.calls.process import exit_process, keep_truncate_working
from _pytasks_runner.checks.watcher import DenialWatcher
from _pytasks_runner.packs.pack import Pack, Script
from _pytasks_runner.worker import Worker
from pytasks._base.patches import after_import

del sys.path[0]
gc.freeze()
gc.enable()
if "_PYTASKS_PYTHONPATH" in os.environ or "_PYTASKS_PYTHONUSERBASE" in os.environ:  # from a temporary node
    from _pytasks_runner.base.local_paths import add_paths

    add_paths()
if "_PYTASKS_UNSENT" in os.environ:  # the packages are those of a caller
    from _pytasks_runner.base import left_out

    left_out.install()


def run_tests(pack, options):
    """Runs the tests in all files named test_*.py, in the pack's folder and its subfolders."""
    import unittest

    names = []
    for folder, folders, files in os.walk(pack.folder):
        folders[:] = sorted(name for name in folders if name.isidentifier())
        inside = os.path.relpath(folder, pack.folder).replace(os.sep, ".").strip(".")
        for name in sorted(files):
            if name.startswith("test_") and name.endswith(".py"):
                names.append(".".join(part for part in (pack.modules.package, inside, name[:-3]) if part))
    if not names:
        print("The pack has no tests. Put them into files named test_*.py.")
        return 0
    if not pack.script and pack.modules.has_own_tasks():  # unittest follows the names of the tests from there
        __import__("tasks").packs = sys.modules["tasks.packs"]
    sys.stderr = sys.stdout
    program = unittest.main(module=None, argv=["pytasks pack test"] + options + names, exit=False)
    return 0 if program.result.wasSuccessful() else 1


def main(pack, worker):
    if hasattr(sys, "set_int_max_str_digits"):
        sys.set_int_max_str_digits(0)  # allows integers of any size; the node limits the size of arguments and results
    import faulthandler

    faulthandler.enable()  # if C code crashes, the log shows where
    keep_truncate_working()
    worker.install()
    mode = sys.argv[1]
    if mode == "serve" and os.environ.pop("_PYTASKS_GPUS_ELSEWHERE", ""):
        from _pytasks_runner.checks import cuda

        cuda.install(pack)
    if mode == "describe" or mode == "serve" and not pack.script:  # the worker of a script has a Watcher
        DenialWatcher(pack)
    if mode in ("serve", "debug"):
        return worker.serve()
    if mode == "describe":
        from _pytasks_runner.packs.describe import describe

        return describe(pack)
    return run_tests(pack, sys.argv[5:])


def open_pack():
    if "_PYTASKS_APPLICATION" in os.environ:
        from _pytasks_runner.packs.application import Application

        return Application(*sys.argv[2:4], os.environ["_PYTASKS_APPLICATION"], describing=sys.argv[1] == "describe")
    return Script(*sys.argv[2:5]) if sys.argv[4] else Pack(*sys.argv[2:4])


def new_worker(pack):
    if sys.argv[1] == "debug":
        from _pytasks_runner.debug import DebugWorker

        return DebugWorker(pack, sys.argv[5])
    return Worker(pack)


def run(pack, worker):
    """It has its own variables, because those of this module may become the caller's: see Process.inherit."""
    try:
        status = main(pack, worker)
    except BaseException:  # for example if the pack's code broke something that this program needs
        sys.excepthook(*sys.exc_info())
        status = 1
    exit_process(status, worker.forked)


pack = open_pack()
worker = new_worker(pack)
Hub(pack.name, is_installed=not pack.release.startswith("script+")).install(after_import)
if __name__ == "__main__":
    run(pack, worker)
elif __name__ == "__mp_main__":  # a process that the pack's code started with multiprocessing
    logs.show_info()
    keep_truncate_working()
    worker.install()
    if pack.script:
        pack.follow_caller()
