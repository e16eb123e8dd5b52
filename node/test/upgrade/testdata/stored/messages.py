"""Sends Celery messages, and writes their ids as leave.py does. results.py has the right results."""

import json
import os

from celery import chord

from shop import Order, add, double, reserve, total


def send(**options):
    return {
        "celery json": add.apply_async((1, 2), **options),
        "celery pickle": double.apply_async((Order(4),), **options),
        "celery exception": reserve.apply_async(("tea",), **options),
        "celery chain": (add.s(1, 2).set(**options) | add.s(4)).delay(),
        "celery chord": chord([add.s(n, n).set(**options) for n in (1, 2)], total.s()).delay(),
    }


finished, waiting = send(), send(queue="later")
for result in finished.values():
    result.get(timeout=60, propagate=False)
with open(os.environ["IDS"], "w") as file:
    json.dump({name: {"finished": [finished[name].id], "waiting": [waiting[name].id]} for name in finished}, file)
