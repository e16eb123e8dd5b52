"""Which uses of a global set get a warning about its order."""

import linecache
import pickle
import sys
import types
import unittest
from unittest import mock

from pytasks._checks import hashes
from pytasks._program.reach import Reach

START = """
import random, types
S, T, NUMBERS = {"a", "b", "c"}, frozenset(["c", "d"]), {1, 2, 3}
GROUPS, config = {"x": {"e", "f"}}, types.SimpleNamespace(names={"g", "h"})
class Model:
    labels = {"i", "j"}
def listed(items): return list(items)
def counted(items): return len(items)
def f(x, n: int = 0, default={"k", "l"}):
    """
ORDERED = [
    "return [x[g] for g in S]", "return list(S)", "return [*T]", "return ','.join(S)", "return next(iter(S))",
    "return {g: i for i, g in enumerate(S)}", "return dict(zip(S, x))", "a, b = T", "return f'{S}'",
    "return list(S - {'a'})", "return tuple(S.union(x))", "s = S; return list(s)", "return S.copy().pop()",
    "return random.choice(list(S))", "return list(map(len, S))", "return listed(S)", "return list(default)",
    "return list(config.names)", "return list(Model.labels)", "return list(GROUPS[x])", "yield from S",
    "return [list(v) for k, v in GROUPS.items()]", "return {g: random.random() for g in S}",
    "out = []\nfor g in S: out.append(x[g])\nreturn out", "for g in S:\n  if g in x: return g",
    "for g in S: x = x.replace(g, '')", "t = ''\nfor g in S: t += g\nreturn t", "for g in S: x[g] = len(x)",
    "for g in S: x[n] = g; n += 1", "return hash(x) % 4",
]
UNORDERED = [
    "return x in S", "return len(S)", "return sorted(S)", "return min(S), max(S)", "return S & x | T - S", "return S",
    "return [w for w in x if w not in S]", "return sum(x[g] for g in S)", "return any(g in x for g in S)",
    "return {g: x[g] for g in S}", "return {g.upper() for g in S}", "return sorted(g.upper() for g in S)",
    "return sorted(list(S))", "return x.isin(list(S))", "return x.startswith(tuple(S))", "return S.issubset(x)",
    "return list(set(x) - S)", "return counted(S)", "raise ValueError(f'use one of {S}')", "print(list(S))",
    "return x in GROUPS['x']", "return list(GROUPS)", "return list(NUMBERS)", "S = x; return list(S)",
    "for g in S: n += x[g]\nreturn n", "for g in S:\n  if g in x: return True", "for g in S: x[g] = 0",
    "for g in S: n = max(n, x[g])", "out = []\nfor g in S: out.append(g)\nreturn sorted(out)",
    "out = list(S); out.sort(); return out", "for g in sorted(S): x.append(g)", "return x in config.names",
    "return hash(n)", "hash(x)", "return hash(x) == hash(x)", "return 1 if S else 0",
]


def warnings_for(body, seed=None, **variables):
    module, source = types.ModuleType("ordered"), START + body.replace("\n", "\n    ") + "\n"
    with mock.patch.dict(linecache.cache, {"<ordered>": (0, None, source.splitlines(True), "<ordered>")}):
        with mock.patch.dict(sys.modules, ordered=module), mock.patch.object(hashes, "hash_seed", lambda: seed):
            exec(compile(source, "<ordered>", "exec"), vars(module))
            vars(module).update(variables)
            reach = Reach(lambda scope: scope is vars(module))
            reach.add([module.f])
            with mock.patch.object(hashes, "tell") as tell:
                hashes.check_calls(reach)
    return [call[0][0] for call in tell.call_args_list]


class OrderTest(unittest.TestCase):
    def test_order_matters(self):
        self.assertEqual([body for body in ORDERED if not warnings_for(body)], [])

    def test_order_does_not_matter(self):
        self.assertEqual([body for body in UNORDERED if warnings_for(body)], [])

    def test_with_a_seed_only_a_copy_in_another_order_counts(self):
        for size in range(2, 40):
            for items in {"g%d" % n for n in range(size)}, {n * 24 for n in range(size)}:
                differs = list(pickle.loads(pickle.dumps(items))) != list(items)
                self.assertEqual(bool(warnings_for("return list(S)", seed=1, S=items)), differs, items)


if __name__ == "__main__":
    unittest.main()
