"""Of two equal calls with the cache, RUNS run."""

import os
import unittest

from support import Case


class Cached(Case):
    def test_only_a_version_always_gets_the_result(self):
        lines = self.story("""
            @pytasks.task(cache=True)
            def plain(): return os.urandom(6).hex()

            @pytasks.task(cache=True, version=1)
            def with_version(): return os.urandom(6).hex()
        """, """
            for function in plain, with_version:
                print(len({function.remote(), function.remote()}))
        """)
        self.assertEqual(lines, [os.environ["RUNS"], "1"], self.errors)


if __name__ == "__main__":
    unittest.main()
