"""An unchanged program whose workers share a study in a file, for TestSpreadStudyInFile."""

import multiprocessing
import sys

import optuna
from optuna.storages import JournalStorage
from optuna.storages.journal import JournalFileBackend


def open_study(kind):
    storage = JournalStorage(JournalFileBackend("study.log")) if kind == "journal" else "sqlite:///study.db"
    if kind == "cluster":
        from pytasks.optuna import Storage

        storage = Storage("study")
    return optuna.create_study(study_name="study", storage=storage, load_if_exists=True)


def search(kind):
    open_study(kind).optimize(lambda trial: trial.suggest_float("x", -10, 10) ** 2, n_trials=5)


if __name__ == "__main__":
    open_study(sys.argv[1])
    with multiprocessing.Pool(2) as pool:
        pool.map(search, [sys.argv[1]] * 2, chunksize=1)
    print(sum(trial.value is not None for trial in open_study(sys.argv[1]).trials), "complete")
