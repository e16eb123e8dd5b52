"""An application with each setting that becomes an option of the cluster."""

import os
import time

from celery import Celery, Task
from celery.exceptions import SoftTimeLimitExceeded
from celery.schedules import crontab, schedule

import pytasks
import pytasks.celery

app = Celery("office", broker="pytasks://", backend="pytasks://")


class Often(schedule):
    """Only celery beat can run a class of the application."""


app.conf.update(
    timezone="Europe/Berlin",
    task_routes={"office.scan": {"queue": "scans"}},
    task_annotations={"office.mail": {"rate_limit": "600/m"}},
    beat_schedule={
        "friday the 13th": {
            "task": "office.echo", "schedule": crontab(0, 9, day_of_week="fri", day_of_month=13),
            "args": [13], "options": {"queue": "scans", "priority": 9, "expires": 600},
        },
        "stamped": {"task": "office.stamp", "schedule": 86400},
        "often": {"task": "office.echo", "schedule": Often(0.2), "args": ["beat"]},
    },
)


class Stamping(Task):
    def apply_async(self, args=None, kwargs=None, **options):
        return super().apply_async(args, {"stamp": "from apply_async"}, **options)


@app.task(base=Stamping)
def stamp(stamp=None):
    return stamp


@app.task
def echo(value=None):
    return value


@app.task
def scan():
    return "scanned"


@app.task
def export():
    os.makedirs("media", exist_ok=True)
    with open("media/report.csv", "w") as file:
        file.write("1,2")


@app.task
def mail():
    return "sent"


@app.task(bind=True)
def wait_for(self, task_id, then_retry=False):
    """Runs until another task has ended."""
    self.update_state(state="WAITING")
    while not app.AsyncResult(task_id).ready():
        time.sleep(0.05)
    if then_retry:
        raise self.retry(countdown=0)
    return "done"


@app.task(bind=True)
def delegate(self, task_id):
    raise self.replace(wait_for.s(task_id))


@app.task
def revoke(task_id):
    app.control.revoke(task_id)


@app.task(soft_time_limit=0.05)
def tidy_up():
    try:
        time.sleep(600)
    except SoftTimeLimitExceeded:
        return "tidied up"


@app.task
def sleep():
    time.sleep(600)


def crash_once():
    if pytasks.current().attempt == 1:
        os._exit(1)
    return "survived"


app.task(crash_once, name="office.early")
app.task(crash_once, name="office.late", acks_late=True)
app.task(crash_once, name="office.rejecting", acks_late=True, reject_on_worker_lost=True)

app.add_periodic_task(3600, echo.s(value="hourly"), name="hourly")
