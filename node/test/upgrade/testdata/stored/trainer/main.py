import dataclasses
import datetime
import pickle
import time

from pytasks import File, current, task


class Model:
    def __init__(self, weights):
        self.weights = weights


@dataclasses.dataclass
class Progress:
    rounds: tuple
    day: datetime.date


@task(timeout="10m")
def train() -> str:
    """Saves a checkpoint, and waits for a drain. Only an attempt that gets the checkpoint ends."""
    call = current()
    if call.saved:
        model, progress, log = call.saved
        return "%s %s %s %s" % (pickle.loads(model).weights, progress.rounds, progress.day.year, log.read_text())
    with open("log.txt", "w") as out:
        out.write("halfway")
    call.save((pickle.dumps(Model([1, 2])), Progress((3, 4), datetime.date(2020, 1, 2)), File("log.txt")))
    while not call.stopping:
        time.sleep(0.05)
    call.move()


@task(protected=True)
def grade() -> int:
    return 42
