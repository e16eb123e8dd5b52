"""The values of numpy, pandas, pydantic and attrs."""

import datetime
import unittest

import numpy as np
import pandas as pd
from science.main import Order, Spring, cities, converted, double, exact, show
from support import Case, run

from pytasks import cluster, workflow

INF = float("inf")
DAY = datetime.date(2030, 1, 2)
ARRAYS = [
    np.array([200], "u1"), np.full(2, np.nan), np.array([1, np.inf]), np.zeros((0, 3)), np.array(5), np.ones(2, "c8"),
]
EXACT = dict(
    floats=np.ones(2, "f4"), like=np.ones(2, "i2"), series=pd.Series([1, None], ["a", "b"], "Int64", "n"),
    frame=pd.DataFrame({"t": pd.to_datetime(["2030-01-01", None]), "v": [1, 2]}, index=["ann", "bo"]),
    stamp=pd.Timestamp("2030-01-01 00:00:00.000000001"), order=Order(count=1, day=DAY), orders=[Order(count=2)],
    spring=Spring(1, 2),
)


class LibrariesTest(Case):
    def test_declared_parameters_arrive_as_they_were_passed(self):
        for remote in show, cluster.science.main.show:
            self.assertEqual(list(remote.map(ARRAYS)), list(map(show, ARRAYS)))
            self.assertEqual(remote.remote(**EXACT), show(**EXACT))

    def test_other_types_are_converted(self):
        got = show.remote(
            array=[1, None], floats=np.ones(2), frame=[{"a": 1}], items=np.array([1, np.inf]),
            pair=(np.ones(1, "u1"), 1), order={"count": "3"}, count=np.int64(4), name=pd.NA,
        )
        want = show(
            array=np.array([1, np.nan]), floats=np.ones(2, "f4"), frame=pd.DataFrame({"a": [1]}), items=[1.0, INF],
            pair=(np.ones(1, "u1"), 1.0), order=Order(count=3), count=4,
        )
        self.assertEqual(got, want)

    def test_plain_json(self):
        spring = {"length": 2, "_stiffness": 3}
        got = run("science.main.show", orders=[{"count": 1, "day": "2030-01-02"}], spring=spring)
        self.assertEqual(got, show(orders=[Order(count=1, day=DAY)], spring=Spring(2.0, 3.0)))
        self.assertIn("count", run("science.main.show", order={"count": "many"}))

    def test_results(self):
        pd.testing.assert_frame_equal(exact.remote(), cities())
        self.same(double.remote(np.array([1, 2], "i1")), np.array([2, 4], "i1"))
        with self.warns("result of science.main.converted has a"):
            self.same(converted.remote(), {"frame": [{"n": 3}, {"n": 4}], "both": [[1.0, INF], np.nan]})
        self.assertEqual(run("science.main.converted"), {"frame": [{"n": 3}, {"n": 4}], "both": [[1.0, None], None]})

    def test_between_steps(self):
        with workflow("frames"):
            made = converted.submit()
            shown = show.submit(array=made["both"][0], frame=made["frame"])
        self.assertEqual(shown.result(), show(array=np.array([1, INF], "f4"), frame=cities()))


if __name__ == "__main__":
    unittest.main()
