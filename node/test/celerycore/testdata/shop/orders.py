"""An application with the default settings of Celery."""

import ast
import functools
import os
import signal
import sys
import time

from celery import Celery, Task, group, signals
from celery.contrib.abortable import AbortableTask
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger
from celery.worker.request import Request
from kombu import serialization

import pytasks.celery

serialization.register(
    "backwards", lambda value: ascii(value)[::-1], lambda text: ast.literal_eval(text[::-1]), "application/x-backwards"
)
app = Celery("shop", broker="pytasks://", backend="pytasks://")
app.conf.accept_content = ["json", "backwards"]
task = functools.partial(app.task, shared=False)
log = get_task_logger(__name__)
seen = []  # the signals of this process

for name in ("worker_init", "worker_process_init", "worker_ready", "task_received", "task_prerun"):
    getattr(signals, name).connect(lambda name=name, **_: name in seen or seen.append(name), weak=False)


class Declined(Exception):
    pass


@task
def add(x, y):
    return x + y


@task
def total(numbers):
    return sum(numbers)


@task
def echo(first=None, *rest, **named):
    return [first, list(rest), named]


@task(Request="orders:Watched")
def watched():
    raise Declined


@task
def decline(*reasons):
    raise Declined(*reasons)


@task
def unwritable():
    return object()


@task(ignore_result=True)
def silent(value):
    return value


@task(bind=True)
def about(self):
    log.info("about %s", self.name)
    return {"id": self.request.id, "tenant": self.request.get("tenant"), "signals": seen}


@task(bind=True, autoretry_for=(Declined,), max_retries=2, default_retry_delay=0)
def stubborn(self, needed):
    if self.request.retries < needed:
        raise Declined(self.request.retries)
    return self.request.retries


@task(bind=True)
def count_down(self, n, trail=""):
    if n:
        raise self.retry(args=[n - 1], kwargs={"trail": trail + str(n)}, countdown=0)
    return trail


@task(bind=True)
def postpone(self):
    raise self.retry(exc=Declined("later"), countdown=3600)


@task(bind=True)
def report(self, release):
    """Reports states until the result with the id release exists."""
    self.update_state(state="PROGRESS", meta={"current": 1, "total": 4})
    self.update_state(state="PROGRESS", meta={"current": 3, "total": 4})
    while not app.AsyncResult(release).ready():
        time.sleep(0.02)
    return "done"


@task(bind=True, base=AbortableTask, track_started=True)
def until_aborted(self):
    while not self.is_aborted():
        time.sleep(0.02)
    self.update_state(state="STOPPING")
    return self.is_aborted()


@task(bind=True)
def park(self):
    self.update_state(state="PARKED", meta="for a webhook")
    raise Ignore()


@task(bind=True)
def spread(self, numbers):
    return self.replace(group(add.s(n, 1) for n in numbers) | total.s())


@task(bind=True)
def hand_over(self, n):
    return self.replace(hand_over.s(n - 1) if n else decline.s("no one left"))


@task(bind=True)
def recruit(self, n):
    self.add_to_chord(recruit.s(n - 1) if n else add.s(10, 10))
    return n


@task
def note(id, value):
    """Shows the test that this has run."""
    app.backend.mark_as_done(id, value)


@task
def note_error(request, exc, traceback, id):
    note(id, type(exc).__name__)


@task
def note_state(failed):
    note(failed + "-state", app.AsyncResult(failed).state)


@task(soft_time_limit=0.05)
def dawdle():
    try:
        time.sleep(600)
    except SoftTimeLimitExceeded:
        return "in time"


@task
def leave():
    sys.exit(3)


class Watched(Request):
    def on_failure(self, exc_info, **options):
        super().on_failure(exc_info, **options)
        note(self.id + "-request", type(exc_info.exception).__name__ if options.get("return_ok") else "lost")


@task(Request=Watched)
def crash():
    os._exit(1)


class Retried(Task):
    retry_on_worker_lost = True
    default_retry_delay = 0

    def on_retry(self, exc, task_id, *_):
        note("%s-retry-%d" % (task_id, self.request.retries), type(exc).__name__)


def die(self, crashes):
    """Kills its process in its first runs. Only a retry counts as another run."""
    if self.request.retries < crashes:
        os.kill(os.getpid(), signal.SIGKILL)
    return self.request.retries


fragile = task(die, name="orders.fragile", bind=True, base=Retried, max_retries=1)
rejecting = task(
    die, name="orders.rejecting", bind=True, base=Retried, max_retries=1, acks_late=True, reject_on_worker_lost=True
)


class CrashesOnce(Task):
    def on_success(self, *_):  # it has sent its links
        if pytasks.current().attempt == 1:
            os._exit(1)


@task(base=CrashesOnce, acks_late=True, reject_on_worker_lost=True)
def shaky():
    return pytasks.current().attempt


@task(bind=True, acks_late=True)
def picky(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject("not now", requeue=True)
    return "redelivered"
