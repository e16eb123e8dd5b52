"""Parses durations, sizes, times and booleans as people type them. Package taskpacks/forms does the same in Go, and
both are tested against its testdata/forms.json. Workers load this file when they start, so it imports little.

Each function raises a ValueError that begins with the value and says what to write. Callers check the range."""

from __future__ import annotations

import re

MAX_LENGTH = 200  # of a text, in characters
NUMBER = r"(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,3})?"

SECOND = 10**9  # in nanoseconds
MINUTE, HOUR, DAY, WEEK = 60 * SECOND, 3600 * SECOND, 86400 * SECOND, 7 * 86400 * SECOND
DURATION_UNITS = {name: unit for unit, names in (
    (1, "ns nanosecond nanoseconds"),
    (10**3, "us \u00b5s \u03bcs microsecond microseconds"),
    (10**6, "ms millisecond milliseconds"),
    (SECOND, "s sec secs second seconds"),
    (MINUTE, "m min mins minute minutes"),
    (HOUR, "h hr hrs hour hours"),
    (DAY, "d day days"),
    (WEEK, "w week weeks"),
) for name in names.split()}
CALENDAR_UNITS = ("mo", "month", "months", "y", "yr", "year", "years")
TERM = "(%s) *([A-Za-z\u00b5\u03bc]+)(?:,? +)?" % NUMBER
ISO_DURATION = r"(?ai)P(?:{0}Y)?(?:{0}M)?(?:{0}W)?(?:{0}D)?(?:T(?=.)(?:{0}H)?(?:{0}M)?(?:{0}S)?)?".format(
    r"([0-9]+(?:[.,][0-9]+)?)"
)
CLOCK = r"(?:([0-9]+)(?:-| days?,? ))?([0-9]+):([0-9]{1,2}):([0-9]{1,2}(?:\.[0-9]+)?)"
SLURM_DAYS = r"([0-9]{1,3})-([01]?[0-9]|2[0-3])(?::([0-9]{1,2}))?"
NOT_A_DURATION = "is not a duration; use 30s, 5m, 1h30m, 7d or a number of seconds"
NO_FIXED_LENGTH = "has months or years, which differ in length; write days, such as 30d, or minutes, such as 1m"

SIZE_UNITS = {"": 1, "b": 1, "byte": 1, "bytes": 1, **{
    prefix + suffix: base ** (power + 1)
    for power, prefix in enumerate("kmgtp") for suffix, base in (("", 1024), ("i", 1024), ("ib", 1024), ("b", 1000))
}}
NOT_A_SIZE = "is not a size; use 512MiB, 4GiB or a number of bytes"

ZONE = r"(?: ?(Z|UTC|GMT)| ?([+-])([01][0-9]|2[0-3])(?::?([0-5][0-9]))?)?"
TIMES = (
    r"(?ai)(\d{4})-(\d\d)-(\d\d)(?:[T ](\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?%s)?" % ZONE,
    r"(?ai)(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(?:(\d\d)(?:[.,](\d+))?)?%s" % ZONE,
)
NOT_A_TIME = "is not a time; use 2030-01-02T15:04:05Z or 2030-01-02 15:04:05+01:00"

BOOLEANS = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}


def parse_duration(value: object) -> float:
    """Returns the seconds of a number, a timedelta, or a text such as "1h30m", "PT90M" or "01:30:00"."""
    if isinstance(value, str):
        sign, text = split_sign(value.replace("_", ""), NOT_A_DURATION)
        seconds: float | None = sign * nanoseconds_in(text, sign < 0, value) / SECOND
    else:
        seconds = as_number(value.total_seconds() if hasattr(value, "total_seconds") else value)
    if seconds is None:
        raise refusal(value, NOT_A_DURATION)
    if abs(seconds) >= 2**63 / SECOND:
        raise refusal(value, "is longer than the limit of 292 years")
    return seconds


