"""What a node does with the options of a call: it checks them, and decides about timeouts and retries.

This follows httpapi/internal/admit and node/executor. A test in node/test/services compares the answers."""

from __future__ import annotations

import re
from typing import Any, Callable, Iterator

from .._base.errors import REASONS
from .._transport.tracing import TRACEPARENT

DEFAULT_ATTEMPTS = 3  # of a retry policy that names no number
ASKED_ATTEMPTS = 10  # of a task without a policy that raises Retry
TIMEOUT_CLASSES = ["TimeoutError", "OSError", "TaskStopped", "Exception", "BaseException"]


def whole(least: int, most: int) -> tuple[Callable[[Any], object], str]:
    return lambda value: type(value) is int and least <= value <= most, "a whole number from %d to %d" % (least, most)


def number(least: float, most: float, want: str = "") -> tuple[Callable[[Any], object], str]:
    def is_valid(value: Any) -> bool:
        return type(value) in (int, float) and bool(least <= value <= most)

    return is_valid, want or "a number from %s to %s" % (least, most)


def is_text(pattern: str) -> Callable[[Any], object]:
    return lambda value: isinstance(value, str) and re.fullmatch(pattern, value, re.DOTALL)


def is_list(is_item: Callable[[Any], object], most: int) -> Callable[[Any], object]:
    return lambda value: isinstance(value, list) and len(value) <= most and all(map(is_item, value))


is_id = is_text(r"(?!\.\.?\Z)[A-Za-z0-9._:-]{1,128}")
is_label = is_text(r"[A-Za-z0-9._/-]{1,63}")

RULES = {  # the client has checked the form of durations, times and sizes
    "priority": whole(0, 9),
    "timeout": number(0.001, 87_600 * 3600, 'a time from 1ms to 87600h, in seconds (1.5) or with a unit ("1.5s")'),
    "retry.max_attempts": whole(1, 100),
    "retry.on": (
        is_list(is_text(r"[^\W\d][\w.]{0,199}"), 32),
        'a list of at most 32 exceptions, such as "ConnectionError", or of ' + ", ".join(REASONS),
    ),
    "retry.factor": number(1, 1000),
    "retry.jitter": number(0, 1),
    "id": (is_id, "1 to 128 characters of A-Z a-z 0-9 . _ : -, and not . or .."),
    "tags": (is_list(is_text(".{1,64}"), 16), "a list of at most 16 strings of 1 to 64 characters"),
    "where": (
        lambda value: isinstance(value, dict) and is_list(is_label, 16)([*value, *value.values()]),
        'an object of at most 8 node labels, such as {"zone": "eu"}: keys and values have 1 to 63 characters of'
        " A-Z a-z 0-9 . _ / -",
    ),
    "gpu": whole(0, 1000),
    "limit": (
        lambda value: "key" in value,
        'an object with a key, such as {"key": "customer-42", "running": 3}: tasks with the same key share the limit',
    ),
    "limit.key": (is_text(r"[^\x00-\x1f\x7f-\x9f]{1,128}"), "a string of 1 to 128 characters"),
    "limit.running": whole(1, 1_000_000),
    "limit.rate": (is_text(r"\d+/.+"), 'a number of tasks and a period, such as "10/m" or "5/30s"'),
    "lost_after": (
        lambda seconds: 15 <= seconds <= 86_400, 'a time from 15s to 24h, in seconds (300) or with a unit ("5m")',
    ),
    "after": (is_list(is_id, 100_000), "a list of at most 100000 ids of tasks"),
    "traceparent": (
        is_text(TRACEPARENT.pattern),
        '"00-", 32 hex digits, "-", 16 hex digits, "-" and 2 hex digits, in lower case, and with ids that are not zero',
    ),
}
FIELDS = {"retry": ("max_attempts", "on", "initial", "factor", "max", "jitter"), "limit": ("key", "running", "rate")}


def option_faults(options: dict[str, Any], spec: dict[str, Any]) -> list[dict[str, str]]:
    """Returns what is wrong with the options of a call, as the API lists it."""
    return [
        {"param": name, "code": "option", "message": "the option %s must be %s." % (name, want)}
        for name, want in broken_rules(options, spec)
    ]


def broken_rules(options: dict[str, Any], spec: dict[str, Any]) -> Iterator[tuple[str, str]]:
    values = dict(options)
    for option, fields in FIELDS.items():
        for field, value in options.get(option, {}).items():
            values["%s.%s" % (option, field)] = value
            if field not in fields:
                known = "%s and %s" % (", ".join(fields[:-1]), fields[-1])
                yield "%s.%s" % (option, field), "left out: %s has %s" % (option, known)
    for name, (is_valid, want) in RULES.items():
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
