"""Somebody else's application, which knows nothing of pytasks."""

from celery import Celery

BROKER_URL = "memory://"

app = Celery("tickets", broker=BROKER_URL, backend="cache+memory://")

URGENT = 9 if BROKER_URL.startswith("amqp://") else 0


@app.task
def reserve(seat):
    return "seat %s is reserved" % seat
