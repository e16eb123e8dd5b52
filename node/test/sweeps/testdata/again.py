"""Adds two trials to each of four stored studies, for TestSubmittedStudyGrows. With the argument "hang", its first
attempt then waits for the loss of its node."""

import os
import signal
import sys

import optuna
from optuna import load_study as load

import pytasks

DATABASE = "sqlite:///study.db"


def square(trial):
    return trial.suggest_float("x", -10, 10) ** 2


def on_cluster(name):
    return optuna.create_study(study_name=name, storage=pytasks.optuna.Storage(name), load_if_exists=True)


@pytasks.task
def in_task():
    on_cluster("task").optimize(square, n_trials=2)


def with_global(count):
    shared.optimize(square, n_trials=count)


def in_folder(count):
    load(study_name="folder", storage=DATABASE).optimize(square, n_trials=count)


def without_study():
    return os.urandom(8).hex()


if __name__ == "__main__":
    optuna.logging.set_verbosity(optuna.logging.WARNING)
    study, shared = on_cluster("argument"), on_cluster("global")
    local = optuna.create_study(study_name="folder", storage=DATABASE, load_if_exists=True)
    in_task.remote()
    with pytasks.Executor() as pool:
        token = pool.submit(without_study).result()  # before any worker has read the database
        pool.submit(study.optimize, square, n_trials=2).result()
        pool.submit(with_global, 2).result()
    with pytasks.Pool() as pool:
        pool.map(in_folder, [2])
    if sys.argv[1:] == ["hang"] and os.environ["PYTASKS_ATTEMPT"] == "1":
        print("waiting", flush=True)
        signal.pause()
    local = load(study_name="folder", storage=DATABASE)
    print("trials:", *(len(one.trials) for one in (study, shared, on_cluster("task"), local)), "token:", token)
