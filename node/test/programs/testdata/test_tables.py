"""The tables of pyarrow and Polars in calls, and the advice for values that become JSON."""

import unittest

from tools import ProgramTest

HEAD = """
import pytasks, polars as pl, pyarrow as pa
from checks import error_of, same
from pytasks import task
"""


class Tables(ProgramTest):
    def test_every_way_to_call(self):
        self.write({"job.py": HEAD + """
@task(exact=True)
def echo(value): return value
@task
def typed(frame: pl.DataFrame, column: pl.Series, table: pa.Table, batch: pa.RecordBatch, array: pa.Array):
    return [type(one).__name__ for one in (frame, column, table, batch, array)], frame.rows(), table.to_pylist()
@task
def count(rows: list): return len(rows[-1])
@task
def large(): return pl.DataFrame({"n": range(20_000)})
@task
def height(frame: pl.DataFrame): return frame.height
@task
def rename(frame: pl.DataFrame): frame[0, "n"] = 7
@task
def lookup(): return PRICES["n"].to_list()
@task
def bad(view: memoryview): pass
def head(table): return table[:2]
PRICES = pl.DataFrame()
if __name__ == "__main__":
    frame = PRICES = pl.DataFrame({"n": [1, 2, 3], "c": ["a", "b", None]}, schema_overrides={"c": pl.Categorical})
    table, big = frame.to_arrow(), pl.DataFrame({"n": range(20_000)})
    assert all(echo.remote(one).equals(one) for one in (frame, big, table, big.to_arrow()[5:]))
    assert echo.remote(echo.submit(big)).equals(big) and height.remote(large.submit()) == 20_000
    print(typed.remote(frame[:1], frame["n"], table[:1], table.to_batches()[0], pa.array([1])))
    print(typed.remote([{"a": 1}, {"b": 2}], [1], [{"a": 1}, {"b": 2}], [], [1])[1:])
    assert count.remote(big) == 1 and same(lookup) and large.remote()[-1] == {"n": 19_999}
    rename.remote(frame)
    assert "param view: JSON has no value for the type memoryview" in error_of(bad.remote, 1)
    with pytasks.Executor(1) as pool:
        assert all(pool.submit(head, one[1:]).result().equals(one[1:3]) for one in (frame, table))
"""})
        output, warnings = self.python("job.py")
        self.assertEqual(output.split("\n"), [
            "[['DataFrame', 'Series', 'Table', 'RecordBatch', 'Int64Array'], [[1, 'a']], [{'n': 1, 'c': 'a'}]]",
            "[[[1, None], [None, 2]], [{'a': 1, 'b': None}, {'a': None, 'b': 2}]]",
        ])
        self.assertRegex(warnings, "rename.* changed.* frame")
        self.assertRegex(warnings, r"large has a DataFrame, which is converted to JSON. To keep it, use @task\(exact")

    def test_the_advice_works(self):
        self.write({"job.py": HEAD + """
import array, collections, types, warnings
import numpy as np, pandas as pd
VALUES = [
    pl.DataFrame({"a": [1]}), pl.Series([1]), pa.table({"a": [1]}), pa.chunked_array([[1]]), pa.scalar(1), pa.int8(),
    pa.schema({}), array.array("b"), slice(1), types.SimpleNamespace(), 1j, np.ma.array([1]), np.dtype("i1"),
    pd.array([1]), pd.Period("2030"), pd.Timedelta(1), pd.RangeIndex(1),
    pl.Series([1], dtype=pl.Object), collections.UserList(), (1, collections.UserDict()),
]
def new_task(name, **annotations):
    def kind(x): return type(x).__name__
    kind.__name__ = kind.__qualname__ = name
    kind.__annotations__ = annotations
    return globals().setdefault(name, task(kind))
TASKS = [(new_task("plain_%d" % n), new_task("typed_%d" % n, x=type(value))) for n, value in enumerate(VALUES)]
@task(exact=True)
def exactly(x): return type(x).__name__
@task
def returns(): return collections.UserList()
def advice(call, **values):
    with warnings.catch_warnings(record=True) as caught:
        try:
            call(**values)
        except TypeError as err:
            return str(err)
    return str(caught[0].message)
if __name__ == "__main__":
    for value, (plain, typed) in zip(VALUES, TASKS):
        text, name = advice(plain.remote, x=value), type(value).__name__
        assert "exact=True" not in text or exactly.remote(value) == name, text
        assert "a type" not in text or typed.remote(value) == name, text
        print("exact=True" in text, "a type" in text)
    print(advice(returns.remote))
"""})
        lines = self.python("job.py")[0].split("\n")
        self.assertEqual(lines[:7], ["True True"] * 7)
        self.assertEqual(lines[-4:-1], ["False False"] * 3)
        self.assertRegex(lines[-1], "It has no exact form: result is an? UserList")


if __name__ == "__main__":
    unittest.main()
