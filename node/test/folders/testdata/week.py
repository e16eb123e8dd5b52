"""A user's week: edits, pools, programs, cancels, resumes, attaches, undos, kills and full disks, in a random order.

It looks only at what a user can see, so it also runs with the command line and the client of a release."""

import collections
import contextlib
import json
import os
import pathlib
import random
import re
import shutil
import sqlite3
import subprocess
import tempfile
import threading
import unittest
import venv
import zipfile

import h5py
import pytasks
import work
from support import HERE, PATIENCE, SEEDS, Case

STEPS = 12
WORD = re.compile(rb"word\d{4}")
# The files whose words a step may take out of the folder, if it has seen them.
REMOVES = {"model": "model.zip", "pair": "out/*", "raw": "raw.txt", "no_raw": "raw.txt"}
KINDS = ["row", "member", "dataset", "line", "line", "version", *REMOVES]
# Kills a Python just before it touches the folder for the Nth time.
KILLER = """
import itertools, os, sys

def hook(event, args, count=itertools.count()):
    is_change = event in ("os.rename", "os.link", "os.remove", "os.rmdir", "os.mkdir", "os.utime")
    is_change = is_change or event == "open" and args[2] & os.O_WRONLY
    if is_change and os.environ["DIE_IN"] in str(args[:2]) and next(count) == int(os.environ["DIE_AT"]):
        os.kill(os.getpid(), 9)

import pytasks  # the command line would compile its own copy of the same client at each start

if "DIE_AT" in os.environ:
    sys.addaudithook(hook)
"""
ENVIRONMENT = tempfile.TemporaryDirectory()


def setUpModule():
    venv.create(ENVIRONMENT.name, system_site_packages=True, symlinks=True)
    packages = next(pathlib.Path(ENVIRONMENT.name).glob("lib/*/site-packages"))
    (packages / "killer.py").write_text(KILLER)
    client = pathlib.Path(pytasks.__file__).parent.parent  # the command line makes Python ignore PYTHONPATH
    (packages / "killer.pth").write_text("%s\nimport killer" % client)


def words_in(path):
    """Opens a file as its library does, and returns its words."""
    name = re.sub(r"\.conflict-\d+", "", path.name)
    if name.endswith(".db"):
        with tempfile.TemporaryDirectory() as folder:  # opening it would apply its journal
            for one in path.parent.glob(path.name + "*"):
                if one.name[len(path.name):] in ("", "-wal", "-journal"):
                    shutil.copy(one, folder)
            with contextlib.closing(sqlite3.connect(os.path.join(folder, path.name))) as db:
                assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
                return [row[0] for row in db.execute("select word from rows")]
    if name.endswith(".zip"):
        with zipfile.ZipFile(path) as archive:
            assert archive.testzip() is None
            return archive.namelist()
    if name.endswith(".h5"):
        with h5py.File(path, "r") as file:
            return [word for word in file if len(file[word][:]) == 2000]
    return [] if name.endswith(("-wal", "-shm", "-journal")) else raw_words(path)


def raw_words(path):
    return [word.decode() for word in WORD.findall(path.read_bytes())]


class Program:
    def __init__(self, name, steps, may_remove):
        self.name, self.steps, self.may_remove = name, steps, may_remove
        self.end = steps[-1][2]
        self.is_running, self.has_arrived = self.end == "hang", False
        self.is_aside = False  # its files are in a folder of their own; if an undo removes that, they come again


