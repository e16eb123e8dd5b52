"""Studies whose trials run in tasks, and in programs that end in several ways."""

import concurrent.futures
import pickle
import signal
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path

import optuna
import pytest

import pytasks
import trials


@pytest.fixture
def name(request):
    return request.node.name


@pytest.fixture
def study(name):
    sampler = optuna.samplers.RandomSampler(seed=1)
    return optuna.create_study(study_name="study", storage=pytasks.optuna.Storage(name), sampler=sampler)


def states(study):
    return [trial.state.name for trial in study.trials]


def eventually(check):
    deadline = time.monotonic() + 60
    while not check():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_pool(study):
    """Copies of a seeded sampler suggest different parameters, also for trials that the program has asked for."""
    study.enqueue_trial({"x": 3})
    with pytasks.Executor(1) as pool:
        for future in [pool.submit(study.optimize, trials.square, n_trials=2) for _ in range(3)]:
            future.result()
        asked = [study.ask() for _ in range(3)]
        for trial, value in zip(asked, pool.map(trials.square, asked)):
            study.tell(trial, value)
        number = pool.submit(trials.ask, study).result()
        assert states(study) == ["COMPLETE"] * 9 + ["RUNNING"]  # its task has succeeded
        assert len({trial.params["x"] for trial in study.trials[:9]}) == 9 and study.trials[0].value == 9
        study.tell(number, 0)
        with pytest.raises(concurrent.futures.BrokenExecutor):
            pool.submit(study.optimize, trials.crash, n_trials=1).result()
    assert states(study) == ["COMPLETE"] * 10 + ["FAIL"]


SAMPLERS = [name for name in optuna.samplers.__all__ if name.endswith("Sampler") and not name.startswith("Base")]
# CMA-ES and GP need more libraries once their first trials are over.
ARGUMENTS = {
    "CmaEsSampler": lambda: {"n_startup_trials": 2 if find_spec("cmaes") else 99},
    "GPSampler": lambda: {"n_startup_trials": 2 if find_spec("torch") else 99},
    "GridSampler": lambda: {"search_space": {"x": range(0, 999, 100), "y": range(10)}},
    "NSGAIISampler": lambda: {"population_size": 2},
    "NSGAIIISampler": lambda: {"population_size": 2},
    "PartialFixedSampler": lambda: {"fixed_params": {"y": 1}, "base_sampler": optuna.samplers.NSGAIISampler()},
    "TPESampler": lambda: {"n_startup_trials": 2},
}


@pytest.fixture(scope="module")
def pool():
    with pytasks.Executor(1) as pool:
        yield pool


@pytest.mark.filterwarnings("ignore::optuna.exceptions.ExperimentalWarning")
@pytest.mark.parametrize("kind", SAMPLERS)
def test_each_sampler(kind, pool):
    sampler = getattr(optuna.samplers, kind)(**ARGUMENTS.get(kind, dict)())
    study = optuna.create_study(storage=pytasks.optuna.Storage(kind), sampler=sampler)
    study.optimize(trials.on_grid, n_trials=1)
    for _ in range(2):
        pool.submit(study.optimize, trials.on_grid, n_trials=3).result()
    trial = study.ask()
    study.tell(trial, pool.submit(trials.on_grid, trial).result())
    assert states(study) == ["COMPLETE"] * 8
    assert len({trial.value for trial in study.trials}) > 1
    if kind.startswith("NSGA"):
        assert [sampler.get_trial_generation(study, trial) for trial in study.trials] == [0, 0, 1, 1, 2, 2, 3, 3]


def test_lost_seed_is_told(study, name, monkeypatch):
    told = []
    monkeypatch.setattr(pytasks.optuna, "tell", told.append)
    unseeded = optuna.create_study(study_name="other", storage=pytasks.optuna.Storage(name))
    trials.square(unseeded.ask())
    pickle.dumps(unseeded)
    assert not told
    pickle.dumps(study)
    assert "load the study in the task" in told[0]
    with pytasks.Executor(1) as pool:
        assert pool.submit(trials.with_seed, name, 7).result() == trials.with_seed(name, 7)


def test_seed_of_other_studies_stays():
    study = optuna.create_study(sampler=optuna.samplers.RandomSampler(seed=1))
    assert trials.square(pickle.loads(pickle.dumps(study)).ask()) == trials.square(study.ask())


