"""Tests tuples with further attributes. bunches_test.go runs it with a Python that has scipy."""

import time
import unittest

import numpy as np
from exact_values import trip
from scipy import optimize, stats

from pytasks._base.json_text import JSONError
from pytasks._values.exact import DecodeError, decode, encode


class BunchTest(unittest.TestCase):
    def test_results_of_scipy(self):
        x = np.arange(9.0)
        sent = stats.linregress(x, x**2)
        for inline in None, 100:
            got = trip(sent, inline=inline)
            self.assertEqual((type(got), got._asdict()), (type(sent), sent._asdict()))
        sent = stats.ttest_1samp(x, 0)
        self.assertEqual(trip(sent).confidence_interval(), sent.confidence_interval())

    def test_methods_of_results(self):
        sent = stats.binomtest(3, 10)
        self.assertEqual(trip(sent).proportion_ci(), sent.proportion_ci())
        sent = optimize.minimize(lambda x: (x[0] - 1) ** 2, [0], bounds=[(0, 2)])
        self.assertEqual(trip(sent).hess_inv.todense(), sent.hess_inv.todense())
        self.assertIs(trip(stats.norm), stats.norm)

    def test_names_lead_only_to_what_is_listed(self):
        for package, name in ("builtins", "eval"), ("numpy", "load"), ("scipy", "describe"), ("scipy", "norm.fit"):
            with self.assertRaisesRegex(DecodeError, "is unknown here"):
                decode({**encode(float), "package": package, "value": name})
        made = encode(stats.binomtest(3, 10))
        self.assertIs(decode({**made, "modules": {"_xp": "os"}})._xp, np)
        with self.assertRaisesRegex(DecodeError, "not of the sort result"):
            decode({**made, "class": "scipy.sparse:csr_matrix"})

    def test_state_cannot_hide_a_method(self):
        made = encode(stats.linregress([1, 2, 3], [1, 2, 4]))
        with self.assertRaisesRegex(DecodeError, "cannot have the attribute"):
            decode({**made, "state": {"_asdict": 1}})

    def test_advice_keeps_the_names(self):
        with self.assertRaisesRegex(JSONError, "struct_time, a tuple with named fields: use a dict"):
            encode(time.gmtime())


if __name__ == "__main__":
    unittest.main()
