"""A study with pruning, for TestStudyOutlivesKills. With the argument "first", its trials hang after the first 12."""

import json
import sys
import time

import optuna
from optuna.trial import TrialState

import pytasks

FINISHED = TrialState.COMPLETE, TrialState.PRUNED


def objective(trial):
    x = trial.suggest_float("x", -10, 10)
    trial.set_user_attr("node", pytasks.current().node)
    for step in range(3):
        trial.report(x * x + 1 / (step + 1), step)
        if trial.number >= 12 and trial.study.user_attrs["start"] == "first":
            trial.set_user_attr("task", pytasks.current().id)
            while trial.study.user_attrs["start"] == "first":
                time.sleep(0.5)
        if trial.should_prune():
            raise optuna.TrialPruned()
    return x * x


def show(study):
    print(json.dumps([
        {"state": trial.state.name, "x": trial.params.get("x"), "value": trial.value, **trial.user_attrs}
        for trial in study.trials
    ]), flush=True)


if __name__ == "__main__":
    study = optuna.create_study(
        study_name="search", storage=pytasks.optuna.Storage("search"), load_if_exists=True,
        sampler=optuna.samplers.TPESampler(seed=0), pruner=optuna.pruners.MedianPruner(n_startup_trials=2),
    )
    study.set_user_attr("start", sys.argv[1])
    enough = [optuna.study.MaxTrialsCallback(30, FINISHED)]
    with pytasks.Executor() as pool:
        futures = [pool.submit(study.optimize, objective, callbacks=enough) for _ in range(3)]
        if sys.argv[1] == "first":
            while sum("task" in trial.user_attrs for trial in study.trials) < 3:
                time.sleep(0.2)
            study.ask()  # one that the program runs itself
            show(study)
        for future in futures:
            future.result()
    while study.get_trials(states=[TrialState.RUNNING]):  # the tasks of the first start may still have some
        time.sleep(0.2)
    show(study)
