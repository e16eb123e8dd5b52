"""Functions and classes without a name are pickled with the standard library alone."""

from __future__ import annotations

import abc
import collections
import dataclasses
import enum
import pickle
import sys
import types
import unittest
from typing import Any, Callable
from unittest import mock

from pytasks._program import pickling

LIBRARY = """
from random import random
LIMIT, UNSET = 1, object()
def make():
    def depth(n, *, step=1): return [LIMIT for _ in "x"][0] if n <= 0 else 1 + depth(n - step)
    return depth, lambda: UNSET, lambda: random()
"""


def copy(value: Any) -> Any:
    return pickling.load(pickling.dump([value]).parcel(b"".join), is_worker=True)[0]


def counter() -> tuple[Callable[[], None], Callable[[], int]]:
    count = 0

    def add() -> None:
        nonlocal count
        count += 1

    return add, lambda: count


def local_object() -> Any:
    class Base(abc.ABC):
        __slots__ = ("slot",)

        @classmethod
        def size(cls) -> int:
            return 2

    @dataclasses.dataclass
    class Local(Base):
        pair: Any = collections.namedtuple("Pair", "x y")(1, 2)

        @property
        def more(self) -> int:
            return super().size() + 1

    return Local()


class FunctionsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.library: Any = types.ModuleType("some_library")
        exec(LIBRARY, vars(self.library))
        for name, module in {**dict.fromkeys(pickling.CLOUDPICKLES), "some_library": self.library}.items():
            self.set_module(name, module)

    def set_module(self, name: str, module: Any) -> None:
        if name in sys.modules:
            self.addCleanup(sys.modules.__setitem__, name, sys.modules[name])
        else:
            self.addCleanup(sys.modules.pop, name)
        sys.modules[name] = module

    def test_closures_share_their_cells(self) -> None:
        add, read = copy(counter())
        add()
        self.assertEqual((read(), add.__code__.co_filename), (1, __file__))
        self.assertIs(add.__globals__, globals())

    def test_function_of_a_library_has_the_senders_variables(self) -> None:
        self.library.LIMIT = 10
        parcel = pickling.dump(self.library.make()).parcel(b"".join)
        self.library.LIMIT = 1
        (depth, marker, draw), (_, _, draw_again) = pickling.load(parcel, True), pickling.load(parcel, True)
        self.assertEqual(depth(2), 12)
        self.assertIs(marker(), self.library.UNSET)
        self.assertNotEqual(draw(), draw_again())

    def test_another_python_is_refused(self) -> None:
        parcel = pickling.dump(counter()).parcel(b"".join)
        with mock.patch.object(pickling, "PYTHON", "cpython 2.7"):
            self.assertRaisesRegex(pickling.Incompatible, "same version of Python", pickling.load, parcel, True)

    def test_local_class(self) -> None:
        original = local_object()
        original.slot = 5
        parcel = pickling.dump([original]).parcel(b"".join)
        type(original).pair = "later"
        self.assertEqual((pickling.load(parcel, False), type(original).pair), ([original], "later"))
        pickling.classes.clear()  # as in another process
        (first,), (second,) = pickling.load(parcel, True), pickling.load(parcel, True)
        self.assertIsNot(type(first), type(original))
        self.assertIs(type(first), type(second))
        self.assertEqual((first.more, first.slot, dataclasses.asdict(first)["pair"].y), (3, 5, 2))

    def test_other_metaclass_is_refused(self) -> None:
        class Color(enum.Enum):
            RED = 1

        self.assertRaisesRegex(pickle.PicklingError, "Color cannot be sent.*install cloudpickle", copy, Color)


if __name__ == "__main__":
    unittest.main()
