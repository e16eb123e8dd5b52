"""Runs each case twice: once to its end, and once so that it waits for the label programs=open."""

import json
import os
import time

from pytasks import cluster


def tasks_with(tag, count, statuses):
    while True:
        tasks = list(cluster.tasks(tag=tag))
        if len(tasks) == count and all(task.status in statuses for task in tasks):
            return [task.id for task in tasks]
        time.sleep(0.05)


def main(cases):
    """Writes the ids by case to the file $IDS. It then ends like a killed program, which cancels nothing."""
    ids, alive = {}, []
    for name, count, start in cases:
        done, waiting = os.urandom(4).hex(), os.urandom(4).hex()
        alive += [start({"tags": [done]}), start({"tags": [waiting], "where": {"programs": "open"}})]
        ids[name] = {
            "finished": tasks_with(done, count, ["SUCCESS", "FAILURE"]),
            "waiting": tasks_with(waiting, count, ["PENDING"]),
        }
    with open(os.environ["IDS"], "w") as file:
        json.dump(ids, file)
    os._exit(0)
