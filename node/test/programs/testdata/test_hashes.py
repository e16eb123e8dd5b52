"""Programs whose answers depend on the hash seed, or on python -O."""

import unittest

from tools import ProgramTest

HASHES = """
    import os, sys
    from checks import *

    if "late" in sys.argv:
        os.environ["PYTHONHASHSEED"] = "5"

    @pytasks.task(cache=True)
    def number(): return hash("text")

    def seed(): return os.environ.get("PYTHONHASHSEED"), "text".__hash__()

    if __name__ == "__main__":
        print(number.remote() == number(), number.remote())
"""


class Seeds(ProgramTest):
    def test_seed_of_the_caller(self):
        self.write({"hashes.py": HASHES + "        same_call(seed)\n"})
        for seed in "0", "77":  # the cache must tell them apart
            self.assertIn("True", self.quiet("hashes.py", PYTHONHASHSEED=seed))

    def test_workers_agree_without_a_seed(self):
        self.write({"one.py": HASHES, "two.py": HASHES})
        output, warnings = self.python("one.py", PYTHONHASHSEED="random")
        self.assertEqual(self.python("two.py", PYTHONHASHSEED="")[0], output)
        self.assertRegex(warnings, r"^pytasks: number calls hash\(\).*PYTHONHASHSEED=0\n$")
        self.assertEqual(self.python("two.py", "late", PYTHONHASHSEED=""), (output, warnings))

    def test_order_of_a_global_set(self):
        self.write({"genes.py": """
            from checks import *
            GENES = {"tp53", "brca1", "egfr", "myc", "kras", "pten"}

            @pytasks.task
            def row(): return [gene.upper() for gene in GENES]

            if __name__ == "__main__":
                print(row.remote() == row())
        """})
        warnings = self.python("genes.py", PYTHONHASHSEED="")[1]
        self.assertRegex(warnings, r"^pytasks: row depends on the order of the set GENES.*sorted\(GENES\).*\n$")
        self.assertEqual(self.quiet("genes.py", PYTHONHASHSEED="3"), "True")

    def test_executor_and_lists_that_the_import_makes(self):
        self.write({"lists.py": """
            from checks import *
            GENES = {"tp53", "brca1", "egfr", "myc", "kras", "pten"}
            COLUMNS = list(GENES - {"myc"})

            @pytasks.task
            def columns(): return COLUMNS

            def row(): return "".join(GENES)

            if __name__ == "__main__":
                same(columns)
                with pytasks.Executor(1) as pool:
                    pool.submit(row).result()
        """})
        warnings = self.python("lists.py", PYTHONHASHSEED="")[1]
        self.assertRegex(warnings, r"^pytasks: row depends on the order of the set GENES.*\n$")

    def test_optimize(self):
        self.write({"checked.py": """
            from checks import *

            @pytasks.task(cache=True)
            def level():
                "Text."
                return [__debug__, level.__doc__]

            if __name__ == "__main__":
                print(level.remote() == level())
        """})
        self.assertEqual([self.quiet(*flags, "checked.py") for flags in ([], ["-OO"])], ["True", "True"])


if __name__ == "__main__":
    unittest.main()
