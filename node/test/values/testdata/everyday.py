"""What everyday calls of libraries return arrives unchanged. If the two sides have other versions, it may fail."""

import collections
import os
import re
import unittest
import warnings

from calls import CALLS, evaluate, summary

from pytasks import Executor, task

IS_MIXED = "PYTASKS_TEST_CALLER" in os.environ
# Old versions lack the classes of these values, or define them in another way. Then a warning is enough.
REDEFINED = "NamedAgg|root_scalar|brentq|linalg.(svd|eigh)"
WARNED = "gets only the data|may be read wrongly"


def make(call):
    value = evaluate(call)
    return repr(summary(value)), value


def describe(value):
    return repr(summary(value))


@task(exact=True)
def make_exactly(call):
    return make(call)


@task(exact=True)
def describe_exactly(value):
    return describe(value)


class Everyday(unittest.TestCase):
    maxDiff = None

    def check(self, name, submit_make, submit_describe):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", UserWarning)
            made = [(call, None, submit_make(call)) for call in CALLS]
            sent = [(call, want, submit_describe(value)) for call in CALLS for want, value in [make(call)]]
            counts = collections.Counter()
            for call, want, future in made + sent:
                with self.subTest(call, to="caller" if want is None else "node"):
                    counts[self.outcome(call, want, future, caught)] += 1
        print("{0}: {1[right]} values are right, {1[refused]} refused, {1[warned]} with a warning".format(name, counts))
        self.assertGreater(counts["right"], len(CALLS))
        if not IS_MIXED:
            self.assertEqual([str(warning.message) for warning in caught if warning.category is UserWarning], [])

    def outcome(self, call, want, future, caught):
        try:
            got = future.result(120)
            if want is None:
                want, got = got[0], describe(got[1])
            self.assertEqual(got, want)
        except Exception as err:
            if IS_MIXED and "the same version" in str(err):
                return "refused"
            if IS_MIXED and re.search(REDEFINED, call) and any(re.search(WARNED, str(w.message)) for w in caught):
                return "warned"
            raise
        return "right"

    def test_exact_tasks(self):
        self.check("exact tasks", make_exactly.submit, describe_exactly.submit)

    def test_executor(self):
        with Executor() as pool:
            self.check("Executor", lambda call: pool.submit(make, call), lambda value: pool.submit(describe, value))


if __name__ == "__main__":
    unittest.main()
