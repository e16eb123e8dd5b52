"""Tests the exact values of the standard library. EXACT_SEED and EXACT_ROUNDS choose other random values."""

import collections
import dataclasses
import datetime
import decimal
import io
import json
import random
import sys
import tempfile
import types
import unittest
import unittest.mock

from exact_fuzz import fuzz
from exact_values import (
    ROUNDS, SEED, Access, Color, Order, Pair, constructed, from_wire, picture, to_wire, trip, value, zones,
)

from pytasks import File
from pytasks._base.json_text import JSONError
from pytasks._values import plain as _values
from pytasks._values.exact import DecodeError, decode, encode, plain


def depth_of(tree):
    inner = tree.values() if isinstance(tree, dict) else tree if isinstance(tree, list) else None
    return 0 if inner is None else 1 + max(map(depth_of, inner), default=0)


class RandomTest(unittest.TestCase):
    def test_same_type_and_value(self):
        for seed in range(SEED * ROUNDS, (SEED + 1) * ROUNDS):
            rng = random.Random(seed)
            sent, inline = value(rng), rng.choice([None, 64, 2000, 1 << 20])
            del constructed[:]
            with self.subTest(seed=seed):
                self.assertEqual(picture(trip(sent, inline=inline)), picture(sent))
                self.assertEqual(constructed, [])

    def test_damaged_values(self):
        fuzz(self, random.Random(SEED), lambda rng: value(rng, 2), ROUNDS // 2)


@dataclasses.dataclass(frozen=True)
class Row:
    number: int
    other: object


class FormatTest(unittest.TestCase):
    def test_many_dataclasses_are_written_by_field(self):
        common = []
        rows = [Row(n, (n, common)) for n in range(200)]
        self.assertIn(b'"records"', bytes(encode(rows, inline=10_000)["value"]["file"]._buffer()))
        got = trip(rows, inline=10_000)
        self.assertEqual(got, rows)
        self.assertIs(got[0].other[1], got[1].other[1])
        for sent in [rows, rows[5]], [rows[5], rows]:
            many, one = sorted(trip(sent, inline=10_000), key=lambda part: type(part) is Row)
            self.assertIs(many[5], one)
        with self.assertRaisesRegex(JSONError, r"result\[200\].other\[0\] is an object"):
            encode([*rows, Row(0, [object()])], inline=10_000)
        vars(rows[7])["extra"] = 1
        self.assertEqual(trip(rows, inline=10_000)[7].extra, 1)

    def test_plain_json_has_no_tags(self):
        sent = {"a": [1, -0.0, 10**400, None, True, "é"], "$schema": {}, "many": list(range(50)), "texts": ["x"] * 50}
        self.assertEqual(json.dumps(encode(sent)), json.dumps(sent))

    def test_plain_view_is_the_usual_conversion(self):
        shared = [1]
        for sent in [
            (1, {2}), {1: "a", None: 2, 2.5: 3, False: 4}, b"ab", float("nan"), decimal.Decimal("1.50"), range(3),
            datetime.datetime(2020, 1, 2, tzinfo=zones()[-1]), datetime.timedelta(1), {datetime.date.min: 1},
            Color.PAIR, Access.READ, Pair(1), Order([1]), collections.Counter("aab"), [shared, shared],
            {"$pytasks": "tuple", "value": (1,)},
        ]:
            self.assertEqual(plain(encode(sent)), json.loads(_values.encode(sent)), sent)

    def test_stored_trees_stay_readable(self):
        for text, want in [
            ('{"$pytasks":"tuple","value":[{"$pytasks":"float","value":null,"as":"float","text":"inf"}]}', (1e999,)),
            ('{"$pytasks":"dict","value":{"7":"a"},"keys":[7]}', {7: "a"}),
            ('{"$pytasks":"escaped","value":{"$pytasks":"set","value":1}}', {"$pytasks": "set", "value": 1}),
            ('{"$pytasks":"bytes","value":"YWI="}', b"ab"),
            ('{"$pytasks":"shared","value":[1],"id":0}', [1]),
        ]:
            self.assertEqual(picture(decode(json.loads(text))), picture(want))

    def test_results_of_two_steps_share_nothing(self):
        one, two = [1], [2]
        self.assertEqual(decode([encode([one, one]), encode([two, two])]), [[one, one], [two, two]])

    def test_refusals(self):
        @dataclasses.dataclass
        class Local:
            pass

        loop = {"next": []}
        loop["next"].append(loop)
        ring = list(range(30))
        ring.append(ring)
        deep = []
        for _ in range(5000):
            deep = [deep]
        for sent, message in [
            ({"a": [0, object()]}, r'x\["a"\]\[1\] is an object: use a dataclass'),
            (Order(Pair(len)), r"x.item.left is a builtin_function"),
            ({(1, object()): 1}, r"x.keys\(\)\[0\]\[1\] is an object"),
            ([type("Celsius", (float,), {})(1)], r"x\[0\] is a Celsius, a subclass of float: use float\(\)"),
            ([type("Name", (str,), {})("a")] * 30, r"x\[0\] is a Name, a subclass of str"),
            (type("Day", (datetime.date,), {})(1, 1, 1), "x is a Day"),
            (dataclasses.make_dataclass("Bag", [], bases=(dict,))(), "a subclass of dict"),
            (Local(), "defined in a function"),
            (collections.namedtuple("Pair", "a")(1), "is not its class"),
            (collections.defaultdict(lambda: 1), "use a built-in type as its factory"),
            (datetime.time(tzinfo=type("Zone", (datetime.tzinfo,), {"utcoffset": lambda *_: None})()), "x.tzinfo is"),
            (io.BytesIO(), "getvalue"),
            (iter([]), r"use list\(\)"),
            (loop, r'x\["next"\]\[0\] contains itself'),
            (ring, r"x\[30\] contains itself"),
            (deep, "too many levels"),
            ([File(__file__)] * 1001, "more than 1000 files"),
        ]:
            with self.assertRaisesRegex(JSONError, message):
                encode(sent, "x")

    def test_zone_with_other_rules(self):
        tree = encode(datetime.datetime(2020, 1, 1, tzinfo=datetime.timezone.utc))
        with self.assertRaisesRegex(DecodeError, "time zone database"):
            decode({**tree, "zone": ["fixed", 3600_000_000]})


class ClassesTest(unittest.TestCase):
    def test_missing_class(self):
        tree = json.loads(json.dumps(encode([Order((1,)), Pair(1), Color.RED])).replace("exact_values:", "shop:"))
        with self.assertRaisesRegex(DecodeError, "shop.Order: import its module"):
            decode(tree)
        missing = []
        fields = {"item": (1,), "count": 2, "total": 6, "note": "none"}
        self.assertEqual(decode(tree, missing=missing.append), [fields, (1, None), 0])
        self.assertEqual(missing, ["shop.Order", "shop.Pair", "shop.Color"])
        self.assertEqual(decode(tree, [Order, Pair, Color]), [Order((1,)), Pair(1), Color.RED])

    def test_other_version_of_a_class(self):
        tree = encode(Order(1))
        del tree["value"]["count"]
        with self.assertRaisesRegex(DecodeError, "same version"):
            decode(tree)

    def test_state_cannot_replace_a_method(self):
        with self.assertRaisesRegex(DecodeError, "would hide"):
            decode({**encode(Order(1)), "state": {"__post_init__": 1}})

    def test_lookup_runs_no_code(self):
        lazy = types.ModuleType("lazy")
        lazy.__getattr__ = unittest.mock.Mock()
        with unittest.mock.patch.dict(sys.modules, lazy=lazy), self.assertRaises(DecodeError):
            decode({**encode(Order(1)), "class": "lazy:Order"})
        self.assertNotIn(unittest.mock.call("Order"), lazy.__getattr__.mock_calls)


class SizeTest(unittest.TestCase):
    def test_large_values_become_few_files(self):
        deep = []
        for _ in range(120):
            deep = [deep]
        blob = bytes(20_000)
        for sent, most in [
            (blob, 1), ("é" * 20_000, 1), ([0.5, float("nan")] * 1000, 1), (list(range(2000)), 1), (deep, 1),
            ([(n,) for n in range(300)], 1), ([b"%300d" % n for n in range(1100)], 34), ([blob] * 2000, 2),
        ]:
            text, files = to_wire(encode(sent, inline=16_000))
            self.assertLess(len(text), 2000)
            self.assertLess(depth_of(json.loads(text)), 10)
            self.assertLessEqual(len(files), most)
            self.assertTrue(repr(decode(from_wire(text, files))[-2:]) == repr(sent[-2:]))

    def test_bytes_are_not_copied(self):
        sent = bytearray(1 << 20)
        file = encode(sent)["value"]["file"]
        sent[0] = 7
        self.assertEqual(file._buffer()[0], 7)

    def test_mapped_file_is_read_in_chunks(self):
        for sent in "a" + "\ud800€" * 400_000, b"abc" * 800_000, bytearray(b"abc" * 800_000):
            tree = encode(sent, inline=1000)
            with tempfile.TemporaryDirectory() as folder:
                tree["value"]["file"] = File(tree["value"]["file"].save(folder))
                got = decode(tree)
            self.assertTrue(type(got) is type(sent) and got == sent)

    def test_repeated_parts_are_written_once(self):
        sent = []
        for _ in range(60):
            sent = [sent, sent]
        got = trip(sent)
        self.assertIs(got[0][0], got[1][1])
        with self.assertRaisesRegex(JSONError, "repeats its parts"):
            encode(sent, inline=None)

    def test_placeholders_stay_in_the_tree(self):
        step = type("Placeholder", (), {"__module__": "pytasks", "_reference": lambda _: {"$from": "a"}})()
        self.assertEqual(plain(encode(["x" * 5000, (step,)], inline=100)), ["x" * 5000, [{"$from": "a"}]])

    def test_failed_download_is_not_a_damaged_value(self):
        tree = encode(bytes(1 << 20))
        with unittest.mock.patch.object(File, "_buffer", side_effect=ConnectionError):
            self.assertRaises(ConnectionError, decode, tree)


if __name__ == "__main__":
    unittest.main()
