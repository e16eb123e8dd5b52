"""Secret files stay, in folders and in packages, until a pattern names them."""

import contextlib
import io
import os
import pathlib
import sys
import tempfile
import unittest
from unittest import mock

from pytasks._environment import editable
from pytasks._folder import rules, scan
from pytasks._folder.index import Index
from pytasks._folder.reader import IsPrivateKey, Reader
from pytasks._source.imports import Files

KEY = "-----BEGIN OPENSSH PRIVATE KEY-----\n"
TREE = {"deploy.json": KEY, **dict.fromkeys("""
    main.py data/table.json credentials.json sub/Token.JSON .aws/login.json a.pem node/node.json node/envs/a.json
    py/pyvenv.cfg py/big.py .git/a.json
""".split(), "")}
PLAIN = {"main.py", "data/table.json"}
ALLOW = "*\n!*/\n!*.py\n!*.json\n!*m\n"


class Secrets(unittest.TestCase):
    def setUp(self):
        temp = tempfile.TemporaryDirectory()
        self.addCleanup(temp.cleanup)
        self.root = os.path.realpath(temp.name)

    def write(self, files):
        for name, text in files.items():
            path = pathlib.Path(self.root, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)

    def scan(self, patterns):
        """Returns the files that go, and the paths that the user hears of."""
        self.write({**TREE, rules.IGNORE: patterns})
        scanner, sent = scan.Scanner(self.root, Index(self.root)), set()
        self.addCleanup(scanner.watch.close)
        for one in scanner.scan()[0]:
            try:
                sent.add(Reader(scanner.index).read(*one)[0].path)
            except IsPrivateKey:
                scanner.stayed[one.path] = rules.SECRET
        return sent & TREE.keys(), {path for path, reason in scanner.stayed.items() if reason != rules.LISTED}

    def test_a_broad_pattern_releases_nothing(self):
        want = {"credentials.json", "sub/Token.JSON", ".aws", "a.pem", "deploy.json", "node", "py", ".git"}
        for patterns in "", "!*", "!**", "!/**/*\n!.*", ALLOW + "!*.JSON":
            with self.subTest(patterns):
                self.assertEqual(self.scan(patterns), (PLAIN, want))

    def test_the_advice_works_wherever_the_line_is(self):
        for path in self.scan(ALLOW)[1]:
            line = "!%s\n" % rules.pattern_for(path)
            for patterns in ALLOW + line, line + ALLOW:
                with self.subTest(patterns):
                    released = self.scan(patterns)[0] - PLAIN
                    self.assertEqual({name.split("/")[0] for name in released}, {path})

    def test_a_pattern_may_name_a_kind_of_secret(self):
        self.assertEqual(self.scan("!*.pem")[0], PLAIN | {"a.pem"})
        self.assertEqual(self.scan("!*.pem\n/a.*")[0], PLAIN)

    def test_the_index_of_an_earlier_release_keeps_no_secret(self):
        self.write({"token.json": "", rules.IGNORE: "!*.json"})
        index = Index(self.root)
        info = os.lstat(self.root + "/token.json")
        index.update([(Reader(index).read("token.json", info)[0], scan.signature_of(info))], [])
        index.ignores = {"": "!*.json"}
        scanner = scan.Scanner(self.root, index)
        self.addCleanup(scanner.watch.close)
        self.assertEqual(scanner.scan()[1], ["token.json"])

    def test_packages_keep_what_folders_keep(self):
        secret = dict.fromkeys(["token.json", "id_dsa", "prod.tfstate", "credentials/a.txt", "my_password"], "")
        secret["deploy"] = KEY
        plain = {"__init__.py": "__file__", "tokenizer.json": ""}
        self.write({"library/labtools/" + name: text for name, text in {**secret, **plain}.items()})
        self.write({"work/main.py": "import labtools"})
        package, withheld, said = self.root + "/library/labtools", [], io.StringIO()
        self.assertEqual({os.path.basename(path) for path in editable.files_below(package, withheld)}, plain.keys())
        with mock.patch.object(sys, "path", [self.root + "/library", *sys.path]), contextlib.redirect_stderr(said):
            files = Files(self.root + "/work", 1 << 20)
            files.add_script("main.py")
        self.assertEqual(set(files.contents), {"main.py", *("labtools/" + name for name in plain)})
        self.assertIn("labtools/prod.tfstate and 2 more files, because they look secret", said.getvalue())


if __name__ == "__main__":
    unittest.main()
