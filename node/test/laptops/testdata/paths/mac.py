"""Reads a file by the composed form of its name, and writes one whose name is not UTF-8."""

import glob
from pathlib import Path

import pytasks


def work():
    open(b"\xff.txt", "w").close()
    return open("caf\xe9.txt").read()


if __name__ == "__main__":
    with pytasks.Executor(folder=".") as pool:
        print(pool.submit(work).result(), glob.glob("%*"), pool.submit(Path, "\udcff.txt").result())
