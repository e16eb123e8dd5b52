"""Tests the readers of text files, script headers and typed values."""

import datetime
import json
import os
import pathlib
import random
import tempfile
import time
import unittest
from unittest import mock

from pytasks._base import forms, text as _text, toml
from pytasks._source.header import script_header

try:
    import tomllib
except ImportError:
    tomllib = None

TABLE = json.loads((pathlib.Path(__file__).resolve().parents[3] / "forms/testdata/forms.json").read_text())
PARSERS = {
    "duration": forms.parse_duration, "size": forms.parse_size, "time": forms.parse_time, "cpu": forms.parse_cpu,
    "bool": forms.parse_bool, "moment": lambda text: forms.parse_moment(text)[1],
}
DOCUMENT = '''
name = "a\\tb\\u00e9" # comment
path.'with dot.' = 'C:\\data'
long = """
one \\
   two "quoted""""
numbers = [1_000, 0xff, 0o17, 1.5e3, inf, # comment
  true]
when = [2026-01-02T03:04:05.5-00:30, 2026-01-02, 03:04:05]
[tool.pytasks]
inline = {a.b = 1, c = []}
[[tool.jobs]]
[[tool.jobs]]
id = 2
'''


def mutate(rng, text, pieces):
    for _ in range(rng.randint(1, 3)):
        at = rng.randint(0, len(text))
        text = text[:at] + rng.choice(pieces) + text[at + rng.choice((0, 0, 1, 3)):]
    return text


class Forms(unittest.TestCase):
    def setUp(self):
        berlin = mock.patch.dict(os.environ, TZ="CET-1CEST,M3.5.0,M10.5.0/3")
        berlin.start()
        self.addCleanup(time.tzset)
        self.addCleanup(berlin.stop)
        time.tzset()

    def test_shared_table(self):
        self.assertEqual(set(TABLE), set(PARSERS))
        for name, parse in PARSERS.items():
            for text, want in TABLE[name]["values"].items():
                with self.subTest(name, text=text):
                    self.assertEqual(parse(text), want)
            for text, want in TABLE[name]["errors"].items():
                with self.subTest(name, text=text), self.assertRaisesRegex(ValueError, want):
                    parse(text)

    def test_python_values(self):
        self.assertEqual(forms.parse_size(0.1 * 2**30), 107374182)
        self.assertEqual(forms.parse_moment(datetime.date(2026, 1, 2)), (True, 1767308400))
        self.assertEqual(forms.parse_moment(datetime.timedelta(hours=17)), (False, 61200))
        for name in "duration", "size", "time", "cpu":
            for value in True, None, [], b"1", float("nan"), float("inf"), 10**400:
                with self.subTest(name, value=value), self.assertRaises(ValueError):
                    PARSERS[name](value)

    def test_what_python_prints(self):
        rng = random.Random(1)
        for _ in range(500):
            span = datetime.timedelta(microseconds=rng.randrange(10 ** rng.randint(1, 15)))
            self.assertEqual(forms.parse_duration(str(span)), span.total_seconds())
            zone = datetime.timezone(datetime.timedelta(minutes=rng.randint(-720, 840)))
            moment = datetime.datetime(2026, 1, 1, tzinfo=zone) + span
            self.assertAlmostEqual(forms.parse_time(str(moment)), moment.timestamp(), places=5)

    def test_random_text_has_a_value_or_our_error(self):
        rng, pieces = random.Random(2), [""] + list("0123456789.,:-+_ eEPTZdhmMsGiB\n\u0663")
        for name, parse in PARSERS.items():
            texts = list(TABLE[name]["values"])
            for text in (mutate(rng, rng.choice(texts), pieces) for _ in range(2000)):
                try:
                    self.assertIsInstance(parse(text), (int, float))
                except ValueError as err:
                    self.assertRegex(str(err), r"^'.*' (is|has|may) ")