def parse_nanoseconds(duration: object, least: int = 1) -> int:
    """Converts a duration for @task and Retry, and checks its range. Their errors name the value themselves."""
    try:
        value = round(max(-1, min(parse_duration(duration), 1e10)) * 1e9)
    except ValueError as err:
        if str(err).endswith(NOT_A_DURATION):  # other errors have a better hint
            raise ValueError('use seconds, a timedelta or a text such as "30s"') from None
        raise
    if not least <= value <= 9e18:
        raise ValueError("use a duration between %s and 285 years" % ("1ns" if least else "0"))
    return value


def nanoseconds_in(text: str, negative: bool, value: str) -> int:
    """Parses a duration without its sign. value is for errors."""
    if re.fullmatch(NUMBER, text):
        return scale(text, SECOND)
    if match := re.fullmatch(CLOCK, text) or re.fullmatch(SLURM_DAYS, text):
        if match[1] and negative:  # Python's "-1 day, 23:00:00" is minus one hour
            raise refusal(value, NOT_A_DURATION)
        return sum(scale(n or "0", unit) for n, unit in zip(match.groups(), (DAY, HOUR, MINUTE, SECOND)))
    if match := re.fullmatch(r"([0-9]+):([0-9]{2})", text):
        raise refusal(value, "is ambiguous; write {0}h{1}m or {0}m{1}s".format(*match.groups()))
    if (match := re.fullmatch(ISO_DURATION, text)) and match.lastindex:
        years, months, *numbers = (n.replace(",", ".") for n in match.groups("0"))
        if float(years) or float(months):
            raise refusal(value, NO_FIXED_LENGTH)
        return sum(scale(n, unit) for n, unit in zip(numbers, (WEEK, DAY, HOUR, MINUTE, SECOND)))
    total, rest = 0, text
    while match := re.match(TERM, rest):
        unit = match[2].lower()
        if unit in CALENDAR_UNITS or match[2] == "M" and rest == text:  # but in 1H30M, it can only be minutes
            raise refusal(value, NO_FIXED_LENGTH)
        if unit not in DURATION_UNITS:
            break
        total, rest = total + scale(match[1], DURATION_UNITS[unit]), rest[match.end():]
    if rest or not text:
        raise refusal(value, NOT_A_DURATION)
    return total


def parse_size(value: object) -> int:
    """Returns the bytes of a number, or of a text such as "4GB", "512Mi" or "1G". A single letter is binary."""
    text = value if isinstance(value, str) else "" if as_number(value) is None else str(value)
    sign, text = split_sign(text.replace("_", ""), NOT_A_SIZE)
    match = re.fullmatch(r"(%s)[ \t]*([A-Za-z]*)" % NUMBER, text)
    unit = match and SIZE_UNITS.get(match[2].lower())
    if not match or not unit:
        raise refusal(value, NOT_A_SIZE)
    size = scale(match[1], unit)
    if size >= 2**63 or unit == 1 and size < 1024 and size != float(match[1]):  # 1.5 lacks its unit
        raise refusal(value, NOT_A_SIZE)
    return sign * size


def parse_cpu(value: object) -> float:
    """Returns the CPUs of a number, or of a text such as "0.5" or, in thousandths, "500m"."""
    problem = "is not a number of CPUs; use 2, 0.5 or 500m"
    sign, text = split_sign(value, problem) if isinstance(value, str) else (1, "")
    match = re.fullmatch("(%s)(m?)" % NUMBER, text)
    cpus = as_number(sign * float(match[1]) / (1000 if match[2] else 1) if match else value)
    if cpus is None:
        raise refusal(value, problem)
    return cpus


def parse_gpu(value: object) -> float:
    """Returns a whole number of GPUs as an int, and a share of one as a float."""
    gpus = as_number(value)
    if gpus is None or not (0.001 <= gpus < 1 or 0 <= gpus <= 1000 and gpus % 1 == 0):
        raise ValueError("use a whole number from 0 to 1000, or a share of one GPU, such as 0.25")
    return gpus if gpus % 1 else int(gpus)


