"""pandas and joblib with the paths of Windows. It compares calls with local ones, and prints "ok"."""

import sys
from pathlib import Path

import joblib

import pytasks

FOLDER = Path("data").resolve()


def convert(path):
    import pandas

    frame = pandas.read_csv(r"Data\%s" % path.name)
    frame.to_csv(r"data\out.csv")
    if sys.platform == "linux":  # the laptop lacks pyarrow
        frame.to_parquet(r"data\out.parquet")
        assert pandas.read_parquet(r"Data\OUT.parquet").equals(frame) and (FOLDER / "out.parquet").exists()
    return path.with_name("out.csv"), (FOLDER / "out.csv").read_bytes()


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / "a.csv").write_text("x\n1\n")
    with pytasks.joblib_backend(folder="."):
        got = joblib.Parallel(n_jobs=2)([joblib.delayed(convert)(FOLDER / "A.csv")])
    assert got == [convert(FOLDER / "A.csv")], got
    print("ok")
