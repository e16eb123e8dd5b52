"""Makes calls whose pickles and scripts name as many private modules of pytasks as possible.

Saved pickles also name the classes in this file, so keep those. results.py has the right results."""

import collections
import dataclasses
import decimal
import functools
import mmap
import threading

import pytasks

Pair = collections.namedtuple("Pair", "left right")
MISSING = object()
FOUND = {}
RATE = 1
OFFSET = 0
GRID = ROW = SHARED = None


@dataclasses.dataclass
class Account:
    owner: str
    balance: int

    def plus(self, amount):
        return Account(self.owner, self.balance + amount)


class Overdrawn(Exception):
    def __init__(self, owner, amount):
        super().__init__("%s lacks %d" % (owner, amount))
        self.amount = amount


def start(offset):
    global OFFSET
    OFFSET = offset


def scale(x):
    return x * RATE + OFFSET


def third(x):
    return str(decimal.Decimal(x) / 3)


def adder(n):
    return lambda x: x + n


def withdraw(account, amount):
    raise Overdrawn(account.owner, amount - account.balance)


def explain(error):
    return "%s, %d" % (error, error.amount)


def cut(text, start):
    return text[start:]


def shout(text):
    with open("loud.txt", "w") as out:
        out.write(text.read_text().upper())
    return pytasks.File("loud.txt")


def inherited():
    GRID[1, 0] = 7
    return FOUND["key"] is MISSING, ROW.tolist(), SHARED.tolist(), SHARED.flags.writeable


def in_joblib(options):
    import joblib  # at the top, it would cost each worker a second

    with pytasks.joblib_backend(**options):
        joblib.Parallel(n_jobs=2)([joblib.delayed(Pair)(1, right=2)])


@pytasks.task
def with_settings(x):
    return x * RATE


def cases():
    """Yields the name of each case, its number of tasks, and a function that starts them with some options."""
    import numpy  # at the top, each worker would import it

    global RATE, GRID, ROW, SHARED
    RATE, GRID, SHARED = 10, numpy.zeros((2, 2), int), numpy.frombuffer(mmap.mmap(-1, 2), "u1")
    ROW, FOUND["key"] = GRID[1], MISSING
    decimal.getcontext().prec = 5
    with open("letter.txt", "w") as out:
        out.write("hello")
    ann, large = Account("ann", 5), "0123456789" * 2000  # enough to travel as a file

    def executor(options, **more):
        return pytasks.Executor(2, **options, **more)

    yield "function", 1, lambda o: executor(o, initializer=start, initargs=[2]).map(scale, [3, 4], chunksize=2)
    yield "library options", 1, lambda o: executor(o).submit(third, x=1)
    yield "lambda", 1, lambda o: executor(o).submit(lambda f: adder(f(RATE)), adder(1))
    yield "instance", 1, lambda o: executor(o).map(Account.plus, [ann, ann], [1, 2], chunksize=2)
    yield "exception", 1, lambda o: executor(o).submit(withdraw, ann, 8)
    yield "exception as argument", 1, lambda o: executor(o).submit(explain, Overdrawn("bob", 4))
    yield "large", 2, lambda o: executor(o).map(functools.partial(cut, large), [1, 19_997], chunksize=1)
    yield "file", 1, lambda o: executor(o).submit(shout, pytasks.File("letter.txt"))
    yield "inherited", 1, lambda o: executor(o).submit(inherited)
    yield "pool", 1, lambda o: pytasks.Pool(2, **o).imap(scale, [1, 2], chunksize=2)
    yield "joblib", 1, lambda o: threading.Thread(target=in_joblib, args=[o], daemon=True).start()
    yield "settings", 1, lambda o: with_settings.options(**o).submit(4)


if __name__ == "__main__":
    import leave

    leave.main(cases())
