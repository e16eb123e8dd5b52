"""Reads TOML 1.1, as the nodes do. tomllib needs Python 3.11, and reads only TOML 1.0 in the versions that we support,
so a header would depend on the version of Python."""

from __future__ import annotations

import re
from typing import Any, Dict, NoReturn

Table = Dict[str, Any]

MAX_DEPTH = 100  # of arrays and inline tables
CONTROL = r"\x00-\x08\x0b-\x1f\x7f"  # all control characters but tab and newline
COMMENT = r"(?:#[^\n%s]*)?" % CONTROL
SPACE, LINE_END, BLANK = r"[ \t]*", r"[ \t]*%s(?:\n|\Z)" % COMMENT, r"(?:[ \t]*%s\n)*[ \t]*" % COMMENT
DIGITS = r"[0-9](?:_?[0-9])*"
INTEGER = r"[+-]?(?:0|[1-9](?:_?[0-9])*)"
FLOAT = r"[+-]?(?:inf|nan)|{0}(?:\.{1}(?:[eE][+-]?{1})?|[eE][+-]?{1})".format(INTEGER, DIGITS)
PREFIXED = r"0x[0-9A-Fa-f](?:_?[0-9A-Fa-f])*|0o[0-7](?:_?[0-7])*|0b[01](?:_?[01])*"
CLOCK = r"([0-9]{2}):([0-9]{2})(?::([0-9]{2})(?:\.([0-9]+))?)?"
DATE = r"([0-9]{4})-([0-9]{2})-([0-9]{2})(?:[Tt ]%s([Zz]|[+-][0-9]{2}:[0-5][0-9])?)?" % CLOCK
ESCAPES = {"b": "\b", "t": "\t", "n": "\n", "f": "\f", "r": "\r", "e": "\x1b", '"': '"', "\\": "\\"}


class TOMLError(ValueError):
    """A mistake in a document. The first line is 1."""

    def __init__(self, line: int, cause: str) -> None:
        super().__init__("line %d: %s" % (line, cause))
        self.line, self.cause = line, cause


def loads(text: str) -> Table:
    """Returns the table of a document, with the same types as tomllib."""
    return Parser(text.replace("\r\n", "\n")).document()


