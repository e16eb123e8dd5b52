"""Maps a function with a large argument and an initializer while the test kills the leader."""

import functools
import time

import pytasks

offset = None


def start(value):
    global offset
    offset = value


def look_up(table, index):
    time.sleep(0.05)
    return table[index * 1000] + offset


if __name__ == "__main__":
    table = bytes(range(251)) * 4000
    with pytasks.Executor(initializer=start, initargs=(7,)) as pool:
        results = pool.map(functools.partial(look_up, table), range(300))
        got = [next(results) for _ in range(60)]
        print("kill the leader", flush=True)
        got += results
    print("equal" if got == [table[index * 1000] + 7 for index in range(300)] else got)
