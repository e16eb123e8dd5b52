"""Uses the Python client as programs written for release 2257499 do, and checks the answers."""

import asyncio
import uuid

from pytasks import ClusterError, File, TaskFailed, cluster, item, task, workflow


@task
def total(amount: int, price: float = 1.0) -> float:
    if amount < 0:
        raise ValueError("the amount is negative")
    print("adding up")
    return amount * price


@task
def count(to: int):
    yield from range(to)


@task
def shout(text: File) -> File:
    with open("loud.txt", "w") as out:
        out.write(text.read_text().upper())
    return File("loud.txt")


@task(cache=True)
def orders(number: int) -> list:
    return [{"amount": n} for n in range(number)]


def check(got, want):
    assert got == want, "got %r, want %r" % (got, want)


def raised(kind, call, *args):
    try:
        call(*args)
    except kind as err:
        return err
    raise AssertionError("no %s was raised" % kind.__name__)


def calls():
    check(total.remote(3, price=2.5), 7.5)
    check(cluster.test.main.add.remote(1, y=2), 3)
    check(list(total.map(range(3), price=2.0)), [0.0, 2.0, 4.0])
    check(sorted(total.map([(1, 2.0), (3, 4.0)], unpack=True, ordered=False)), [2.0, 12.0])
    check(list(count.stream(3)), [0, 1, 2])
    with open("letter.txt", "w") as out:
        out.write("hello")
    check(shout.remote(File("letter.txt")).read_text(), "HELLO")


async def futures():
    tag = uuid.uuid4().hex
    future = total.options(tags=tag, priority=7, timeout="5m").submit(4)
    check(await future, 4.0)
    check((future.status, future.args["amount"], future.logs()), ("SUCCESS", 4, "adding up\n"))
    check(cluster.task(future.id).result(), 4.0)
    check([found.id for found in cluster.tasks(tag=tag)], [future.id])
    check(next(iter(cluster.events(tag=tag, status="SUCCESS", since="1h")))["task"], future.id)
    later = total.options(delay=3600).submit(1)
    check((later.status, later.cancel()), ("SCHEDULED", True))


def errors():
    err = raised(ValueError, total.remote, -1)
    check((isinstance(err, TaskFailed), err.type, err.reason), (True, "ValueError", "error"))
    check(list(total.map([1, -1], errors="skip")), [1.0])
    raised(TypeError, cluster.test.main.add.remote, "one", 2)
    raised(ClusterError, lambda: cluster.task("no-such-task").result())


def cache_workflows_and_schedules():
    orders.remote(2)
    again = orders.submit(2)
    check((again.result(), again.info()["cached"]), ([{"amount": 0}, {"amount": 1}], True))
    with workflow("books") as books:
        paid = total.map(orders.submit(3), amount=item["amount"], price=2.0)
    check((books.wait(), paid.result()), ("SUCCESS", [0.0, 2.0, 4.0]))
    cluster.schedules.set("sums", "@yearly", cluster.test.main.add, {"x": 1, "y": 2})
    check(cluster.schedules.run("sums").result(), 3)
    cluster.schedules.remove("sums")


if __name__ == "__main__":
    calls()
    asyncio.run(futures())
    errors()
    cache_workflows_and_schedules()
