"""What the user, the calls and the programs of week.py do to files. Each piece of content is a word of its own.

    work.py program STEPS       takes the steps itself
    work.py pool RUN STEPS      makes a call for each, one after the other; RUN may be empty
"""

import json
import os
import shutil
import signal
import socket
import sqlite3
import sys
import time
import zipfile


def pause(end):
    """Lets the test cancel the program in the middle of a file, or crashes there."""
    if end == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if end == "hang":
        with socket.create_connection(("127.0.0.1", int(os.environ["WITNESS"]))) as test:
            test.sendall(os.environ["NAME"].encode() + b"\n")
        time.sleep(1000)


def row(word, end):
    db = sqlite3.connect("results.db")
    try:
        db.execute("pragma synchronous = off")
        with db:
            db.execute("insert into rows values (?, zeroblob(3000))", [word])
        pause(end)
    finally:
        db.close()


def member(word, end):
    with zipfile.ZipFile("archive.zip", "a") as archive:
        archive.writestr(word, "x" * 20_000)
        pause(end)


def dataset(word, end):
    import h5py

    with h5py.File("data.h5", "a") as file:
        file[word] = list(range(2000))
        pause(end)


def line(word, end):
    with open("table.csv", "a") as table:
        print(word, file=table)


def model(word, end):
    with open("model.zip", "wb") as file, zipfile.ZipFile(file, "w") as archive:
        archive.writestr(word, "x" * 20_000)
        file.flush()
        pause(end)


def pair(word, end):
    shutil.rmtree("out", ignore_errors=True)
    os.mkdir("out")
    for name in "out/settings", "out/part-" + word:
        with open(name, "w") as file:
            file.write(word)


def version(word, end):
    os.makedirs("ignored", exist_ok=True)
    with open("ignored/version-%d" % len(os.listdir("ignored")), "w") as file:
        file.write(word)


def raw(word, end):
    with open("raw.txt", "w") as file:
        file.write(word)


def no_raw(word, end):
    if os.path.exists("raw.txt"):
        os.remove("raw.txt")


def take(step):
    kind, word, end = step
    globals()[kind](word, end)


if __name__ == "__main__":
    if sys.argv[1] == "program":
        for step in json.loads(sys.argv[2]):
            take(step)
    else:
        import pytasks

        with pytasks.Executor(2, folder=".", **({"run": sys.argv[2]} if sys.argv[2] else {})) as pool:
            for step in json.loads(sys.argv[3]):
                pool.submit(take, step).result()
                print(step[1], flush=True)
