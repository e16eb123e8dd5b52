"""Parameters with the types of the standard library."""

import collections
import dataclasses
import datetime
import http
import math
import pathlib
import unittest
from decimal import Decimal
from fractions import Fraction

from lab.main import INF, Box, Mode, Pay, Planet, Point, Refund, Tip, Tree, half, loose, show, spread, wrapped
from support import Case, run

from pytasks import ClusterError, cluster, task

installed = cluster.lab.main
ZONE = datetime.timezone(datetime.timedelta(hours=2))

EXACT = dict(
    data=b"\0\xff", price=Decimal("1.10"), ratio=Fraction(1, 3), wave=1 - 2j, big=2**200,
    wait=datetime.timedelta(days=10**8, microseconds=1), at=datetime.datetime(2030, 1, 2, tzinfo=ZONE, fold=1),
    clock=datetime.time(1, 2), zone=ZONE, number=-INF, counts={1: 2}, grid={(0, 1): INF},
    table={7: ("a", b"b"), "$pytasks": 1}, items=[(1,), {2}], numbers=[1.0, math.nan], pair=(Decimal("NaN"), 1.5),
    sequence=(1, 2), unique={(1, "a")}, queue=collections.deque([1], 5), tally=collections.Counter("aab"),
    steps=range(0, 10**9, 3), pay=Tip(1, "thanks"), entry=Refund(5), entries=[Refund(1), Tip(2), Pay(3)], box=Box(2),
    tree=Tree(INF, Tree(1)), point=Point(1, 2), order={"price": Decimal(1), "size": INF}, planet=Planet.EARTH,
    mode=Mode.READ | Mode.WRITE, day_or_name="2030-01-02", nested=(1, (2, (3,))), alias="2030-01-02",
)


@dataclasses.dataclass
class Cheque:
    cents: int


