"""Makes three calls that change the folder, and prints their random results. Then it makes a fourth call.

Saved results belong to this exact text, so never change it."""

import argparse
import os
import subprocess
import time
from pathlib import Path

import pytasks


def measure(n):
    Path("out").mkdir(exist_ok=True)
    Path("out", str(n)).write_text(Path("input").read_text() * n)
    with open("log", "a") as log:
        print("call", n, file=log)
    if n == 1:
        os.remove("obsolete")
    Path("latest").write_text("%d\n" % n)
    return os.urandom(4).hex()


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("run")
    parser.add_argument("--wait", action="store_true", help="the fourth call waits for the label RUN=open")
    parser.add_argument("--die", action="store_true", help="end like a killed program, once that call is sent")
    options = parser.parse_args()
    gate = {options.run: "open"} if options.wait else {}
    with pytasks.run(options.run):
        with pytasks.Executor(2, folder=".") as pool:
            print(*[pool.submit(measure, n).result() for n in (1, 2, 3)], flush=True)
        with open("starts", "a") as starts:
            print("start", file=starts)
        if "PYTASKS_SAVE" in os.environ:
            subprocess.run(os.environ["PYTASKS_SAVE"], check=True)
        with pytasks.Executor(2, folder=".", where=gate, tags=["last-of-" + options.run]) as pool:
            last = pool.submit(measure, 4)
            if options.die:
                while not list(pytasks.cluster.tasks(tag="last-of-" + options.run)):
                    time.sleep(0.05)
                os._exit(0)
            last.result()


if __name__ == "__main__":
    main()
