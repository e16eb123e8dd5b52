"""Uses a package that the nodes lack. With --leave, it prints the id of a call that waits for environments=open."""

import os
import sys

import units

import pytasks


@pytasks.task
def inches(feet: int) -> int:
    return feet * units.INCHES


if __name__ == "__main__":
    pytasks.connect(environment="local")
    assert inches.remote(1) == 12
    if "--leave" in sys.argv:
        print(inches.options(where={"environments": "open"}).submit(2).id, flush=True)
        os._exit(0)
