"""Tests that the exception of a task arrives with its classes and attributes. They need no node."""

import decimal
import http
import json
import pathlib
import pickle
import queue
import subprocess
import sys
import unittest
import urllib.error

from pytasks import TaskFailed
from pytasks._values import exceptions
from pytasks._values.failures import failure_of


def sent(err):
    """Returns what the caller of a task gets if it raises err."""
    error = {"type": type(err).__name__, "message": str(err), "exception": exceptions.describe(err, str(err))}
    assert exceptions.size_of(error["exception"]) <= exceptions.MAX_SIZE
    return failure_of(json.loads(json.dumps({"id": "1", "reason": "error", "error": error}, allow_nan=False)), "url")


def raised(code):
    try:
        exec(code)
    except Exception as err:
        return err
    raise AssertionError(code + " raises nothing")


class Declined(KeyError, ValueError):
    def __init__(self, card, *, code):
        super().__init__(card)
        self.code, self.connection = code, object()


class Busy(OSError, ValueError):
    pass


class ExceptionsTest(unittest.TestCase):
    def test_same_as_local(self):
        for err, attributes in [
            (raised("json.loads('[1,\\n x')"), "msg doc pos lineno colno"),
            (raised("open('/no/such/file')"), "errno strerror filename filename2"),
            (OSError(18, "other disk", pathlib.Path("a"), None, b"b"), "errno filename filename2"),
            (raised("{}[1, 'a']"), ""),
            (raised("b'a\\xff'.decode()"), "encoding object start end reason"),
            (raised("import no_such_module"), "name path msg"),
            (raised("def f(:"), "msg lineno offset text filename"),
            (decimal.DivisionByZero("by zero"), ""),
            (subprocess.CalledProcessError(3, ["ls"], b"out"), "returncode cmd output stdout"),
            (ValueError(), ""),
            (ValueError("plain"), ""),
            (RuntimeError({1: {2}}, float("inf"), None, [frozenset()]), ""),
            (Declined("visa", code=51), "code"),
            (Declined(decimal.Decimal("1.50"), code=http.HTTPStatus.GONE), "code"),
            (Busy(16, "busy"), "errno"),
        ]:
            once = sent(err)
            for got in once, sent(once), pickle.loads(pickle.dumps(once)):  # the second is through a nested task
                with self.subTest(err=err):
                    for cls in [TaskFailed] + list(type(err).__mro__):
                        self.assertIsInstance(got, cls)
                    self.assertEqual((str(got), got.id, got.type), (str(err), "1", type(err).__name__))
                    for name in ["args"] + attributes.split():
                        self.assertEqual(getattr(got, name), getattr(err, name), name)

    def test_only_data(self):
        got = sent(Declined(len, code=51))
        self.assertEqual(got.args, ("<built-in function len>",))
        self.assertFalse(hasattr(got, "connection"))

    def test_classes_with_another_meaning(self):
        own = type("TimeoutError", (Exception,), {})("not the built-in one")
        for err in StopIteration(1), queue.Empty(), SystemExit(3), KeyboardInterrupt(), own:
            self.assertIs(type(sent(err)), TaskFailed)
        got = sent(urllib.error.HTTPError("http://x", 404, "gone", {}, None))
        self.assertIsInstance(got, urllib.error.URLError)
        self.assertEqual((got.code, got.reason, got.url), (404, "error", "url"))

    def test_large_values(self):
        got = sent(raised("json.loads('[' + '1,' * 100_000)"))
        self.assertEqual(got.pos, 200_001)
        self.assertFalse(hasattr(got, "doc"), "a part of it would be wrong")
        self.assertTrue(sent(KeyError("\u20ac" * 100_000)).args[0].endswith("\u20ac..."))
        self.assertEqual(sent(ValueError(*range(10_000))).args[:2], (0, 1))
        loop = []
        loop.append(loop)
        self.assertEqual(sent(ValueError(loop, 1)).args, ("[[...]]", 1))

    def test_without_description(self):
        """A cluster with older nodes stores none. A task may send a wrong one."""
        wrong = {"classes": ["os.system", "this.Error", 3], "args": [{"dict": 1}]}
        for exception in None, wrong, {"classes": ["builtins.print", "KeyError"], "args": []}:
            error = {"type": "KeyError", "message": "'a'", "exception": exception}
            got = failure_of({"id": "1", "reason": "error", "error": error}, "")
            self.assertIsInstance(got, KeyError)
            self.assertEqual(str(got), "'a'")
        self.assertNotIn("this", sys.modules)

    def test_group(self):
        member = {"type": "KeyError", "message": "'a'", "classes": ["KeyError"], "args": ["a"]}
        described = {"classes": ["ExceptionGroup"], "args": ["both"], "exceptions": [member]}
        got = failure_of({"id": "1", "error": {"type": "ExceptionGroup", "message": "m", "exception": described}}, "")
        self.assertEqual([(isinstance(err, KeyError), err.args) for err in got.exceptions], [(True, ("a",))])
        if sys.version_info < (3, 11):
            return
        group = __import__("builtins").ExceptionGroup
        many = [ValueError(n) for n in range(5000)]
        got = sent(sent(group("outer", [group("inner", [KeyError("a")]), *many, OSError(2, "gone")])))
        self.assertIsInstance(got, group)
        self.assertEqual(got.message, "outer")
        self.assertEqual(got.subgroup(LookupError).exceptions[0].exceptions[0].args, ("a",))
        self.assertEqual(got.subgroup(FileNotFoundError).exceptions[0].errno, 2)
        self.assertEqual(got.subgroup(ValueError).exceptions[1].args, (1,))


if __name__ == "__main__":
    unittest.main()
