"""The project's own packages go along, and libraries do not."""

import sysconfig
import unittest

from tools import CHECKS, ProgramTest

PACKAGE = {
    "src/shop/__init__.py": "from .rates import rate\n",
    "src/shop/rates.py": """
        import importlib, pkgutil
        def rate(): return int(pkgutil.get_data("shop", "data/rate.txt")) + importlib.import_module("shop.late").N
    """,
    "src/shop/late.py": "N = 2\n", "src/shop/data/rate.txt": "5\n", "src/shop/.env": "",
    "src/unused/__init__.py": "",
}
SCRIPT = """
from pytasks import task
import %s as shop
@task
def work(): return shop.rate()
if __name__ == "__main__":
    import checks
    checks.same(work), checks.same_call(shop.rate)
    print(sorted(checks.scripts()[0]))
"""
SENT = str(["job.py", "package.json", "shop/__init__.py", "shop/data/rate.txt", "shop/late.py", "shop/rates.py"])


class Projects(ProgramTest):
    def setUp(self):
        super().setUp()
        self.write({**PACKAGE, "scripts/checks.py": CHECKS, "scripts/job.py": SCRIPT % "shop"})

    def installed(self, files):
        """Runs the script with a folder site-packages that has these files."""
        self.write({"site-packages/" + name: text for name, text in files.items()})
        self.write({"start/sitecustomize.py": "import site\nsite.addsitedir(%r)\n" % (self.folder + "/site-packages")})
        return self.quiet("scripts/job.py", paths=["start"])

    def test_python_path(self):
        self.assertEqual(self.quiet("scripts/job.py", paths=["src"]), SENT)
        self.assertIn("7", self.cli("run", "scripts/job.py", "--wait", paths=["src"]))

    def test_sys_path(self):
        start = "import pathlib, sys\nROOT = pathlib.Path(__file__).resolve().parents[1]\n"
        self.write({"scripts/job.py": start + "sys.path.insert(0, str(ROOT / 'src'))\n" + SCRIPT % "shop"})
        self.assertEqual(self.quiet("scripts/job.py"), SENT)
        self.assertIn("7", self.cli("run", "scripts/job.py", "--wait"))

    def test_command_line_finds_src(self):
        self.write({"pyproject.toml": '[project]\nname = "shop"\n'})
        self.assertIn("7", self.cli("run", "scripts/job.py", "--wait"))

    def test_editable_with_a_path(self):
        self.assertEqual(self.installed({"shop.pth": self.folder + "/src\n"}), SENT)

    def test_editable_with_a_finder(self):
        self.assertEqual(self.installed({"shop.pth": "import shop_finder\n", "shop_finder.py": """
            import importlib.util, sys
            class Finder:
                def find_spec(name, path=None, target=None):
                    if name == "shop":
                        return importlib.util.spec_from_file_location(name, %r)
            sys.meta_path.append(Finder)
        """ % (self.folder + "/src/shop/__init__.py")}), SENT)

    def test_namespace_package(self):
        self.write({
            "one/firm/sales.py": "def rate():\n    from firm.tax import RATE\n    return RATE\n",
            "two/firm/tax.py": "RATE = 3\n", "two/firm/other.py": "", "scripts/job.py": SCRIPT % "firm.sales",
        })
        self.assertEqual(
            self.quiet("scripts/job.py", paths=["one", "two"]),
            str(["firm/sales.py", "firm/tax.py", "job.py", "package.json"]),
        )

    def failure(self, *paths):
        script = SCRIPT.replace("checks.same(work),", "print(checks.error_of(work.remote)) #")
        self.write({"scripts/job.py": script % "shop"})
        return self.quiet("scripts/job.py", paths=paths)

    def test_installed_library(self):
        self.write({"src/shop-1.dist-info/RECORD": "shop/__init__.py,,\n"})
        self.assertRegex(self.failure("src"), r"(?s)No module named 'shop'.*\['job.py', 'package.json'\]")

    def test_compiled(self):
        self.write({"src/shop/fast" + sysconfig.get_config_var("EXT_SUFFIX"): ""})
        self.assertRegex(self.failure("src"), r"No module named 'shop': it is not sent, because fast\..* is compiled")

    def test_home_is_no_package(self):
        self.write({"src/shop/rates.py": "def rate(): return len(__file__) > 0\n"})
        sent = self.quiet("scripts/job.py", paths=["src"], HOME=self.folder + "/src/shop")
        self.assertNotIn("rate.txt", sent)

    def test_data_beside_the_script(self):
        self.write({
            "scripts/near/__init__.py": "def rate(): return open(__path__[0] + '/a.txt').read()",
            "scripts/near/a.txt": "a", "scripts/near/output.csv": "", "scripts/job.py": SCRIPT % "near",
        })
        want = ["job.py", "near/__init__.py", "near/a.txt", "package.json"]
        self.assertEqual(self.quiet("scripts/job.py"), str(want))


if __name__ == "__main__":
    unittest.main()
