"""Sweeps of train.py, as its user starts them."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import pytasks


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    for name in "train.py", "data.txt":
        shutil.copy(Path(__file__).with_name(name), tmp_path / "project")
    monkeypatch.chdir(tmp_path / "project")


def sweep(*overrides, launcher="pytasks", status=0, **variables):
    command = [sys.executable, "train.py", "-m", "hydra/launcher=" + launcher, *overrides]
    done = subprocess.run(command, env={**os.environ, **variables}, text=True, capture_output=True)
    assert done.returncode == status, done.stdout + done.stderr
    return done


def best(folder):
    return json.loads(Path(folder, "best.pt").read_text())


def files(folder):
    return sorted(str(path.relative_to(folder)) for path in Path(folder).rglob("*") if path.is_file())


def job_files(*numbers):
    names = ".hydra/config.yaml", ".hydra/hydra.yaml", ".hydra/overrides.yaml", "best.pt", "train.log"
    return ["%d/%s" % (number, name) for number in numbers for name in names] + ["multirun.yaml"]


def test_outputs():
    done = sweep("rate=1,2", "hydra.launcher.cpu=0.5", "+hydra.launcher.tags=[night]", COLOR="red")
    folder, = Path("multirun").glob("*/*")
    assert files(folder) == job_files(0, 1)
    assert done.stderr == "" and done.stdout.count("training with 2") == 1
    assert (folder / "1/train.log").read_text().endswith("[__main__][INFO] - training with 2\n")
    found = best(folder / "1")
    assert (found["steps"], found["color"], found["data"], found["is_in_output"]) == (4, "red", "samples", False)
    task = pytasks.cluster.task(found["task"]).info()
    assert task["type"].endswith(".call.train") and task["tags"] == ["night"] and "rate=2" in task["args"]["call"]
    assert pytasks.cluster._queue.nodes.request("GET", "/runs/" + task["run"])["status"] == "SUCCESS"


@pytest.mark.parametrize("chdir", [False, True])
@pytest.mark.parametrize("folder", ["runs", "../elsewhere"])
def test_directories(folder, chdir):
    """The second sweep finds the files of the first."""
    for is_resumed in False, True:
        done = sweep("rate=1,2", "hydra.sweep.dir=" + folder, "hydra.job.chdir=%s" % chdir)
        assert files(folder) == job_files(0, 1) and len(done.stderr.splitlines()) == is_resumed
        found = best(folder + "/1")
        assert (found["is_in_output"], found["is_resumed"], found["data"]) == (chdir, is_resumed, "samples")
    assert Path(folder, "1/train.log").read_text().count("training with") == 2
    assert "output_dir: %s\n" % Path(folder, "1").resolve() in Path(folder, "1/.hydra/hydra.yaml").read_text()
    assert set(os.listdir()) - {"runs"} == {"train.py", "data.txt"}
    subprocess.run([os.environ["PROGRAM"], "runs", "undo", done.stderr.split()[-1]], check=True)
    assert [best(path.parent)["is_resumed"] for path in Path().rglob("best.pt")] == [False, False]


def test_jobs_write_the_same_file():
    done = sweep("rate=1,2", "fault=summary", "hydra.sweep.dir=../elsewhere")
    assert sorted(path.read_text() for path in Path("../elsewhere").glob("summary.txt*")) == ["1", "2"]
    assert "has also written" in done.stderr


def test_a_job_replaces_only_what_it_has_seen():
    for _ in range(2):
        sweep("rate=1,2", "hydra.sweep.dir=../elsewhere", "hydra.sweep.subdir=same")
    assert len(list(Path("../elsewhere/same").glob("best.pt*"))) == 3


def test_earlier_outputs_stay_behind():
    Path(".pytasksignore").write_text("runs/\n")
    sweep("hydra.sweep.dir=runs/first")
    assert files("runs/first") == job_files(0)


@pytest.mark.parametrize("folder", ["runs", "../elsewhere"])
def test_exception(folder):
    """As with Hydra's own launcher, the other jobs run, and the program ends with the error."""
    done = sweep("fault=raise,none", "hydra.sweep.dir=" + folder, status=1)
    assert files(folder) == job_files(0, 1)
    assert "Error executing job with overrides: ['fault=raise']" in done.stderr
    assert 'raise ArithmeticError("the loss is not a number")' in done.stderr
    task = pytasks.cluster.task(best(folder + "/0")["task"]).info()
    assert (task["status"], task["error"]["type"]) == ("FAILURE", "ArithmeticError")


def test_crash_fails_one_job():
    done = sweep("fault=crash,none", "hydra.sweep.dir=runs", "hydra.launcher.max_workers=1", status=1)
    assert "Error executing job with overrides: ['fault=crash']" in done.stderr
    assert files("runs") == job_files(1)


@pytest.mark.parametrize("option, message", [
    ("hydra.launcher.memory=much", "memory"), ("+hydra.launcher.gpus=1", "there is no option gpus: use gpu"),
    ("hydra.launcher.folder=false", "comes back through the folder"), ("hydra.launcher.max_workers=0", "max_workers"),
])
def test_bad_option(option, message):
    assert message in sweep(option, status=1).stderr.strip().splitlines()[-1]


def test_gpu():
    sweep("hydra.launcher.gpu=1", "hydra.sweep.dir=runs")
    assert best("runs/0")["gpus"] == "0"


def test_ctrl_c():
    overrides = "hydra/launcher=pytasks", "fault=hang", "hydra.sweep.dir=../elsewhere", "+hydra.launcher.tags=[hangs]"
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a child would inherit that it is ignored
    with subprocess.Popen([sys.executable, "train.py", "-m", *overrides]) as program:
        while program.poll() is None and not list(pytasks.cluster.tasks(tag="hangs", status="STARTED")):
            time.sleep(0.1)
        program.send_signal(signal.SIGINT)
    assert [task.info()["status"] for task in pytasks.cluster.tasks(tag="hangs")] == ["REVOKED"]
    assert set(os.listdir()) == {"train.py", "data.txt"}


def test_secret():
    """It stays here, and the advice works."""
    overrides, token = ["color=${oc.env:API_TOKEN,none}", "hydra.sweep.dir=runs"], "hf_" + "a1B2" * 9
    done = sweep(*overrides, API_TOKEN=token)
    assert best("runs/0")["color"] == "none" and "hydra.launcher.secrets=[API_TOKEN]" in done.stderr
    subprocess.run([os.environ["PROGRAM"], "env", "set", "API_TOKEN", "--pack", "train"], input=b"stored", check=True)
    done = sweep(*overrides, "hydra.launcher.secrets=[API_TOKEN]", API_TOKEN=token)
    assert best("runs/0")["color"] == "stored" and "API_TOKEN" not in done.stderr


def test_without_cloudpickle():
    """The function goes by its name, and the worker's import registers the resolver."""
    sweep("rate=3", "hydra.sweep.dir=runs", HIDDEN_MODULES="cloudpickle joblib.externals.cloudpickle")
    assert best("runs/0")["steps"] == 6


def test_other_launchers():
    assert sweep("hydra.sweep.dir=runs", launcher="basic").stderr == ""
    assert not best("runs/0")["has_pytasks"]
