"""Checks the results of the tasks in $IDS, a list of objects with their ids by case.

It runs with the client of a release and with today's. Only the session that made a call reads its result, so there is
no public way to do that. If these private names move, import them from either place."""

import json
import os
import sys

from pytasks import cluster
from pytasks._executor.answers import answer_in
from pytasks._executor.envelope import Failure, unseal

from shop import Order, SoldOut, app
from work import Account, Overdrawn, Pair

try:
    from pytasks._program.pickling import Parcel, load
except ImportError:
    from pytasks._executor.pickling import Parcel, load


def value_of(item):
    if isinstance(item, Failure):
        assert item.parcels, item.described
        item = item.parcels[0]
    value = load(item, is_worker=False)[0] if isinstance(item, Parcel) else item
    if isinstance(value, BaseException) and not isinstance(value, Overdrawn):
        raise value
    return value


def calls(id):
    task = cluster.task(id)
    error = task.exception(timeout=60)
    answer = unseal(task.result()["data"]) if error is None else answer_in(error)
    if answer is None:
        raise error
    return [value_of(item) for item in answer.values]


def plain(id):
    return cluster.task(id).result(timeout=60)


def message(id):
    return app.AsyncResult(id).get(timeout=60, propagate=False)


def described(error):
    return type(error), error.args, getattr(error, "amount", None)


CASES = {  # how to read a task, and the results of the case's tasks in any order
    "function": (calls, [[32, 42]]),
    "library options": (calls, [["0.33333"]]),
    "lambda": (lambda id: calls(id)[0](100), [111]),
    "instance": (calls, [[Account("ann", 6), Account("ann", 7)]]),
    "exception": (lambda id: described(calls(id)[0]), [(Overdrawn, ("ann lacks 3",), 3)]),
    "exception as argument": (calls, [["bob lacks 4, 4"]]),
    "large": (calls, [[("0123456789" * 2000)[1:]], ["789"]]),
    "file": (lambda id: calls(id)[0].read_text(), ["HELLO"]),
    "inherited": (calls, [[(True, [7, 0], [0, 0], False)]]),
    "pool": (calls, [[[10, 20]]]),
    "joblib": (lambda id: calls(id)[0].values, [[Pair(1, 2)]]),
    "settings": (plain, [40]),
    "notebook task": (plain, [14]),
    "notebook executor": (calls, [[33]]),
    "celery json": (message, [3]),
    "celery pickle": (message, [Order(8)]),
    "celery exception": (lambda id: described(message(id)), [(SoldOut, ("tea",), None)]),
    "celery chain": (message, [7]),
    "celery chord": (message, [6]),
}


def main():
    for name, ids in (case for group in json.loads(os.environ["IDS"]) for case in group.items()):
        print("case:", name, flush=True)
        read, want = CASES[name]
        try:
            got = sorted(map(read, ids), key=repr)
        except Exception as err:
            # A lambda is compiled code. Another Python than the one that saved it must refuse it, and say why.
            is_other_python = os.environ["SAVED_PYTHON"] != "%d.%d" % sys.version_info[:2]
            if name == "lambda" and is_other_python and "the same version of Python" in str(err):
                continue
            raise
        assert got == sorted(want, key=repr), "got %.300r, want %.300r" % (got, want)


main()
