"""Starts programs in folders of their own, and looks at what they leave."""

import collections
import difflib
import glob
import hashlib
import json
import os
import pathlib
import re
import shutil
import socketserver
import subprocess
import sys
import tempfile
import textwrap
import threading
import unittest

from operations import Operations, listing
from pytasks._folder.format import ENTRY, FILE, Entry

HERE = pathlib.Path(__file__).resolve().parent
SEEDS = range(int(os.environ["FIRST_SEED"]), int(os.environ["FIRST_SEED"]) + int(os.environ["SEEDS"]))
DATA_DIRS = os.environ["DATA_DIRS"].split(",")
PATIENCE = 120  # seconds
SUMMARY = re.compile(r"pytasks: files of \S+ in .*: (.*)\. To take that back: pytasks runs undo (.*)\n")
checked = set()  # the heads and pages that spoiled_files has seen

# The beginning of each story.
PRELUDE = """
import os, pathlib, signal, socket, subprocess, sys, time
import pytasks
from pathlib import Path

WITNESS = int(os.environ.get("WITNESS", 0))

def meet(name):
    with socket.create_connection(("127.0.0.1", WITNESS)) as test:
        test.sendall(name.encode() + b"\\n")
        return int(test.makefile().readline())

def append(path, text):
    with open(path, "a") as file:
        file.write(text)

def read(path):
    return Path(path).read_text()

def write(path, text):
    Path(path).write_text(text)
"""


def ask(request):
    """Has the Go test kill or start nodes."""
    print(request, flush=True)
    sys.stdin.readline()


def shelf_files(node=0):
    return sorted(glob.glob(DATA_DIRS[node] + "/folders/*/files/*"))


def spoiled_files():
    """Returns the paths of the files that the first node no longer has as their versions say."""
    spoiled = []
    for head in set(glob.glob(DATA_DIRS[0] + "/folders/*/versions/*")) - checked:
        files = pathlib.Path(head).parent.parent / "files"
        pages = {page["hash"][:32] for page in json.loads(pathlib.Path(head).read_text())["pages"]} - checked
        checked.update([head, *pages])
        for page in ((files / name).read_bytes() for name in pages):
            while page:
                lengths = ENTRY.unpack_from(page)
                end = ENTRY.size + lengths[0] + lengths[-1]
                entry, page = Entry.unpack(page[:end]), page[end:]
                if entry.kind == FILE and not matches(files / entry.slot.hex(), entry):
                    spoiled.append(entry.path)
    return spoiled


def matches(path, entry):
    info, content = path.stat(), path.read_bytes()
    return (info.st_mode & 0o777, info.st_mtime_ns, info.st_size) == (entry.mode, entry.mtime, entry.size) and all(
        hashlib.sha256(content[offset:offset + size]).digest() == hash for hash, offset, size in entry.blocks()
    )


class Witness(socketserver.ThreadingTCPServer):
    """Counts how often each call runs, and tells the call. Its first run waits for the action with its name."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self):
        self.runs, self.actions, self.lock = collections.Counter(), {}, threading.Lock()
        super().__init__(("127.0.0.1", 0), None)
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def finish_request(self, request, address):
        name = request.makefile().readline().strip()
        with self.lock:
            self.runs[name] += 1
            count, action = self.runs[name], self.actions.pop(name, None)
        if action:
            action()
        try:
            request.sendall(b"%d\n" % count)
        except OSError:
            pass  # the action has killed it


class Case(unittest.TestCase):
    maxDiff = None
    disk = None  # the folder for those of the tests

    def setUp(self):
        self.top = pathlib.Path(tempfile.mkdtemp(prefix="pytasks-caller-", dir=self.disk)).resolve()
        self.addCleanup(shutil.rmtree, self.top)
        self.folder, self.cache = self.top / "project", self.top / "cache"
        self.folder.mkdir()
        self.witness = Witness()
        self.addCleanup(self.witness.server_close)
        self.addCleanup(self.witness.shutdown)

    def homes(self):
        return {"XDG_CACHE_HOME": str(self.cache), "XDG_STATE_HOME": str(self.cache / "state")}

    def start(self, *args, **env):
        env = {**os.environ, **self.homes(), "WITNESS": self.witness.server_address[1], **env}
        program = subprocess.Popen(
            [sys.executable, "-B", *map(str, args)], cwd=self.folder, text=True, stdin=subprocess.DEVNULL,
            env={name: str(value) for name, value in env.items()}, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )
        self.addCleanup(program.__exit__, None, None, None)
        self.addCleanup(program.kill)
        return program

    def output(self, *args, **env):
        program = self.start(*args, **env)
        out, self.errors = program.communicate(timeout=PATIENCE)
        self.assertEqual(program.returncode, 0, self.errors)
        self.summaries, self.errors = SUMMARY.findall(self.errors), SUMMARY.sub("", self.errors)
        return out.splitlines()

    def together(self, *names):
        """Makes some calls wait for each other."""
        self.witness.actions.update(dict.fromkeys(names, threading.Barrier(len(names), timeout=PATIENCE).wait))

    def write(self, files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def files(self):
        paths = (path for path in self.folder.rglob("*") if path.is_file() and path.suffix != ".py")
        return {str(path.relative_to(self.folder)): path.read_text() for path in paths}

    def story(self, functions, main, *args, **env):
        """Runs a program that has pool, and returns its lines."""
        main = "with pytasks.Executor(folder='.') as pool:\n" + textwrap.indent(textwrap.dedent(main), "    ")
        source = PRELUDE + textwrap.dedent(functions) + "\nif __name__ == '__main__':\n" + textwrap.indent(main, "    ")
        if not (self.folder / "story.py").exists() or (self.folder / "story.py").read_text() != source:
            self.write({"story.py": source})  # a named run may depend on its time
        return self.output("story.py", *args, **env)

    def fill(self, seed):
        """Gives program.py a new folder."""
        self.folder = pathlib.Path(tempfile.mkdtemp(dir=self.top))
        for name in "program.py", "operations.py":
            shutil.copy(HERE / name, self.folder)
        (self.folder / "logs").mkdir()
        for number in range(4):
            (self.folder / "data" / str(number)).mkdir(parents=True)
            operations = Operations("%d %d" % (seed, number), str(self.folder / "data" / str(number)))
            operations.run(15)
        (self.folder / "data/0/large").write_bytes(operations.content(5 << 20))
        self.witness.runs.clear()

    def outcome(self):
        """Describes the folder of program.py. Calls that run at the same time append in any order."""
        logs = sorted((path.name, line) for path in self.folder.glob("logs/*") for line in path.read_text().split("\n"))
        return [*sorted(os.listdir(self.folder)), *listing(str(self.folder / "data")), *map(str, logs)]

    def local(self, seed, *run):
        """Returns what program.py prints and leaves with a local pool, and makes a new folder."""
        self.fill(seed)
        want = self.output("program.py", "local", seed, *run) + self.outcome()
        self.fill(seed)
        return want

    def assertSame(self, got, want):
        """Shows the first difference, and the earlier operations on its name."""
        if got != want:
            first = next((i for i, pair in enumerate(zip(got, want)) if pair[0] != pair[1]), min(len(got), len(want)))
            diff = list(difflib.unified_diff(want, got, "local", "cluster", n=1, lineterm=""))[:16]
            done = [line for line in want[:first] if " do_" in line][-45:]
            self.fail("\n".join([*done, *diff, self.errors]).replace("long" * 60, "long..."))
