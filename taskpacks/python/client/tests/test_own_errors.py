"""Tests that callers catch the exception classes of their program and of its libraries. They need no node."""

import abc
import builtins
import dataclasses
import decimal
import enum
import queue
import sys
import types
import unittest
import warnings

from test_exceptions import sent

from pytasks import ClusterError, Permanent, TaskFailed
from pytasks._values.failures import failure_of

calls = []


class Code(enum.IntEnum):
    NO_FUNDS = 51


class ShopError(Exception):
    response = None


class Audited(abc.ABC):
    pass


class Declined(ShopError, Audited, LookupError):
    __slots__ = ("bank",)

    def __new__(cls, *args, **kwargs):
        calls.append("new")
        return super().__new__(cls)

    def __init__(self, amount, *, code):
        calls.append("init")
        super().__init__("cannot pay %s" % amount)
        self.amount, self._code, self.bank, self.response = amount, code, "north", object()

    @property
    def code(self):
        return self._code

    class Twice(ShopError):
        pass


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    limit: int


class Refused(Exception):
    type = "card"

    def __init__(self, reason):
        self.reason = reason

    @property
    def id(self):
        return "r-" + vars(self)["reason"]


class Final(ShopError):
    def __init_subclass__(cls):
        raise RuntimeError("no subclasses")


class Forwarding(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


class Fatal(Permanent):
    pass


class Done(StopIteration):
    pass


class Drained(queue.Empty):
    pass


class Offline(ClusterError):
    pass


if sys.version_info >= (3, 11):
    class Batch(builtins.ExceptionGroup):
        def __new__(cls, errors, number):
            self = super().__new__(cls, "batch", errors)
            self.number = number
            return self


class OwnErrorsTest(unittest.TestCase):
    def test_state_without_constructors(self):
        err = Declined(decimal.Decimal("1.50"), code=Code.NO_FUNDS)
        del calls[:]
        for got in sent(err), sent(sent(err)):
            for cls in TaskFailed, Declined, ShopError, Audited, LookupError:
                self.assertIsInstance(got, cls)
            self.assertEqual((str(got), got.args, got.bank, got.id), (str(err), err.args, "north", "1"))
            self.assertEqual(repr(got.amount), "Decimal('1.50')")
            self.assertIs(got.code, Code.NO_FUNDS)
            with self.assertRaisesRegex(AttributeError, "Declined.response stayed on the cluster"):
                got.response
        self.assertEqual(calls, [])

    def test_unusual_classes(self):
        for err in Declined.Twice("x"), Frozen(3), Forwarding("x"), Fatal("x"):
            with self.subTest(cls=type(err)):
                try:
                    raise sent(err)
                except type(err) as got:
                    self.assertIsInstance(got, TaskFailed)
        self.assertEqual(sent(Frozen(3)).limit, 3)

    def test_falls_back_to_bases(self):
        class Local(ShopError):
            pass

        for err in Final("x"), Local("x"):
            got = sent(err)
            self.assertIsInstance(got, ShopError)
            self.assertEqual(got.type, type(err).__name__)

    def test_attributes_of_the_task_warn_if_they_hide_one(self):
        got = sent(sent(Refused("stolen")))
        self.assertEqual(got.shadowed["reason"], "stolen")
        self.assertEqual(got.shadowed["type"], "card")
        for name, want in ("reason", "error"), ("type", "Refused"), ("id", "1"):
            with self.assertWarnsRegex(RuntimeWarning, r"shadowed\['%s'\]" % name):
                self.assertEqual(getattr(got, name), want)
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            self.assertEqual((got.url, sent(Fatal()).reason), ("url", "error"))

    def test_classes_with_another_meaning(self):
        for err in Done(), Drained(), Offline("x"), Permanent("x"):
            self.assertIs(type(sent(err)), TaskFailed)

    def test_library_is_used_only_if_loaded(self):
        library = sys.modules["billing"] = types.ModuleType("billing")
        exec("class Error(OSError): pass", vars(library))
        task = sent(library.Error(5, "down"))._task
        self.assertIsInstance(failure_of(task, ""), library.Error)
        del sys.modules["billing"]
        got = failure_of(task, "")
        self.assertEqual((isinstance(got, library.Error), isinstance(got, OSError), got.errno), (False, True, 5))

    def test_wrong_names(self):
        for own in ["this:Error"], ["os:system"], [__name__ + ":Code"], ["builtins:SystemExit"], [3], 3:
            described = {"classes": ["KeyError"], "own": own, "args": ["a"], "attributes": {"__class__": 1}}
            got = failure_of({"id": "1", "error": {"type": "E", "message": "m", "exception": described}}, "")
            self.assertEqual((type(got).__bases__, got.args), ((TaskFailed, KeyError), ("a",)))
        self.assertNotIn("this", sys.modules)

    def test_groups(self):
        member = {"type": "ShopError", "message": "a", "classes": [], "own": [__name__ + ":ShopError"], "args": ["a"]}
        described = {"classes": ["ExceptionGroup"], "args": ["both"], "exceptions": [member]}
        got = failure_of({"id": "1", "error": {"type": "ExceptionGroup", "message": "m", "exception": described}}, "")
        self.assertIsInstance(got.exceptions[0], ShopError)
        if sys.version_info >= (3, 11):
            got = sent(Batch([KeyError("a"), Batch([Frozen(2)], 8)], 7))
            self.assertIsInstance(got, Batch)
            self.assertEqual((got.number, got.subgroup(Frozen).exceptions[0].exceptions[0].limit), (7, 2))


if __name__ == "__main__":
    unittest.main()
