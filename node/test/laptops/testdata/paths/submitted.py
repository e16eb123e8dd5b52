"""Reads and writes as on Windows, in the program and in its call."""

import os
from queue import OWN

import pytasks


def read():
    return ord(open(r"DATA\a.txt").read())


if __name__ == "__main__" and OWN:
    with pytasks.Executor() as pool:
        print([read(), pool.submit(read).result()])
    os.mkdir("out")
    with open(r"out\a:b.txt", "w") as file:
        print("\xe9", file=file)
