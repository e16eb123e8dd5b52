"""Passes large values through the cluster: bulky.py WAY MIB. They all differ, so that none is stored only once."""

import sys

import pytasks

EACH = 4 << 20  # bytes
SMALL = 40 << 10  # these stay in the record of their task


def make(number):
    return number.to_bytes(4, "big") * (EACH // 4)


def check(value):
    number = int.from_bytes(value[:4], "big")
    return number if value == make(number) else None


@pytasks.task(exact=True)
def kept(number):
    return make(number)


if __name__ == "__main__":
    way = sys.argv[1]
    if way == "small":
        EACH = SMALL
    count = (int(sys.argv[2]) << 20) // EACH
    if way == "tasks":
        for number in range(count):
            future = kept.submit(number)
            assert check(future.result()) == number
            if number == 0:
                print(future.id)
    else:
        with pytasks.Executor(3) as pool:
            if way == "results":
                got = map(check, pool.map(make, range(count)))
            elif way == "small":
                got = (check(future.result()) for future in [pool.submit(make, number) for number in range(count)])
            else:
                got = pool.map(check, map(make, range(count)))
            assert list(got) == list(range(count))
