"""Reads and writes files of its folder."""
import sys
from pathlib import Path

import pytasks

if sys.platform != "darwin":  # the Mac of package rig cannot import compiled packages
    import pandas  # noqa: F401


def fit(table):
    from pandas import read_csv
    from sklearn.linear_model import LinearRegression
    points = read_csv(table)
    slope = LinearRegression().fit(points[["x"]], points["y"]).coef_[0]
    Path("models").mkdir(exist_ok=True)
    Path("models", table.stem + ".txt").write_text("%.1f" % slope)
    return round(float(slope), 1)


if __name__ == "__main__":
    with pytasks.Executor(folder=".") as pool:
        print("slopes:", *pool.map(fit, sorted(Path("data").glob("*.csv"))))
    Path("best.txt").write_text(max(file.read_text() for file in Path("models").iterdir()))
