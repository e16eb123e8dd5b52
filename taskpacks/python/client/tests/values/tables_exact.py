"""Tests the tables of pyarrow and Polars as exact values and in pickles. exact_test.go runs it."""

import base64
import datetime
import decimal
import io
import json
import random
import unittest

import polars as pl
import pyarrow as pa
from exact_values import ROUNDS, SEED, trip
from travel import WAYS, digests, parcel_of, sizes

from pytasks._base.json_text import JSONError
from pytasks._executor.display import preview
from pytasks._values import plain as conversions
from pytasks._values.exact import DecodeError, decode, encode, plain


def frame_of(count):
    texts = pl.Series(["a text that is too long for a view: %d" % n if n % 7 else None for n in range(count)])
    return pl.DataFrame({"n": range(count), "text": texts}).with_columns(
        category=pl.col("text").cast(pl.Categorical), record=pl.struct("text", "n"), texts=pl.concat_list("text"),
        categories=pl.concat_list(pl.col("text").cast(pl.Categorical)), pair=pl.concat_arr("text", "text"),
        level=pl.lit("low", pl.Enum(["low", "high"])), wide=pl.col("n").cast(pl.Int128), nothing=None,
        price=decimal.Decimal("1.50"), at=pl.col("n").cast(pl.Datetime("ns", "Europe/Berlin")), data=b"\0",
    )


def table_of(count):
    texts = ["a text that is too long for a view: %d" % n if n % 7 else None for n in range(count)]
    view = pa.string_view()
    return pa.table({
        "n": range(count), "text": texts, "view": pa.array(texts, view),
        "views": pa.array([[text] for text in texts], pa.list_(view)),
        "record": pa.array([{"text": text} for text in texts], pa.struct({"text": view})),
        "level": pa.array(["low", "high"] * (count // 2)).dictionary_encode(),
        "at": pa.array(range(count), pa.timestamp("ns", "UTC")), "nothing": pa.nulls(count),
        "id": pa.array([b"0123456789abcdef"] * count, pa.uuid()),
    }, metadata={"source": "test"})


class Unpickling(pa.ExtensionType):
    read = []

    def __init__(self):
        super().__init__(pa.int8(), "test.unpickling")

    def __arrow_ext_serialize__(self):
        return b"code"

    @classmethod
    def __arrow_ext_deserialize__(cls, storage, data):
        cls.read.append(data)
        return cls()


def with_stream(tree, stream):
    return {**tree, "data": base64.b64encode(stream).decode()}


class TablesTest(unittest.TestCase):
    def test_polars(self):
        frame = frame_of(400)
        for way in WAYS:
            for sent in frame, frame[3:9], frame.clear(), pl.concat([frame[:2], frame[5:7]]), pl.DataFrame():
                got = way(sent)
                self.assertTrue(got.equals(sent) and got.schema == sent.schema, got)
            for sent in (*frame[3:9], pl.Series([1.5, float("nan")])):
                self.assertTrue(way(sent).equals(sent, check_dtypes=True, check_names=True), sent)

    def test_arrow(self):
        table = table_of(400)
        other = table.set_column(5, "level", pa.array(["other"] * 400).dictionary_encode())
        chunked = pa.concat_tables([table[:3], other[9:12]])
        arrays = [column.chunk(0)[3:9] for column in table.columns]
        for way in WAYS:
            for sent in table, table[3:9], table[:0], chunked, table.to_batches()[0][3:9], table.schema:
                self.assertTrue(way(sent).equals(sent, check_metadata=True), sent)
            for sent in (*arrays, *chunked.columns, table[0][1], table[1][0], pa.float16(), pa.table({})):
                got = way(sent)
                self.assertTrue(type(got) is type(sent) and got.equals(sent), sent)
        self.assertEqual(trip(table.select([])).num_rows, 400)

    def test_a_slice_sends_only_its_own_bytes(self):
        for whole in frame_of(20_000), table_of(20_000):
            for part in whole[500:510], whole[:10], whole["text"][500:510]:
                self.assertLess(max(sizes(part)), 12_000, part)

    def test_equal_values_have_equal_keys(self):
        frame = frame_of(30)
        self.assertEqual(digests(frame[:24]), digests(pl.concat([frame_of(8), frame[8:24]], rechunk=False)))
        self.assertEqual(digests(table_of(30)[:20]), digests(table_of(40)[:20]))
        self.assertNotEqual(digests(frame[:20])[1], digests(frame[1:21])[1])

    def test_every_release_can_load_the_pickles(self):
        self.assertNotIn(b"pytasks", b"".join(parcel_of([frame_of(4)["n"], table_of(4)[1:]]).segments))

    def test_what_other_callers_see(self):
        rows = [{"n": 1, "day": datetime.date(2030, 1, 31)}, {"n": None, "day": None}]
        frame, table = pl.DataFrame(rows), pa.Table.from_pylist(rows)
        for sent in frame, frame["n"], table, table["day"], table["n"][0]:
            self.assertEqual(plain(encode(sent)), json.loads(conversions.encode(sent)))
        shown = plain(encode(pl.DataFrame({"n": range(9000)})))
        self.assertEqual(pa.ipc.open_stream(shown["file"]._buffer()).read_all()["n"][8999].as_py(), 8999)
        self.assertEqual([preview(frame), preview(table)], ["<DataFrame 2 x 2>", "<Table 2 x 2>"])

    def test_the_advice_works(self):
        objects = pl.DataFrame({"o": pl.Series([range(2)], dtype=pl.Object)})
        for sent, advice, follow in [
            (objects, r"x\['o'\] has the dtype Object: use its to_list", lambda x: x["o"].to_list()),
            (pl.Series([1]).ext.to(pl.Extension("a", pl.Int64)), "use its ext.storage", lambda x: x.ext.storage()),
            (frame_of(2).lazy(), "use its collect", lambda x: x.collect()),
            (type("Own", (pl.DataFrame,), {})({"a": [1]}), "use polars.DataFrame", pl.DataFrame),
            (Unpickling().wrap_array(pa.array([1], "i1")), "storage_type", lambda x: x.cast(x.type.storage_type)),
        ]:
            with self.assertRaisesRegex(JSONError, advice):
                encode(sent, "x")
            self.assertEqual(len(trip(follow(sent))), len(follow(sent)))

    def test_no_extension_type_runs(self):
        pa.register_extension_type(Unpickling())
        self.addCleanup(pa.unregister_extension_type, "test.unpickling")
        column = Unpickling().wrap_array(pa.array([1], "i1"))
        nested = pa.ListArray.from_arrays([0, 1], column)
        for array in column, nested, pa.DictionaryArray.from_arrays([0], nested):
            table, sink = pa.table({"a": array}), io.BytesIO()
            with pa.ipc.new_stream(sink, table.schema) as out:
                out.write(table)
            del Unpickling.read[:]
            for empty in pa.table({}), pl.DataFrame():
                with self.assertRaisesRegex(DecodeError, "extension type"):
                    decode(with_stream(encode(empty), sink.getvalue()))
            self.assertEqual(Unpickling.read, [])

    def test_damaged_streams(self):
        rng, refused = random.Random(SEED), 0
        for sent in table_of(4), frame_of(4):
            tree = encode(sent, inline=None)
            for _ in range(ROUNDS):
                stream = bytearray(base64.b64decode(tree["data"]))
                stream[rng.randrange(len(stream))] = rng.randrange(256)
                try:
                    self.assertIs(type(decode(with_stream(tree, stream))), type(sent))
                except DecodeError:
                    refused += 1
        self.assertGreater(refused, 0)


if __name__ == "__main__":
    unittest.main()
