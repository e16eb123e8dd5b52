"""What a node does with the options of a call: it checks them, and decides about timeouts and retries.

This follows httpapi/internal/admit and node/executor. A test in node/test/services compares the answers."""

from __future__ import annotations

import re
from typing import Any, Callable, Iterator

from .._base.errors import REASONS
from .._base.option_table import FIELDS, LENGTHS, PATTERNS, RANGES
from .._transport.tracing import TRACEPARENT

DEFAULT_ATTEMPTS = 3  # of a retry policy that names no number
ASKED_ATTEMPTS = 10  # of a task without a policy that raises Retry
TIMEOUT_CLASSES = ["TimeoutError", "OSError", "TaskStopped", "Exception", "BaseException"]


def is_text(pattern: str) -> Callable[[Any], object]:
    return lambda value: isinstance(value, str) and re.fullmatch(pattern, value, re.DOTALL)


def is_list(is_item: Callable[[Any], object], most: int) -> Callable[[Any], object]:
    return lambda value: isinstance(value, list) and len(value) <= most and all(map(is_item, value))


is_id = is_text(r"(?!\.\.?\Z)" + PATTERNS["id"])
is_label = is_text(r"[A-Za-z0-9._/-]{1,63}")

FORMS = {  # the client has checked the form of durations, times and sizes
    "retry.on": (
        is_list(is_text(r"[^\W\d][\w.]{0,199}"), LENGTHS["retry.on"]),
        'a list of at most %d exceptions, such as "ConnectionError", or of ' % LENGTHS["retry.on"] + ", ".join(REASONS),
    ),
    "id": (is_id, "1 to 128 characters of A-Z a-z 0-9 . _ : -, and not . or .."),
    "tags": (
        is_list(is_text(".{1,%d}" % LENGTHS["tags[]"]), LENGTHS["tags"]),
        "a list of at most %d strings of 1 to %d characters" % (LENGTHS["tags"], LENGTHS["tags[]"]),
    ),
    "where": (
        lambda value: isinstance(value, dict) and is_list(is_label, 2 * LENGTHS["where"])([*value, *value.values()]),
        'an object of at most %d node labels, such as {"zone": "eu"}: keys and values have 1 to 63 characters of'
        " A-Z a-z 0-9 . _ / -" % LENGTHS["where"],
    ),
    "limit": (
        lambda value: "key" in value,
        'an object with a key, such as {"key": "customer-42", "running": 3}: tasks with the same key share the limit',
    ),
    "limit.key": (
        is_text(r"[^\x00-\x1f\x7f-\x9f]{1,%d}" % LENGTHS["limit.key"]),
        "a string of 1 to %d characters" % LENGTHS["limit.key"],
    ),
    "limit.rate": (is_text(r"\d+/.+"), 'a number of tasks and a period, such as "10/m" or "5/30s"'),
    "after": (is_list(is_id, LENGTHS["after"]), "a list of at most %d ids of tasks" % LENGTHS["after"]),
    "traceparent": (
        is_text(TRACEPARENT.pattern),
        '"00-", 32 hex digits, "-", 16 hex digits, "-" and 2 hex digits, in lower case, and with ids that are not zero',
    ),
}


def option_faults(options: dict[str, Any], spec: dict[str, Any]) -> list[dict[str, str]]:
    """Returns what is wrong with the options of a call, as the API lists it."""
    return [
        {"param": name, "code": "option", "message": "the option %s must be %s." % (name, want)}
        for name, want in broken_rules(options, spec)
    ]


def describe_range(name: str, kind: str, least: float, most: float) -> str:
    if kind == "duration":
        forms = '(1.5) or with a unit ("1.5s")' if name == "timeout" else '(300) or with a unit ("5m")'
        return "a time from %s to %dh, in seconds %s" % (duration_text(least), most // 3600, forms)
    return "%s from %s to %s" % ("a whole number" if kind == "int" else "a number", least, most)


def broken_rules(options: dict[str, Any], spec: dict[str, Any]) -> Iterator[tuple[str, str]]:
    values = dict(options)
    for option, fields in FIELDS.items():
        for field, value in options.get(option, {}).items():
            values["%s.%s" % (option, field)] = value
            if field not in fields:
                known = "%s and %s" % (", ".join(fields[:-1]), fields[-1])
                yield "%s.%s" % (option, field), "left out: %s has %s" % (option, known)
    for name, (kind, least, most) in RANGES.items():
        types = (int,) if kind == "int" else (int, float)
        if name in values and not (type(values[name]) in types and least <= values[name] <= most):
            yield name, describe_range(name, kind, least, most)
    for name, (is_valid, want) in FORMS.items():
        if name in values and not is_valid(values[name]):
            yield name, want
    if "id" in options and options["id"] in options.get("after", ()):
        yield "after", "a list without the task's own id, or the task never starts"
    for name in "expires", "deadline":
        end = options.get(name, spec.get(name, 0) / 1e9)
        if not isinstance(end, str) and 0 < end <= options.get("delay", 0):
            yield name, "later than delay and eta, or the task never starts"


class Policy:
    """The timeout and the retries of a call."""

    def __init__(self, options: dict[str, Any], spec: dict[str, Any]) -> None:
        retry = options.get("retry")
        self.timeout: float = options.get("timeout") or spec.get("timeout", 0) / 1e9  # in seconds; 0 means none
        self.on: list[str] | None = (retry or {}).get("on", spec.get("retry_on"))
        self.attempts: int | None = spec.get("max_attempts") or (None if self.on is None else 1)  # None: no policy
        if retry is not None:
            usual = 1 if self.on == [] else spec.get("max_attempts") or DEFAULT_ATTEMPTS
            self.attempts = retry.get("max_attempts", usual)

    def timeout_error(self) -> dict[str, Any]:
        message = "the attempt took longer than its timeout of " + duration_text(self.timeout)
        return {"type": "Timeout", "message": message, "classes": TIMEOUT_CLASSES}

    def tries_again(self, attempt: int, reason: str, error: dict[str, Any]) -> bool:
        """Reports whether another attempt follows a failure. If the task has asked for one in vain, it says so in the
        error."""
        is_wanted = bool(error.get("retry"))
        is_allowed = is_wanted or self.on is None or {reason, error["type"], *error.get("classes", ())} & set(self.on)
        if error.get("permanent") or not is_allowed:
            return False
        if attempt < (self.attempts or (ASKED_ATTEMPTS if is_wanted else 1)):
            return True
        if is_wanted:
            why = "no attempts are left (max_attempts is %d)" % attempt
            error["message"] = ": ".join(filter(None, [error["message"], why]))
        return False


def duration_text(seconds: float) -> str:
    """Writes a duration as Go does."""
    if seconds < 1:
        return "%gms" % round(seconds * 1000)
    hours, minutes = divmod(int(seconds // 60), 60)
    return ("%dh" % hours if hours else "") + ("%dm" % minutes if hours or minutes else "") + "%gs" % (seconds % 60)
