"""Passes large values through the cluster: bulky.py WAY MIB. They all differ, so that none is stored only once."""

import sys

import pytasks

EACH = 4  # MiB


def make(number):
    return number.to_bytes(4, "big") * (EACH << 18)


def check(value):
    number = int.from_bytes(value[:4], "big")
    return number if value == make(number) else None


@pytasks.task(exact=True)
def kept(number):
    return make(number)


if __name__ == "__main__":
    way, count = sys.argv[1], int(sys.argv[2]) // EACH
    if way == "tasks":
        for number in range(count):
            future = kept.submit(number)
            assert check(future.result()) == number
            if number == 0:
                print(future.id)
    else:
        with pytasks.Executor(3) as pool:  # larger chunks would fill these small disks while they run
            if way == "results":
                got = map(check, pool.map(make, range(count), chunksize=1))
            else:
                got = pool.map(check, map(make, range(count)), chunksize=1)
            assert list(got) == list(range(count))
