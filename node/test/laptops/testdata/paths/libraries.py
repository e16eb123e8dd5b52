"""pandas and joblib with the paths of Windows. It compares calls with local ones, and prints "ok"."""

from pathlib import Path

import joblib

import pytasks

FOLDER = Path("data").resolve()


def convert(path):
    import pandas

    frame = pandas.read_csv(r"Data\%s" % path.name)
    frame.to_csv(r"data\out.csv")
    return path.with_name("out.csv"), (FOLDER / "out.csv").read_bytes()


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / "a.csv").write_text("x\n1\n")
    with pytasks.joblib_backend(folder="."):
        got = joblib.Parallel(n_jobs=2)([joblib.delayed(convert)(FOLDER / "A.csv")])
    assert got == [convert(FOLDER / "A.csv")], got
    print("ok")
