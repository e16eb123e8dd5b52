"""A user's program: program.py local|cluster SEED [RUN]. It prints what its calls have found and done.

The calls of a stage each have a folder below data to themselves, and all append to the files in logs. With the name of
a run, only calls change files, so that the program can start again."""

import concurrent.futures
import itertools
import logging
import multiprocessing
import os
import random
import signal
import socket
import sqlite3
import subprocess
import sys

import pytasks
from operations import Operations, is_folder, listing, remove

AREAS, STAGES, STEPS = 4, 8, 16
WITNESS = int(os.environ.get("WITNESS", 0))
IS_BLIND = "blind" in os.environ.get("MACHINE", "")  # then a node knows only about the appends of Python


def kept_open(name, make):
    """Returns something that this process opens only once."""
    kept = vars(sys).setdefault("kept_open", {})
    if name not in kept:
        kept[name] = make()
    return kept[name]


def log(name):
    with open("logs/plain.log", "a") as file:
        file.write(name + "\n")
    handler = kept_open("handler", lambda: logging.FileHandler("logs/handler.log"))
    handler.emit(logging.makeLogRecord({"msg": name}))
    if not IS_BLIND:
        subprocess.run(["sh", "-c", 'echo "$0" >> logs/shell.log', name], check=True)


def use_database(name):
    database = kept_open("database", lambda: sqlite3.connect("rows.db"))
    with database:
        database.execute("pragma synchronous = off")
        database.execute("create table if not exists rows (name, filler)")
        database.execute("insert into rows values (?, zeroblob(3000))", [name])
    return "rows: %s" % [row[0] for row in database.execute("select name from rows")]


def call(seed, name, top, has_database):
    trace = Operations("%d %s" % (seed, name), top).run(STEPS)
    log(name)
    trace += [use_database(name)] if has_database else []
    if WITNESS:
        with socket.create_connection(("127.0.0.1", WITNESS)) as test:
            test.sendall(name.encode() + b"\n")
            test.recv(1)
    return ["%s %s" % (name, line) for line in trace]


def make_areas():
    for path in ("data/%d" % number for number in range(AREAS)):
        if os.path.lexists(path) and not is_folder(path):
            remove(path)
        os.makedirs(path, exist_ok=True)


def run_stages(pool, seed, is_named):
    choices = random.Random(seed)
    for stage in range(STAGES):
        if choices.random() < 0.3:
            results = [pool.submit(call, seed, "%d.all" % stage, "data", True).result()]
            pool.submit(make_areas).result()
        else:
            calls = [(seed, "%d.%d" % (stage, n), "data/%d" % n, n == stage % AREAS) for n in range(AREAS)]
            if choices.random() < 0.5:
                results = pool.map(call, *zip(*calls))
            else:
                results = [future.result() for future in [pool.submit(call, *one) for one in calls]]
        for lines in results:
            print("\n".join(lines), flush=True)
        if not is_named:
            print("\n".join("after %d %s" % (stage, line) for line in listing("data")))
        if not is_named and choices.random() < 0.5:
            print("\n".join(call(seed, "%d.program" % stage, "data", True)))
            make_areas()


def die_at(number):
    """Kills the program just before one of the steps with which it takes the files of calls."""
    steps = itertools.count()

    def hook(event, args):
        if event.startswith("os.") or event == "open":
            if sys._getframe(1).f_globals["__name__"] == "pytasks._folder.merging.apply" and next(steps) == number:
                os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(hook)


if __name__ == "__main__":
    where, seed, *run = sys.argv[1:]
    if "DIE_AT" in os.environ:
        die_at(int(os.environ.pop("DIE_AT")))
    if where == "local":
        executor = concurrent.futures.ProcessPoolExecutor(3, multiprocessing.get_context("fork"))
    else:
        executor = pytasks.Executor(folder=".", **({"run": run[0]} if run else {}))
    with executor:
        run_stages(executor, int(seed), bool(run))