def parse_time(value: object) -> float:
    """Returns the seconds since 1970 of a number, a datetime, a date, or a text such as "2030-01-02 15:04:05+01:00".
    Without an offset, it is the local time of this machine."""
    import datetime

    if isinstance(value, datetime.datetime):
        return value.timestamp()
    if isinstance(value, datetime.date):
        return datetime.datetime(value.year, value.month, value.day).timestamp()
    if (seconds := as_number(value)) is not None:
        return seconds
    text = value.strip() if isinstance(value, str) and len(value) <= MAX_LENGTH else ""
    if re.fullmatch(r"[0-9]{9,11}(\.[0-9]+)?", text):  # fewer digits may be a date, and more are milliseconds
        return float(text)
    match = re.fullmatch(TIMES[0], text) or re.fullmatch(TIMES[1], text)
    if not match:
        raise refusal(value, NOT_A_TIME)
    year, month, day, hour, minute, second = map(int, match.groups("0")[:6])
    fraction, utc, sign, hours, minutes = match.groups("")[6:]
    offset = datetime.timedelta(hours=int(sign + hours or 0), minutes=int(sign + (minutes or "0")))
    try:
        moment = datetime.datetime(year, month, day, hour, minute, second)
        moment = moment.replace(tzinfo=datetime.timezone(offset) if utc or sign else None)
        first, last = moment.timestamp(), moment.replace(fold=1).timestamp()
    except (ValueError, OverflowError, OSError):
        raise refusal(value, NOT_A_TIME) from None
    if first != last:
        raise refusal(value, "is skipped or repeated when the clocks change; add an offset, such as +01:00")
    return first + float("0." + fraction)


def parse_moment(value: object) -> tuple[bool, float]:
    """Parses an option that takes a time or a duration. Returns True and the seconds since 1970, or False and the
    seconds of the duration. A number is a duration."""
    text = value.strip() if isinstance(value, str) else ""
    if hasattr(value, "toordinal") or re.match(r"[0-9]{4}-[0-9]{2}-|[0-9]{8}[Tt]", text):
        return True, parse_time(value)
    if match := re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-9]{2}):([0-9]{2})", text):
        raise refusal(value, "may be a time of day or a duration; add the date, or write %sh%sm%ss" % match.groups())
    return False, parse_duration(value)


def parse_bool(value: object) -> bool:
    """Returns the truth of a bool, 0, 1, or a text such as "false", "No" or "on"."""
    result = BOOLEANS.get(str(value).strip().lower())
    if result is None:
        raise refusal(value, "is neither true nor false")
    return result


def as_number(value: object) -> float | None:
    """Returns a finite number of any type as a float, and None for all other values."""
    # numpy's booleans and durations have __float__ too. A duration would lose its unit.
    if not hasattr(value, "__float__") or type(value).__name__.startswith(("bool", "str", "timedelta", "datetime")):
        return None
    try:
        number = float(value)
    except (TypeError, ValueError, OverflowError):
        return None
    return number if number - number == 0 else None


def split_sign(value: str, problem: str) -> tuple[int, str]:
    text = value.strip()
    if len(text) > MAX_LENGTH:
        raise refusal(value, problem)
    return -1 if text[:1] == "-" else 1, text[1:] if text[:1] in ("+", "-") else text


def scale(number: str, unit: int) -> int:
    """Returns a NUMBER times a unit, rounded half up, and at most 2**64. Floats would not be exact."""
    digits, _, exponent = number.lower().partition("e")
    whole, _, fraction = digits.partition(".")
    power = int(exponent or 0) - len(fraction)
    top: int = int(whole + fraction) * unit * 10 ** max(power, 0)
    bottom: int = 10 ** max(-power, 0)
    return min((2 * top + bottom) // (2 * bottom), 2**64)


def refusal(value: object, problem: str) -> ValueError:
    return ValueError("%.80r %s" % (value, problem))
