"""What the tasks of optuna_studies.py run."""

import os
import time

import optuna

import pytasks


def square(trial):
    return trial.suggest_float("x", -10, 10) ** 2


def on_grid(trial):
    return trial.suggest_int("x", 0, 999) + trial.suggest_int("y", 0, 9)


def with_seed(name, seed):
    sampler = optuna.samplers.RandomSampler(seed)
    return square(optuna.load_study(study_name="study", storage=pytasks.optuna.Storage(name), sampler=sampler).ask())


def crash(trial):
    trial.suggest_float("x", -10, 10)
    os._exit(3)


def hang(trial):
    trial.set_user_attr("task", pytasks.current().id)
    time.sleep(600)


def ask(study):
    return study.ask().number


@pytasks.task
def search(name: str) -> str:
    study = optuna.load_study(study_name="study", storage=pytasks.optuna.Storage(name))
    study.optimize(square, n_trials=2, n_jobs=2)
    try:
        pytasks.optuna.Storage(name).delete()
    except pytasks.ClusterError as err:
        return err.code
    return "deleted"
