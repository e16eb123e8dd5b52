"""Sends random values through a real cluster, and compares them on both sides. See node/test/packs/exact_test.go."""

import decimal
import random
import unittest

import exact_libraries
import exact_values
from exact_values import ROUNDS, SEED

from pytasks import TaskFailed, task


class Declined(LookupError):
    def __init__(self, amount, *, color):
        super().__init__("cannot pay %s" % amount)
        self.amount, self.color = amount, color


@task(exact=True)
def echo(value):
    return ascii(exact_libraries.picture(value)), value


@task
def pay():
    raise Declined(decimal.Decimal("1.50"), color=exact_values.Color.RED)


class RemoteTest(unittest.TestCase):
    def check(self, values):
        for name, sent, future in [(name, sent, echo.submit(sent)) for name, sent in values]:
            with self.subTest(name):
                arrived, returned = future.result(120)
                want = ascii(exact_libraries.picture(sent))
                self.assertTrue(arrived == want, "the task got another value")
                self.assertTrue(ascii(exact_libraries.picture(returned)) == want, "the caller got another value")

    def test_random_values(self):
        for make in exact_values.value, exact_libraries.value:
            seeds = range(SEED * ROUNDS, (SEED + 1) * ROUNDS)
            self.check(("%s, seed %d" % (make.__module__, seed), make(random.Random(seed))) for seed in seeds)

    def test_large_values(self):
        rng, deep = random.Random(SEED), []
        for _ in range(110):
            deep = [deep]
        self.check([
            ("deep", deep),
            ("many files", [b"%20000d" % n for n in range(1100)]),
            ("many tags", [exact_libraries.value(rng) for _ in range(150)] + ["x" * (1 << 20)]),
        ])

    def test_own_exception(self):
        with self.assertRaises(Declined) as caught:
            pay.remote()
        self.assertIsInstance(caught.exception, TaskFailed)
        self.assertEqual(repr(caught.exception.amount), "Decimal('1.50')")
        self.assertIs(caught.exception.color, exact_values.Color.RED)


if __name__ == "__main__":
    unittest.main()
