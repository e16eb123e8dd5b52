"""Prints the trials of an Optuna study. Then it finishes those that are open, and leaves a new one open."""

import optuna

import pytasks.optuna

storage = pytasks.optuna.Storage("search")
study = optuna.create_study(study_name="search", storage=storage, load_if_exists=True)
for trial in study.trials:
    print(trial.state.name, trial.params, trial.value)
    if not trial.state.is_finished():
        study.tell(trial.number, 10 * trial.params["x"])
x = len(study.trials) + 1
study.ask().suggest_int("x", x, x)
