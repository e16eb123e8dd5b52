"""A Celery application. Saved pickles name its classes, so keep those."""

import dataclasses

from celery import Celery

import pytasks.celery  # noqa: F401

app = Celery("shop", broker="pytasks://", backend="pytasks://")
app.conf.update(accept_content=["json", "pickle"], result_serializer="pickle")


@dataclasses.dataclass
class Order:
    amount: int


class SoldOut(Exception):
    pass


@app.task
def add(x, y):
    return x + y


@app.task
def total(numbers):
    return sum(numbers)


@app.task(serializer="pickle")
def double(order):
    return Order(2 * order.amount)


@app.task
def reserve(item):
    raise SoldOut(item)
