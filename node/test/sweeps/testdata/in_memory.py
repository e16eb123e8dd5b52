"""A call whose study is not stored, for TestSubmittedStudyGrows."""

import optuna

import pytasks


def search():
    study = optuna.create_study()
    study.optimize(lambda trial: trial.suggest_float("x", -10, 10) ** 2, n_trials=2)
    return study.best_value


if __name__ == "__main__":
    with pytasks.Pool() as pool:
        print(pool.apply(search))
