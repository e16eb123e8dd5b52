"""What the tests share."""

import contextlib
import json
import os
import unittest
import urllib.error
import urllib.request
import warnings

from pytasks._calls import received
from pytasks._transport.nodes import local_token


def rest(path, body=None):
    """Sends a request as any HTTP client does, and returns the JSON of the answer."""
    data = None if body is None else json.dumps(body).encode()
    address = os.environ["PYTASKS_ADDR"]
    token = os.environ.get("PYTASKS_TOKEN") or local_token(address)
    headers = {"Content-Type": "application/json", **({"Authorization": "Bearer " + token} if token else {})}
    request = urllib.request.Request(address + path, data, headers)
    try:
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as err:
        return json.load(err)


def run(type, **args):
    """Returns the result of a task over REST, or the message of its error."""
    task = rest("/task?wait=60s", {"type": type, "args": args})
    return task["result"] if task.get("status") == "SUCCESS" else task.get("error", task)["message"]


class Case(unittest.TestCase):
    """A test in which each warning must be expected."""

    maxDiff = None

    def setUp(self):
        received.shown.clear()
        catcher = warnings.catch_warnings()
        catcher.__enter__()
        self.addCleanup(catcher.__exit__)
        warnings.filterwarnings("error", "pytasks: ")

    @contextlib.contextmanager
    def warns(self, *patterns):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", UserWarning)
            yield
        caught = [warning for warning in caught if warning.category is UserWarning]
        self.assertEqual(len(caught), len(patterns), [str(warning.message) for warning in caught])
        for warning, pattern in zip(caught, patterns):
            self.assertRegex(str(warning.message), pattern)
            self.assertEqual(os.path.dirname(os.path.abspath(warning.filename)), os.getcwd())

    def same(self, got, want):
        self.assertEqual(repr(got), repr(want))
