"""Values and exceptions are those of the local call. This needs only the standard library, in any version."""

import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import json
import pathlib
import pickle
import subprocess
import threading
import unittest
import uuid

import pytasks

Span = collections.namedtuple("Span", "start end")


class Color(enum.Enum):
    RED = 1


@dataclasses.dataclass
class Model:
    weights: list

    def predict(self, x):
        self.weights.append(x)
        return sum(self.weights)

    @dataclasses.dataclass
    class Inner:
        size: int


class TwoArguments(Exception):
    def __init__(self, code, text):
        super().__init__("%s: %s" % (code, text))
        self.code = code


class Missing(FileNotFoundError):
    def __init__(self, path):
        super().__init__(2, "not here", path)


def echo(*args, **kwargs):
    return args, kwargs


@functools.lru_cache(maxsize=None)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


def same(a, b):
    return a is b


def fail(how):
    if how == "own":
        raise TwoArguments(7, "bad")
    if how == "file":
        raise Missing("a.txt")
    if how == "json":
        json.loads("{")
    if how == "large":
        raise subprocess.CalledProcessError(1, "make", output=b"x" * 3_000_000)
    if how == "lock":
        error = TwoArguments(8, "locked")
        error.lock = threading.Lock()
        raise error
    raise SystemExit(3)


class ValuesTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.pool = pytasks.Executor(2)
        cls.addClassCleanup(cls.pool.shutdown)

    def test_values(self):
        values = [
            float("inf"), float("nan"), -0.0, 7 ** 900, 1j, b"\xff", bytearray(b"a"), "\ud800", (1, [2]), {3}, range(4),
            {(1, 2): None, "$file": "x", "$pytasks": 1}, decimal.Decimal("1.10"), fractions.Fraction(1, 3),
            datetime.datetime(2024, 2, 29, tzinfo=datetime.timezone.utc), uuid.UUID(int=7), pathlib.Path("a/b"),
            collections.OrderedDict(a=1), collections.deque([1], 5), Span(1, 2), Color.RED, Model([1]), Model.Inner(2),
            Model, echo, len, type(None), "x" * 500_000,
        ]
        self.assertEqual(ascii(list(self.pool.map(echo, values))), ascii(list(map(echo, values))))
        self.assertEqual(self.pool.submit(echo, 1, fn=Color.RED).result(), ((1,), {"fn": Color.RED}))

    def test_callables(self):
        self.assertEqual(self.pool.submit(fibonacci, 80).result(), fibonacci(80))
        self.assertEqual(self.pool.submit(functools.partial(Model([1]).predict, 2)).result(), 3)
        self.assertEqual(self.pool.submit(Model, [4]).result(), Model([4]))

    def test_each_call_gets_its_own_copies(self):
        self.assertEqual(list(self.pool.map(Model([1]).predict, range(300))), list(range(1, 301)))
        self.assertEqual(list(self.pool.map(Model.predict, [Model([1])] * 300, range(300))), list(range(1, 301)))

    def test_modules_go_by_name(self):
        self.assertEqual(self.pool.submit(dict, module=unittest).result(), {"module": unittest})

    def test_arguments_keep_their_identity(self):
        one = []
        self.assertEqual(list(self.pool.map(same, [one, one], [one, []])), [True, False])

    def test_exceptions(self):
        for how in "own", "file", "json", "large", "exit":
            with self.subTest(how), self.assertRaises(BaseException) as local:
                fail(how)
            got, want = self.pool.submit(fail, how).exception(), local.exception
            self.assertEqual((type(got), got.args, vars(got), str(got)), (type(want), want.args, vars(want), str(want)))
            self.assertIn(", in fail\n", got.__cause__.tb)

    def test_exception_with_an_attribute_that_cannot_be_pickled(self):
        got = self.pool.submit(fail, "lock").exception()
        self.assertEqual((type(got), got.code, got.lock), (TwoArguments, 8, "<lock, which cannot be pickled>"))

    def test_lambda_works_or_says_why_not(self):
        future = self.pool.submit(lambda x: x + 1, 1)
        if future.exception() is None:
            self.assertEqual(future.result(), 2)
        else:
            self.assertIsInstance(future.exception(), pickle.PickleError)
            self.assertRegex(str(future.exception()), "same version of Python.*top level")
        self.assertEqual(self.pool.submit(abs, -1).result(), 1)


if __name__ == "__main__":
    unittest.main()
