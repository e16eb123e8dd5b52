"""Runs embed.py as a whole program, and checks its vectors. The rows embed and again use it."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
import time
from importlib import import_module
from pathlib import Path

from embed import MODEL
from harness import HERE, output
from rows import CPUS

HF_HOME = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "pytasks-test" / "compare-models"
VARIABLES = {"HF_HOME": str(HF_HOME), "HF_HUB_OFFLINE": "1"}
WORDS = (HERE.parents[1] / "LICENSE").read_text().split()


def download() -> None:
    """Gets the model once. The systems then run without a hub."""
    if not (HF_HOME / "complete").exists():
        output(sys.executable, "-B", "-c", f"import sentence_transformers as s; s.SentenceTransformer({MODEL!r})",
               env={**os.environ, "HF_HOME": str(HF_HOME)})
        (HF_HOME / "complete").touch()


def write_project(files: int, texts: int) -> None:
    """Its script differs from all earlier ones, so no worker has its model yet."""
    shutil.rmtree("project", ignore_errors=True)
    os.makedirs("project/texts")
    Path("project/embed.py").write_text(f"{(HERE / 'embed.py').read_text()}\n# {os.urandom(8).hex()}\n")
    for number in range(files):
        words = random.Random(number)
        lines = (" ".join(words.choices(WORDS, k=words.randint(10, 60))) for _ in range(texts))
        Path(f"project/texts/{number:05}.txt").write_text("\n".join(lines))


def run(system: str, address: str = "") -> tuple[float, float]:
    """Returns the seconds from the start of the program to its first result, and to its end."""
    begin, command = time.perf_counter(), [sys.executable, "-B", "embed.py", system, str(CPUS), address]
    with subprocess.Popen(command, cwd="project", stdout=subprocess.PIPE, text=True) as program:
        assert program.stdout
        times = [time.perf_counter() - begin for line in program.stdout if line == "first\n"]
    if program.returncode != 0:
        raise ChildProcessError(f"embed.py exited with {program.returncode}")
    return times[0], time.perf_counter() - begin


def check(texts: int) -> None:
    """Compares the vectors of the first and the last file with those that this process computes."""
    numpy, embed, files = import_module("numpy"), import_module("embed"), sorted(Path("project/texts").iterdir())
    if embed.model is None:
        embed.load()
    got = numpy.load("vectors.npy")
    os.remove("vectors.npy")
    want = numpy.concatenate([embed.embed(files[0]), embed.embed(files[-1])])
    if len(got) != texts * len(files) or not numpy.allclose(numpy.r_[got[:texts], got[-texts:]], want, atol=1e-5):
        raise ValueError("the vectors are wrong")