class Text(unittest.TestCase):
    def test_encodings(self):
        for encoding in "utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be":
            data = "\ufeffK\u00f6ln \U0001f600\r\nb\rc".encode(encoding)
            self.assertEqual(_text.decode_text(data, "a"), "K\u00f6ln \U0001f600\nb\nc")
        self.assertEqual(_text.decode_text("abc".encode("utf-16-le"), "a"), "abc")
        with self.assertRaisesRegex(ValueError, "a.txt: line 2: .*UTF-8.*Windows-1252"):
            _text.decode_text(b"a\r\nK\xf6ln", "a.txt")

    def test_source(self):
        self.assertEqual(_text.decode_source(b"\xef\xbb\xbfx = 1\r\n", "a.py"), "x = 1\n")
        self.assertEqual(_text.decode_source(b"# \xf6 coding: cp1252\n'\x80'", "a.py")[-2], "\u20ac")
        for data, want in (
            ("x = 1".encode("utf-16"), "line 1: .*UTF-16"), (b"\n\n\n'\xf6'", "line 4: .*UTF-8"),
            (b"# coding: ascii\n\xf6", "line 2: .*ascii"), (b"# coding: elvish\n", "line 1: .*elvish"),
        ):
            with self.assertRaisesRegex(ValueError, "a.py: " + want):
                _text.decode_source(data, "a.py")

    def test_passwords(self):
        with tempfile.TemporaryDirectory() as folder:
            file = pathlib.Path(folder, "password")
            file.write_bytes(b"\xef\xbb\xbfpw\r\n")
            self.assertEqual(_text.read_passwords(file), ["pw", "\ufeffpw"])
            file.write_bytes(b"pw \r\n")
            self.assertEqual(_text.read_passwords(file), ["pw", "pw "])
            file.write_bytes("\r\n".encode("utf-16"))
            with self.assertRaisesRegex(ValueError, "password: the file is empty"):
                _text.read_passwords(file)

    def test_random_bytes_are_text_or_have_a_line(self):
        rng = random.Random(3)
        pieces = [b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf", b"\0", b"a", b"\r", b"\xd8", b"# coding: ascii\n"]
        for _ in range(3000):
            data = b"".join(rng.choices(pieces, k=rng.randint(0, 6)))
            for decode in _text.decode_text, _text.decode_source:
                try:
                    self.assertNotIn("\r", decode(data, "a"))
                except ValueError as err:
                    self.assertRegex(str(err), r"^a: line \d+: ")


class Header(unittest.TestCase):
    def test_spellings(self):
        for body in (
            "[tool.pytasks] # ours\ninclude = ['a'] # data", 'tool.pytasks.include = [\n  "a", # data\n]',
            '[ tool ]\n"pytasks" = {include = ["""a"""]}', "[tool.pytasks]\nnote = '''\n///\n'''\ninclude = ['a']",
        ):
            lines = ["\ufeff# /// script"] + ["# " + line for line in body.split("\n")] + ["# ///", "# more", "# ///"]
            self.assertEqual(script_header("\r\n".join(lines), "a.py")["tool"]["pytasks"]["include"], ["a"])

    def test_mistakes(self):
        for source, want in (
            ("\n# /// script\n# a = 1\n# a = 2\n# ///", "a.py: line 4: .*twice"),
            ('# /// script\n# a = ["data\\in.csv"]\n# ///', "a.py: line 2: .*backslash"),
            ("# /// script\n# a = 1\n# ///\n\n# /// script\n# b = 1\n# ///", "a.py: line 5: a second block"),
        ):
            with self.assertRaisesRegex(ValueError, want):
                script_header(source, "a.py")
        with self.assertWarnsRegex(UserWarning, "is ignored"):
            self.assertEqual(script_header("# /// script\n#a = 1\n# ///", "a.py"), {})

    def test_document(self):
        table = toml.loads(DOCUMENT)
        self.assertEqual(table.pop("when")[0].isoformat(), "2026-01-02T03:04:05.500000-00:30")
        self.assertEqual(table, {
            "name": "a\tb\u00e9", "path": {"with dot.": "C:\\data"}, "long": 'one two "quoted"',
            "numbers": [1000, 255, 15, 1500.0, float("inf"), True],
            "tool": {"pytasks": {"inline": {"a": {"b": 1}, "c": []}}, "jobs": [{}, {"id": 2}]},
        })

    def test_random_edits_read_as_in_tomllib(self):
        rng = random.Random(4)
        pieces = [""] + list("\"'\\[]{}=.,#\n _-0e") + DOCUMENT.splitlines(keepends=True)
        for text in (mutate(rng, DOCUMENT, pieces) for _ in range(1000)):
            try:
                got = repr(toml.loads(text))
            except toml.TOMLError as err:
                got = None
                self.assertLessEqual(err.line, text.count("\n") + 1)
            try:
                want = repr(tomllib.loads(text)) if tomllib else got
            except ValueError:
                continue  # it may be TOML 1.1
            self.assertEqual(got, want, text)


if __name__ == "__main__":
    unittest.main()
