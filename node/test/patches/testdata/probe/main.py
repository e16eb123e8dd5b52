"""Reports the patches of each kind of process. This folder is also an installed pack."""

import json
import sys

import pytasks
from survey import report


@pytasks.task
def alone() -> dict:
    return report()


@pytasks.task(concurrency=2)
async def shared() -> dict:
    return report()


def in_pool(function=report, **options):
    with pytasks.Executor(1, **options) as pool:
        return pool.submit(function).result()


def with_extras():
    """Acts like a worker with the packages of its caller, whose script has a module with a name such as queue."""
    from importlib import import_module

    import_module("_pytasks_runner.base.left_out").install()
    next(finder for finder in sys.meta_path if hasattr(finder, "redirect_imports")).redirect_imports()
    return report()


def as_caller():
    alone.remote()
    in_pool()
    return report()


def with_terminal():
    from pytasks._display.screens import display

    display.terminal.attach()
    return report()


def with_strays():
    import os
    import pathlib
    import time

    os.getcwdb, time.perf_counter, pathlib.Path.touch = lambda: b"/", time.monotonic, lambda path: None
    del os.devnull
    sys.meta_path.append(type("Stray", (), {"find_spec": lambda *args: None})())
    return report()


def main(kind):
    kinds = {
        "caller": as_caller, "terminal": with_terminal, "strays": with_strays, "script": alone.remote,
        "concurrency": shared.remote, "pool": in_pool, "windows": in_pool, "folder": lambda: in_pool(folder="."),
        "extras": lambda: in_pool(with_extras),
    }
    print(json.dumps(kinds[kind]()))


if __name__ == "__main__":
    main(sys.argv[1])