class Parser:
    """A position in a document."""

    def __init__(self, text: str) -> None:
        self.text, self.at = text, 0
        # How each table and array of tables was made, by its id: "parent" (of a [header]), "header", "dotted" (by a
        # dotted key) or "array" (by a [[header]]). All other values are complete, and nothing may be added to them.
        self.origins: dict[int, str] = {}

    def fail(self, cause: str) -> NoReturn:
        raise TOMLError(self.text.count("\n", 0, min(self.at, len(self.text) - 1)) + 1, cause)

    def take(self, pattern: str) -> re.Match[str] | None:
        match = re.compile(pattern).match(self.text, self.at)
        if match:
            self.at = match.end()
        return match

    def expect(self, pattern: str, what: str) -> re.Match[str]:
        return self.take(pattern) or self.fail("expected " + what)

    def document(self) -> Table:
        root: Table = {}
        table = root
        while self.take(BLANK) and not self.take(COMMENT + r"\Z"):
            if self.take(r"\["):
                table = self.header(root)
            else:
                self.pair(table, 0)
            self.expect(LINE_END, "the end of the line")
        return root

    def header(self, table: Table) -> Table:
        """Reads [a.b] or [[a.b]] after its first bracket, and returns the table for the next lines."""
        is_array = self.take(r"\[")
        *parents, name = self.key()
        self.expect(r"\]\]" if is_array else r"\]", "] after the name of the table")
        for parent in parents:
            child = self.child(table, parent, {}, "parent", ("parent", "header", "dotted", "array"))
            table = child[-1] if isinstance(child, list) else child
        result: Table = {}
        if is_array:
            self.child(table, name, [], "array", ("array",)).append(result)
        else:
            result = self.child(table, name, result, "parent", ("parent",))
        self.origins[id(result)] = "header"
        return result

    def child(self, table: Table, name: str, empty: Any, origin: str, allowed: tuple[str, ...]) -> Any:
        """Returns table[name], which must have one of the allowed origins. If it is missing, it becomes empty."""
        if name not in table:
            table[name], self.origins[id(empty)] = empty, origin
        if self.origins.get(id(table[name])) not in allowed:
            self.fail("%r is defined twice" % name)
        return table[name]

    def pair(self, table: Table, depth: int) -> None:
        *parents, name = self.key()
        self.expect("=" + SPACE, "= after the key")
        for parent in parents:
            table = self.child(table, parent, {}, "dotted", ("dotted", "parent"))
            self.origins[id(table)] = "dotted"
        if name in table:
            self.fail("%r is defined twice" % name)
        table[name] = self.value(depth)

    def key(self) -> list[str]:
        parts: list[str] = []
        while not parts or self.take(r"\."):
            self.take(SPACE)
            quote = self.take("[\"']")
            parts.append(self.string(quote[0]) if quote else self.expect("[A-Za-z0-9_-]+", "a key")[0])
            self.take(SPACE)
        return parts

    def value(self, depth: int) -> Any:
        if depth > MAX_DEPTH:
            self.fail("values are nested more than %d deep" % MAX_DEPTH)
        if match := self.take("\"\"\"|'''|\"|'"):
            return self.string(match[0])
        if self.take(r"\["):
            items = []
            while not self.closes("]"):
                items.append(self.value(depth + 1))
                self.expect(BLANK + r"(?:,|(?=\]))", "a comma or ] after the value")
            return items
        if self.take(r"\{"):
            table: Table = {}
            while not self.closes("}"):
                self.pair(table, depth + 1)
                self.expect(BLANK + r"(?:,|(?=\}))", "a comma or } after the value")
            return table
        if match := self.take("true|false"):
            return match[0] == "true"
        if match := self.take(DATE) or self.take(CLOCK):
            return self.moment(match)
        if match := self.take(FLOAT):
            return float(match[0])
        number = self.expect(PREFIXED + "|" + INTEGER, 'a value, such as "text" in quotes')[0]
        return int(number, 0) if len(number) < 1000 else self.fail("the number is too long")

    def closes(self, bracket: str) -> bool:
        self.take(BLANK)
        return self.take(re.escape(bracket)) is not None

    def string(self, quotes: str) -> str:
        """Reads a string after its opening quotes."""
        quote, is_long = quotes[0], len(quotes) == 3
        plain = "[^%s%s%s%s]+" % (quote, CONTROL, r"\\" if quote == '"' else "", "" if is_long else r"\n")
        start, parts = self.at, []
        if is_long:
            self.take(r"\n")
        while True:
            if match := self.take(plain):
                parts.append(match[0])
            elif match := self.take(quote + "{1,5}" if is_long else quote):
                if len(match[0]) >= len(quotes):
                    return "".join(parts) + match[0][len(quotes):]
                parts.append(match[0])
            elif self.take(r"\\"):
                parts.append("" if is_long and self.take(r"[ \t]*\n[ \t\n]*") else self.escape())
            elif self.text[self.at:self.at + 1] in ("", "\n"):
                self.at = start
                self.fail("the string has no closing " + quotes)
            else:
                self.fail("the string has the control character %r" % self.text[self.at])

    def escape(self) -> str:
        if match := self.take(r'[btnfre"\\]'):
            return ESCAPES[match[0]]
        match = self.take("x[0-9A-Fa-f]{2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}")
        code = int(match[0][1:], 16) if match else -1
        if not 0 <= code <= 0x10FFFF or 0xD800 <= code <= 0xDFFF:
            self.fail("a backslash begins an unknown escape; write / in paths, or \\\\ for a backslash")
        return chr(code)

    def moment(self, match: re.Match[str]) -> object:
        import datetime

        def clock(hour: str, minute: str, second: str | None, fraction: str | None) -> datetime.time:
            return datetime.time(int(hour), int(minute), int(second or 0), int((fraction or "").ljust(6, "0")[:6]))

        try:
            if match.re.pattern == CLOCK:
                return clock(*match.groups())
            day, offset, zone = datetime.date(int(match[1]), int(match[2]), int(match[3])), match[8], None
            if match[4] is None:
                return day
            if offset:
                minutes = 0 if offset in "Zz" else int(offset[:3]) * 60 + int(offset[0] + offset[4:])
                zone = datetime.timezone(datetime.timedelta(minutes=minutes))
            return datetime.datetime.combine(day, clock(*match.groups()[3:7]), zone)
        except ValueError:
            self.fail("there is no date or time " + match[0])
