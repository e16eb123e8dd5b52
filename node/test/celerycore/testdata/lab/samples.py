"""An application that uses pickle, and whose tasks share a process."""

import threading

from celery import Celery

import pytasks.celery  # noqa: F401

app = Celery("lab", broker="pytasks://", backend="pytasks://", set_as_current=False)
app.conf.update(task_serializer="pickle", result_serializer="pickle", accept_content=["pickle"], result_extended=True)
meeting = threading.Barrier(3)


@app.task(shared=False)
def double(value):
    return value * 2


@app.task(bind=True, shared=False)
def meet(self, name):
    if not self.request.retries:
        meeting.wait(120)
        raise self.retry(countdown=0)
    return name, self.request.id
