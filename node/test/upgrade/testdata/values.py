"""Passes values as a program for release 2257499 does."""

import dataclasses
import datetime
import os
from decimal import Decimal
from typing import Optional, Tuple

from pytasks import ClusterError, task, workflow


@dataclasses.dataclass
class Point:
    x: float


@task
def declared(point: Point, pair: Tuple[int, int], day: datetime.date, number: Optional[float]):
    return repr((point, pair, day, number))


@task
def echo(value):
    return value


@task
def make():
    return (1, 2), {3: Decimal("0.5")}, b"hi", float("inf")


def check(got, want):
    assert got == want, "got %r, want %r" % (got, want)


def main():
    is_new_client, is_new_node = (os.environ[name] == "true" for name in ("NEW_CLIENT", "NEW_NODE"))
    infinity = float("inf") if is_new_client and is_new_node else None
    arguments = Point(1.0), (2, 3), datetime.date(2030, 1, 2)
    check(declared.remote(*arguments, float("inf")), declared(*arguments, infinity))
    check(echo.remote(arguments), [{"x": 1.0}, [2, 3], "2030-01-02"])
    lookalike = {"$pytasks": "tuple", "value": [1]}
    check(echo.remote(lookalike), lookalike)
    made = [[1, 2], {"3": "0.5"}, "aGk=", infinity]
    check(make.remote(), made)
    with workflow("values"):
        step = make.submit()
        part, each = echo.submit(step[1]["3"]), echo.map(step[0])
    check([step.result(), part.result(), each.result()], [made, "0.5", [1, 2]])
    if is_new_client:
        from values_exact import exact

        try:
            check((exact.remote((1, 2)), is_new_node), ((1, 2), True))
        except ClusterError as err:
            check((is_new_node, "Upgrade all of its nodes" in str(err)), (False, True))


if __name__ == "__main__":
    main()
