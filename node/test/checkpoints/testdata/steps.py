"""Notes each step that it begins in a shared folder, and finishes it when the test creates a file there."""

import os
import random
import sys
import time
from dataclasses import dataclass

from pytasks import Executor, File, current, task


@dataclass
class State:
    step: int
    random: tuple
    large: bytes
    notes: File


@task(where={"here": "yes"}, max_attempts=1)
def steps(shared: str, count: int):
    call, rng, first, large = current(), random.Random(1), 0, bytes(2 << 20)
    if call.saved:
        first, large = call.saved.step, call.saved.large
        rng.setstate(call.saved.random)
        call.saved.notes.save("notes")
    for step in range(first, count):
        with open("notes", "a") as notes:
            print(rng.random(), file=notes)
        large += bytes([step])
        yield File("notes")
        if call.id:
            with open(shared + "/python", "a") as begun:
                begun.write("%d@%s " % (step, call.node))
        while not os.path.exists("%s/%d" % (shared, step)):
            if call.stopping:
                call.move()
            time.sleep(0.02)
        call.save(State(step + 1, rng.getstate(), large, File("notes")))
    yield [len(large), list(large[-count:])]


def contents(items):
    return [item.read_text() if isinstance(item, File) else item for item in items]


def saves():
    current().save(1)


if __name__ == "__main__":
    arguments = sys.argv[1], int(sys.argv[2])
    got, want = contents(steps.remote(*arguments)), contents(steps(*arguments))
    print("as a local call" if got == want else (got, want))
    with Executor(1) as executor:
        print(executor.submit(saves).exception())
