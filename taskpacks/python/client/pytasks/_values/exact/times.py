"""Dates, times and their zones.

A named zone travels as its name. Two machines may have different rules for it, so a time also has its offset, and the
reader checks that the rules give the same one."""

from __future__ import annotations

import datetime
import re
import sys

from .tags import Library, Refused, expect, refuse, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

MICROSECOND = datetime.timedelta(microseconds=1)
ZONE_NAME = r"[A-Za-z0-9_+-]+(/[A-Za-z0-9_+-]+){0,3}"  # not a path that leads out of the database


def write_time(writer: Writer, value: datetime.datetime | datetime.time) -> Tag:
    made = tag(type(value).__name__, value.isoformat())
    if value.fold:
        made["fold"] = 1
    if value.tzinfo is not None:
        try:
            made["zone"] = describe_zone(value.tzinfo)
        except Refused as err:
            raise err.inside(".tzinfo")
    return made


def read_time(cls: Any, made: Tag) -> Any:
    written = cls.fromisoformat(expect(made["value"], str))
    value = written.replace(tzinfo=zone_of(made["zone"]) if "zone" in made else None, fold=made.get("fold", 0))
    if value.isoformat() != made["value"]:
        raise ValueError(
            "%s is %s in its zone here; update the time zone database" % (made["value"], value.isoformat())
        )
    return value


def write_timedelta(writer: Writer, value: datetime.timedelta) -> Tag:
    return tag("timedelta", value.total_seconds(), microseconds=value // MICROSECOND)


def describe_zone(zone: Any) -> list[Any]:
    """Returns the sort of a zone, and what is needed to make it."""
    cls = type(zone)
    package = cls.__module__.partition(".")[0]
    described: list[Any] = []
    if cls is datetime.timezone:
        offset, *name = zone.__getinitargs__()
        return ["fixed", offset // MICROSECOND, *name]
    if package == "zoneinfo" and is_zone_name(zone.key):
        return ["zoneinfo", zone.key]
    if package == "pytz" and cls.__name__ == "_FixedOffset":
        return ["pytz.fixed", zone.utcoffset(None) // datetime.timedelta(minutes=1)]
    if package == "pytz" and is_zone_name(zone.zone):
        # pytz has one object for each offset that a zone has had.
        has_periods = isinstance(zone, sys.modules["pytz.tzinfo"].DstTzInfo)
        return ["pytz", zone.zone, *(pytz_period(zone) if has_periods else ())]
    if package == "dateutil" and cls.__name__ == "tzutc":
        return ["dateutil.utc"]
    if package == "dateutil" and cls.__name__ == "tzoffset":
        return ["dateutil.fixed", zone.utcoffset(None) // MICROSECOND, zone.tzname(None)]
    if package == "dateutil" and cls.__name__ == "tzfile":
        described = ["dateutil", zone._filename.rpartition("zoneinfo/")[2]]
    if described and is_zone_name(described[1]) and sys.modules["dateutil.tz"].gettz(described[1]) == zone:
        return described
    raise refuse(zone, ", a zone without a portable name: use zoneinfo.ZoneInfo(name) or datetime.timezone")


def pytz_period(zone: Any) -> list[Any]:
    moment = datetime.datetime(2000, 1, 1, tzinfo=zone)  # the object answers for its own period, whatever the date
    return [zone.utcoffset(moment) // MICROSECOND, zone.dst(moment) // MICROSECOND, zone.tzname(moment)]


def is_zone_name(name: object) -> bool:
    return isinstance(name, str) and re.fullmatch(ZONE_NAME, name) is not None


def zone_of(described: Any) -> Any:
    """Reverses describe_zone."""
    sort, *args = expect(described, list)
    if sort == "fixed":
        return datetime.timezone(expect(args[0], int) * MICROSECOND, *args[1:])
    if sort == "pytz.fixed":
        return Library("pytz").FixedOffset(expect(args[0], int))
    if sort == "dateutil.utc":
        return Library("dateutil.tz").tzutc()
    if sort == "dateutil.fixed":
        return Library("dateutil.tz").tzoffset(args[1], expect(args[0], int) * MICROSECOND)
    name, zone = args[0], None
    try:
        if sort == "zoneinfo" and is_zone_name(name):
            zone = Library("zoneinfo").ZoneInfo(name)
        elif sort == "dateutil" and is_zone_name(name):
            zone = Library("dateutil.tz").gettz(name)
        elif sort == "pytz" and is_zone_name(name):
            zone = Library("pytz").timezone(name)
            if args[1:]:
                zone = {tuple(pytz_period(other)): other for other in zone._tzinfos.values()}[tuple(args[1:])]
    except KeyError:
        zone = None
    if zone is None:
        raise ValueError("the time zone %s is unknown here; install or update tzdata" % short(name))
    return zone


def writer_for(cls: type) -> Callable[[Writer, Any], Any] | None:
    if issubclass(cls, datetime.tzinfo):
        return lambda writer, zone: stand_in("zone", "any", str(zone), zone=describe_zone(zone))
    return WRITERS.get(cls)


WRITERS: dict[type, Callable[[Writer, Any], Any]] = {
    datetime.date: lambda writer, value: tag("date", value.isoformat()),
    datetime.datetime: write_time,
    datetime.time: write_time,
    datetime.timedelta: write_timedelta,
}
READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "date": lambda reader, made: datetime.date.fromisoformat(made["value"]),
    "datetime": lambda reader, made: read_time(datetime.datetime, made),
    "time": lambda reader, made: read_time(datetime.time, made),
    "timedelta": lambda reader, made: expect(made["microseconds"], int) * MICROSECOND,
    "zone": lambda reader, made: zone_of(made["zone"]),
}
