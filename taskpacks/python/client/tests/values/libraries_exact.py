"""Tests the exact values of numpy, pandas, pydantic and attrs. exact_test.go runs it with a Python that has them."""

import io
import json
import random
import subprocess
import sys
import tracemalloc
import unittest

import numpy as np
import pandas as pd
from exact_fuzz import fuzz
from exact_libraries import Account, Reading, picture, value
from exact_values import ROUNDS, SEED, constructed, to_wire, trip

from pytasks._base.json_text import JSONError
from pytasks._values import plain as _values
from pytasks._values.exact import DecodeError, decode, encode, plain


class RandomTest(unittest.TestCase):
    def test_same_type_and_value(self):
        for seed in range(SEED * ROUNDS, (SEED + 1) * ROUNDS):
            rng = random.Random(seed)
            sent, inline = value(rng), rng.choice([None, 2000, 1 << 20])
            del constructed[:]
            with self.subTest(seed=seed):
                self.assertTrue(picture(trip(sent, inline=inline)) == picture(sent))
                self.assertEqual(constructed, [])

    def test_damaged_values(self):
        fuzz(self, random.Random(SEED), lambda rng: value(rng, 0), ROUNDS // 2)


class FormatTest(unittest.TestCase):
    def test_plain_view_is_the_usual_conversion(self):
        frame = pd.DataFrame({"n": [1.5, np.nan], "t": pd.to_datetime(["2020-01-01", None]), "s": ["a", None]})
        for sent in [
            np.array([[1, np.inf]]), np.float32(0.5), np.bool_(True), np.array(["2020-01-01"], "M8[ns]"), frame,
            np.ma.masked_equal([1, 2], 2), pd.Index(["a"]), pd.Timedelta(seconds=1), Account(owner=1), Reading(1),
            frame.n,
        ]:
            self.assertEqual(plain(encode(sent)), json.loads(_values.encode(sent)), sent)

    def test_numpy_opens_the_download(self):
        for sent in np.arange(60_000).reshape(200, 300).T, np.ones(9000, [("é", ">f4"), ("b", "i2", (2,))]):
            shown = plain(encode(sent))
            self.assertIn(str(sent.shape), shown["preview"])
            got = np.load(io.BytesIO(shown["file"]._buffer()), allow_pickle=False)
            self.assertEqual(picture(got), picture(sent))

    def test_bytes_never_become_pointers(self):
        for dtype in "O", "|O8", {"fields": [["a", "|O", 0]], "itemsize": 8, "aligned": False, "record": False}:
            with self.assertRaisesRegex(DecodeError, "not a dtype of plain data"):
                decode({**encode(np.ones(1)), "dtype": dtype})

    def test_refusals(self):
        cells = pd.Series(["a"] * 99 + [len])
        for sent, message in [
            (np.ones(1).view(type("Quantity", (np.ndarray,), {})), r"subclass of ndarray: use numpy.asarray\(\)"),
            (type("Geo", (pd.DataFrame,), {})(), "subclass of DataFrame"),
            (np.zeros(1, [("a", object)]), "field of objects"),
            (np.zeros(1, np.dtype(float, metadata={"a": 1})), "metadata"),
            (pd.DataFrame({"a": pd.arrays.SparseArray([1])}), r"x\['a'\] has the dtype Sparse.*to_dense"),
            (pd.DataFrame({"f": cells}), r"x\['f'\]\[99\] is a builtin"),
            (pd.Series([1], [len]), r"x.index\[0\] is a builtin"),
        ]:
            with self.assertRaisesRegex(JSONError, message):
                encode(sent, "x")

    def test_results_can_be_changed(self):
        frame = trip(pd.DataFrame({"a": np.arange(9000), "b": 1.0, "c": "x"}))
        frame.loc[0] = [5, 2.0, "y"]
        self.assertEqual(frame.iloc[:2].values.tolist(), [[5, 2.0, "y"], [1, 1.0, "x"]])

    def test_reader_without_pyarrow(self):
        tree = encode(pd.DataFrame({"city": pd.array(["Ulm", None], "string")}))
        tree["layout"]["data"][0]["storage"] = "pyarrow"
        code = """if True:
            import json, sys
            sys.modules["pyarrow"] = None
            from pytasks._values.exact import decode
            print(decode(json.load(sys.stdin)).city.tolist())
        """
        got = subprocess.check_output([sys.executable, "-B", "-c", code], input=json.dumps(tree), text=True)
        self.assertEqual(got, "['Ulm', <NA>]\n")

    def test_frequency_is_kept(self):
        days = pd.date_range("2024-03-01", periods=40, freq="2D", tz="UTC")
        for index in days.tz_localize(None), days, days.tz_convert("Europe/Paris"), days - days[0]:
            self.assertEqual(trip(index).freq, index.freq)
            self.assertEqual(getattr(trip(index.array), "freq", None), getattr(index.array, "freq", None))

    def test_wide_frame(self):
        sent = pd.DataFrame({n: [n, 1 / (n + 1), str(n)][n % 3:][:1] for n in range(300)})
        pd.testing.assert_frame_equal(trip(sent), sent)


class SizeTest(unittest.TestCase):
    def test_one_file_without_a_copy(self):
        rows = 200_000
        frame = pd.DataFrame({"a": np.arange(rows), "b": 0.5, "c": pd.date_range("2020", periods=rows, freq="s")})
        for sent in np.ones((1000, 1000)), np.ones((1000, 1000), order="F"), frame, pd.DataFrame(np.ones((rows, 5))):
            encode(sent)  # imports the modules
            tracemalloc.start()
            tree = encode(sent)
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
            self.assertLess(peak, 200_000)
            self.assertEqual(len(to_wire(tree)[1]), 1)

    def test_texts_are_not_tags(self):
        names = [None if n % 7 == 0 else np.nan if n % 11 == 0 else "name %d" % n for n in range(20_000)]
        sent = pd.DataFrame({"name": names, "city": ["Oslo", "Lima"] * 10_000})
        text, files = to_wire(encode(sent))
        self.assertEqual((len(text) < 3000, len(files)), (True, 1))
        self.assertTrue(picture(trip(sent)) == picture(sent))


if __name__ == "__main__":
    unittest.main()