class Week(Case):
    disk = os.environ.get("SMALL_DISK")

    def test_nothing_is_lost(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.setUp()
                try:
                    self.live(seed)
                finally:
                    self.doCleanups()

    def live(self, seed):
        self.random, self.diary, self.count, self.checked = random.Random(seed), [], 0, 0
        self.prefix = "week-%d-%s-" % (seed, os.urandom(2).hex())
        self.programs, self.pools, self.runs = [], {}, []  # the steps of named pools; the names that can be undone
        self.owed, self.mine, self.present = set(), set(), set()  # the user's words are among those that are owed
        self.is_cut = False  # a killed process may have left half of a change, until the next command
        self.halfway = set()  # the words of such a half, which that command takes back
        self.addCleanup(self.cancel_all)
        self.write({".pytasksignore": "ignored/\n", "work.py": (HERE / "work.py").read_text()})
        with contextlib.closing(sqlite3.connect(self.folder / "results.db")) as db:
            db.executescript("pragma journal_mode = %s; create table rows (word, filler)" % ("wal", "delete")[seed % 2])
        for kind in "row", "member", "dataset", "line", "model", "pair", "raw":
            self.edit(kind)
        for _ in range(STEPS):
            actions = [self.edit, self.pool, self.resume, self.submit, self.cancel, self.attach, self.undo]
            self.check(self.random.choices(actions, [3, 2, 2, 4, 1, 3, 1])[0]() or set())
        self.cancel_all()
        for program in self.programs:
            self.check(self.attach([program]))
        self.undo_all()

    def fail(self, text):
        super().fail("\n".join([text, *self.diary, *sorted(map(str, self.paths()))]))

    # ---- What the user does. Each returns the words that may leave the folder. ----

    def edit(self, kind=None):
        step = self.step(kind)
        removed = self.seen_by([step])
        self.diary.append("edit %s" % step)
        with contextlib.chdir(self.folder):
            work.take(step)
        self.owed, self.mine = ((words - removed) | self.words_of([step]) for words in (self.owed, self.mine))
        return removed

    def pool(self):
        name = self.random.choice(["", self.prefix + "pool%d" % self.count])
        return self.start_pool(name, [self.step() for _ in range(self.random.randint(1, 3))])

    def resume(self):
        """It repeats some of the calls, or all, and may add one."""
        if not self.pools:
            return self.pool()
        name = self.random.choice(sorted(self.pools))
        steps = self.pools[name][:self.random.randint(1, 4)] + [self.step() for _ in range(self.random.randint(0, 1))]
        return self.start_pool(name, steps)

    def start_pool(self, name, steps):
        seen = self.seen_by(steps) | self.words_of(step for step in steps if step[0] in REMOVES)
        with self.trouble() as env:
            command = [ENVIRONMENT.name + "/bin/python", "work.py", "pool", name, json.dumps(steps)]
            (out, errors, _), = self.run_all([command], env)
        known = self.words_of(self.pools.get(name, ()))
        self.owed |= self.words_of(step for step in steps if step[1] in out.split()) - known
        if name:
            self.pools[name] = max(steps, self.pools.get(name, ()), key=len)
        self.runs += [name] if name else re.findall(r"runs undo (\S+)", errors)
        return seen

    def submit(self):
        steps = [self.step() for _ in range(self.random.randint(1, 3))]
        if steps[-1][0] in ("row", "member", "dataset", "model"):
            steps[-1][2] = self.random.choice(["", "hang", "crash"])
        name, reached = self.prefix + "program%d" % self.count, threading.Event()
        self.witness.actions[name] = reached.set
        self.command("submit", "--detach", "--environment", "nodes", "--run", name, "--env", "NAME=" + name,
                     "--env", "WITNESS=%d" % self.witness.server_address[1],
                     "python3", "work.py", "program", json.dumps(steps))
        self.programs.append(Program(name, steps, self.seen_by(steps)))
        if self.programs[-1].is_running:
            self.assertTrue(reached.wait(PATIENCE))
        if sum(program.is_running for program in self.programs) > 1:  # the node has few CPUs
            self.cancel()

    def cancel(self):
        for program in [program for program in self.programs if program.is_running][:1]:
            self.command("runs", "cancel", program.name, "--yes")
            program.is_running = False

    def cancel_all(self):
        for _ in self.programs:
            self.cancel()

    def attach(self, programs=None):
        """Several at once, which may be the same."""
        ended = [program for program in self.programs if not program.is_running]
        chosen = programs or ended and self.random.choices(ended, k=self.random.randint(1, 3))
        if not chosen or programs and programs[0].has_arrived:
            return set()
        before = self.contents()
        with contextlib.nullcontext({}) if programs else self.trouble() as env:
            is_quiet = not self.is_cut and all(
                one.has_arrived and one.is_aside == (self.folder / one.name).exists() for one in chosen
            )
            results = self.run_all([[os.environ["PROGRAM"], "runs", "attach", one.name] for one in chosen], env)
        if is_quiet and self.contents() != before:
            self.fail("a second attach has changed the folder")
        for program, (_, errors, status) in zip(chosen, results):
            if status == {"": 0, "crash": 137, "hang": 255}[program.end] and not re.search("early|No space", errors):
                if not program.has_arrived:
                    kinds = [REMOVES.get(step[0]) for step in program.steps]  # a later step may remove a word
                    self.owed |= self.words_of(
                        step for at, step in enumerate(program.steps)
                        if not step[2] and not (kinds[at] and kinds[at] in kinds[at + 1:])
                    )
                    self.runs.append(program.name)
                program.has_arrived, program.is_aside = True, (self.folder / program.name).exists()
            elif programs:
                self.fail("the files of %s do not arrive" % program.name)
        return set().union(*(program.may_remove for program in chosen))

    def undo(self):
        if self.runs:
            with self.trouble() as env:
                self.run_all([[os.environ["PROGRAM"], "runs", "undo", self.random.choice(self.runs)]], env)
        return self.present - self.mine

    def undo_all(self):
        """Each word of the user comes back with the commands that the manual names."""
        missing = self.mine - self.present
        for name in dict.fromkeys(reversed(self.runs)):
            while missing and not self.run_all([[os.environ["PROGRAM"], "runs", "undo", name]], {})[0][2]:
                self.check(self.present)
                missing -= self.present
        if missing - self.never_undone():
            self.fail("no undo brings back %s" % sorted(missing))

    def never_undone(self):
        """Returns the words that unnamed runs have replaced before they were killed, and could say their names."""
        return self.kept() if any("killed pool" in line for line in self.diary) else set()

    # ---- The tools for that ----

    def step(self, kind=None):
        self.count += 1
        return [kind or self.random.choice(KINDS), "word%04d" % self.count, ""]

    def words_of(self, steps):
        return {word for kind, word, _ in steps if kind != "no_raw"}

    def seen_by(self, steps):
        paths = [path for kind, _, _ in steps if kind in REMOVES for path in self.folder.glob(REMOVES[kind])]
        return {word for path in paths for word in raw_words(path)}

    @contextlib.contextmanager
    def trouble(self):
        """Yields the variables for a command. Now and then, that is killed, or finds the disk full."""
        chance, at, room = self.random.random(), self.random.randrange(6), self.random.randrange(100_000)
        if chance < 0.15 and self.disk:
            self.diary.append("the disk has %d bytes left" % room)
            with open(self.top / "ballast", "wb") as file:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.top).free - room)
        try:
            yield {"DIE_AT": str(at), "DIE_IN": str(self.folder) + "/"} if chance > 0.75 else {}
        finally:
            (self.top / "ballast").unlink(missing_ok=True)

    def run_all(self, commands, env):
        """Runs commands at the same time. Returns the output, the errors and the status of each."""
        env = {**os.environ, **self.homes(), "VIRTUAL_ENV": ENVIRONMENT.name, **env}
        started = [
            subprocess.Popen(command, cwd=self.folder, env=env, text=True, stdin=subprocess.DEVNULL,
                             stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            for command in commands
        ]
        results = [(*one.communicate(timeout=PATIENCE), one.returncode) for one in started]
        for command, (_, errors, status) in zip(commands, results):
            self.assertNotIn("killer.pth", errors)
            self.diary.append("%s: %s %d\n    %s" % (
                " ".join(command[1:]), "killed pool" * (status == -9), status, errors[-900:].replace("\n", "\n    "),
            ))
            self.is_cut = self.is_cut or status == -9 or "has ended early" in errors
        return results

    def command(self, *args):
        if self.run_all([[os.environ["PROGRAM"], *args]], {})[0][2]:
            self.fail("a command has failed")
        self.is_cut = self.is_cut and args[0] != "submit"

    def paths(self):
        return [path for path in self.folder.rglob("*") if path.is_file() and "/.pytasks-" not in str(path)]

    def contents(self):
        return {path: path.read_bytes() for path in self.paths()}

    def kept(self):
        return {word for path in self.cache.glob("state/pytasks/undo/*/kept/*") for word in raw_words(path)}

    # ---- What must hold ----

    def check(self, may_leave):
        found = {}
        for path in self.paths():
            try:
                found[path] = raw_words(path) if "unfinished" in str(path) else words_in(path)
            except Exception as err:
                self.fail("%s does not open: %r" % (path, err))
        present = {word for words in found.values() for word in words}
        if self.owed - present - self.kept():
            self.fail("lost: %s" % sorted(self.owed - present - self.kept()))
        left = (self.present & self.owed) - present - may_leave - self.halfway
        if left:
            self.fail("removed by somebody who had not seen it: %s" % sorted(left))
        is_killed = re.search("killed pool|has ended early", "".join(self.diary[self.checked:]))
        self.halfway = (self.halfway - (self.present - present)) | (present - self.present if is_killed else set())
        self.present, self.checked = present, len(self.diary)
        twice = collections.Counter(found.get(self.folder / "table.csv", ()))
        twice = {word for word in twice if twice[word] > 1} - self.words_of(sum(self.pools.values(), []))
        if twice:
            self.fail("appended twice: %s" % sorted(twice))
        pair = {word for path in found if path.parent == self.folder / "out" for word in found[path]}
        if len(pair) > 1 and not self.is_cut and not any(self.folder.glob("out/*.conflict-*")):
            self.fail("out has the files of several writers")


if __name__ == "__main__":
    unittest.main()