class ParametersTest(Case):
    def test_declared_parameters_arrive_as_they_were_passed(self):
        for remote in show, installed.show:
            self.assertEqual(remote.remote(**EXACT), show(**EXACT))

    def test_other_types_are_converted(self):
        got = installed.show.remote(
            data="aGk=", price="1.10", number=3, text=pathlib.PurePosixPath("a"), counts={"1": 2}, grid={(0, 1): 2},
            items=(1, (2,)), numbers=(1, INF), pair=(Decimal(1), 2), pay={"cents": 1},
            entries=(Refund(1), {"cents": 2}),
        )
        want = show(
            data=b"hi", price=Decimal("1.10"), number=3.0, text="a", counts={1: 2}, grid={(0, 1): 2.0},
            items=[1, [2]], numbers=[1.0, INF], pair=(Decimal(1), 2.0), pay=Pay(1), entries=[Refund(1), Pay(2)],
        )
        self.assertEqual(got, want)

    def test_conversion_of_items_keeps_the_container(self):
        groups = collections.defaultdict(list, a=[1])
        self.assertEqual(show.remote(groups=groups), ["defaultdict(<class 'list'>, {'a': [1.0]})"])

    def test_object_that_is_several_arguments_of_an_exact_task(self):
        items = [0]
        self.assertEqual(installed.append.remote(items, [0], items), ([0], [0, 1]))

    def test_nan_is_none_where_no_float_is_declared(self):
        self.assertEqual(installed.show.remote(text=math.nan, big=math.nan), [])

    def test_class_that_only_the_caller_has(self):
        with self.warns("pay of lab.main.show has an instance of __main__.Cheque"):
            self.assertEqual(installed.show.remote(pay=Cheque(1)), ["Pay(cents=1)"])

    def test_plain_json(self):
        got = run(
            "lab.main.show", data="aGk=", price=0.1, ratio="1/3", wave="1-2j", wait=90, clock="01:02:00", zone="+02:00",
            counts={"1": 2}, grid={"[0, 1]": 2}, table={"$pytasks": "tuple", "value": []}, queue=[1], tally={"a": 2},
            steps=[0, 2], box={"side": 2, "area": 4}, planet="EARTH", day_or_name="2030-01-02",
        )
        want = show(
            data=b"hi", price=Decimal("0.1"), ratio=Fraction(1, 3), wave=1 - 2j, wait=datetime.timedelta(seconds=90),
            clock=datetime.time(1, 2), zone=ZONE, counts={1: 2}, grid={(0, 1): 2.0},
            table={"$pytasks": "tuple", "value": []}, queue=collections.deque([1]), tally=collections.Counter("aa"),
            steps=range(0, 3, 2), box=Box(2), planet=Planet.EARTH, day_or_name=datetime.date(2030, 1, 2),
        )
        self.assertEqual(got, want)

    def test_wrong_json(self):
        for args, want in [
            ({"data": "h!"}, "is not Base64"),
            ({"price": "much"}, "is not a Decimal"),
            ({"ratio": "1e999999999"}, "is not a Fraction"),
            ({"counts": {"a": 1}}, "the key 'a' does not fit"),
            ({"counts": {"1": 1, " 1": 2}}, "is there twice"),
            ({"box": {"side": 2, "area": 5}}, "Box computes another value for its field area"),
            ({"wait": []}, "doesnt match the required type"),
        ]:
            self.assertIn(want, run("lab.main.show", **args))

    def test_wrong_type_is_refused_before_it_runs(self):
        for remote in show, installed.show:
            with self.assertRaises(ClusterError):
                remote.remote(numbers=("a",))
        with self.assertRaisesRegex(TypeError, r"big must be .*int.*, not \[1\]$"):
            show.remote(big=(1,))
        with self.assertRaisesRegex(TypeError, r'^the arguments cannot be .* JSON: arguments\["items"\]\[0\] is'):
            show.remote(items=[object()])

    def test_parameter_without_a_type_is_converted_and_warns_once(self):
        with self.warns("value of lab.main.loose has a tuple, .*exact=True", "anything .* has a dict whose"):
            self.assertEqual(list(installed.loose.map([(1, INF), (2,)])), ["[1, inf]", "[2]"])
            self.assertEqual(installed.show.remote(anything={1: 2}), ["{'1': 2}"])
        lookalike = {"$pytasks": "tuple", "value": [1]}
        self.assertEqual(loose.remote(lookalike), repr(lookalike))

    def test_exact_task_keeps_an_integer_for_a_float(self):
        self.assertEqual(installed.half.remote(10**20 + 1), half(10**20 + 1))

    def test_further_arguments(self):
        named = {"z": (1, 2), "last": 6, "rest": (3, 4), "$from": (5, 6)}
        calls = [((1,), {}), ((1, 3, Decimal(4), Decimal(5)), named)]
        for remote in spread, installed.spread:
            for args, kwargs in calls:
                self.assertEqual(remote.remote(*args, **kwargs), spread(*args, **kwargs))
        self.assertEqual(spread.remote(1, first=(2, 3)), spread(1, first=(2, 3)))
        self.assertEqual(wrapped.remote(1, b=2, a=3, args=4), wrapped(1, b=2, a=3, args=4))
        self.assertEqual(run("lab.main.spread", first=1, rest=["4"], z=[1, 2]), spread(1, 2, Decimal(4), z=(1, 2)))
        self.assertIn("doesnt match", run("lab.main.spread", first=1, z="a"))
        self.assertIn("two values for second", run("lab.main.spread", first=1, second=1, **{"**second": [1, 2]}))

    def test_task_in_another_language_gets_json(self):
        self.assertEqual(cluster.test.main.add.remote(http.HTTPStatus.OK, y=2), 202)
        with self.assertRaises(ClusterError):
            cluster.test.main.add.remote(Decimal(1), y=2)

    def test_builtin_is_refused(self):
        with self.assertRaisesRegex(TypeError, "@task is for functions written in Python"):
            task(math.sqrt)


if __name__ == "__main__":
    unittest.main()