def test_deleted(study, name):
    """Nobody goes on in the middle of another journal."""
    copy = pickle.dumps(study)
    pytasks.optuna.Storage(name).delete()
    assert optuna.create_study(storage=pytasks.optuna.Storage(name)).trials == []
    for use in study.ask, lambda: study.set_user_attr("a", 1), lambda: pickle.loads(copy).trials:
        with pytest.raises(pytasks.ClusterError, match="it was deleted"):
            use()


def test_far_behind(study, name):
    other = optuna.load_study(study_name="study", storage=pytasks.optuna.Storage(name))
    for number in range(6):
        other.set_user_attr(str(number), "x" * 200_000)
    study.set_user_attr("last", float("inf"))
    assert len(other.user_attrs) == 7 and other.user_attrs == study.user_attrs
    with pytest.raises(pytasks.ClusterError, match="up to 256 KiB"):
        study.set_user_attr("large", "x" * 300_000)


def test_interrupted_replay(study, name, monkeypatch):
    def interrupt(self, log):
        raise KeyboardInterrupt

    optuna.load_study(study_name="study", storage=pytasks.optuna.Storage(name)).optimize(trials.square, n_trials=2)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(type(study._storage._replay_result), "_apply_create_trial", interrupt)
        states(study)
    assert states(study) == ["COMPLETE"] * 2


@pytest.mark.parametrize("name", ["", "a/b", "..", None])
def test_bad_name(name):
    with pytest.raises(ValueError, match="cannot be the name"):
        pytasks.optuna.Storage(name)


def test_slow_task(study, name):
    assert trials.search.remote(name) == "forbidden"
    assert states(study) == ["COMPLETE"] * 2


def test_slow_timeout(study):
    with pytasks.Executor(timeout=10) as pool:
        assert pool.submit(study.optimize, trials.hang, n_trials=1).exception() is not None
    assert states(study) == ["FAIL"]


def test_slow_cancel(study):
    study.enqueue_trial({})
    with pytasks.Executor() as pool:
        pool.submit(study.optimize, trials.hang, n_trials=1)
        eventually(lambda: study.trials[0].user_attrs)
        assert states(study) == ["RUNNING"]
        pytasks.cluster.task(study.trials[0].user_attrs["task"]).cancel()
    assert states(study) == ["FAIL"]


def program(name, rest):
    """Starts a program that asks for a trial."""
    start = "import optuna, os, pytasks, time\npytasks.optuna.LEASE = 3\n" + (
        "optuna.load_study(study_name='study', storage=pytasks.optuna.Storage(%r)).ask()\n" % name)
    return subprocess.Popen([sys.executable, "-c", start + rest])


@pytest.mark.parametrize("end, state", [("pass", "RUNNING"), ("1 - None", "FAIL"), ("os._exit(0)", "FAIL")])
def test_slow_end_of_program(study, name, end, state):
    program(name, end).wait()
    assert states(study) == [state]


def test_slow_lease(study, name):
    """A stopped process is like a machine that has lost power: it still exists, but does not renew."""
    storage = study._storage
    with program(name, "time.sleep(600)") as process:
        try:
            eventually(lambda: states(study))
            first = max(storage._leases.values())
            eventually(lambda: states(study) != ["RUNNING"] or max(storage._leases.values()) > first + 4)
            assert states(study) == ["RUNNING"]
            process.send_signal(signal.SIGSTOP)
            eventually(lambda: states(study) == ["FAIL"])
        finally:
            process.kill()


SCRIPT = """
import optuna, pytasks
def square(trial):
    return trial.suggest_float("x", -10, 10) ** 2
%s
study = optuna.create_study(study_name="study", storage=pytasks.optuna.Storage(%r), load_if_exists=True)
study.optimize(square, n_trials=1)
%s
with pytasks.Executor() as pool:
    pool.submit(study.optimize, square, n_trials=2).result()
"""


@pytest.mark.parametrize("layout", ["no guard", "study above the guard"])
def test_slow_script(study, name, layout, tmp_path):
    top, bottom = (SCRIPT % ("", name, "@")).split("@")
    guard = 'if __name__ == "__main__":' + bottom.replace("\n", "\n    ")
    Path(tmp_path, "search.py").write_text(top + (guard if "above" in layout else bottom))
    done = subprocess.run([sys.executable, "search.py"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert states(study) == ["COMPLETE"] * 3
