"""Random values of numpy, pandas, pydantic and attrs, and their strict comparison."""

import datetime
import decimal

import attr
import dateutil.tz
import exact_values
import numpy as np
import pandas as pd
import pydantic
import pytz
from exact_values import constructed

DTYPES = [
    "?", "i1", ">i2", "q", "u8", "f2", ">f4", "f8", "g", "c8", "G", "S3", "U2", ">U1", "V4", "M8[D]", "M8[ns]",
    ">m8[25s]", [("a", "i1"), ("é", ">f8", (2,))], [(("title", "a"), "u2"), ("b", [("c", "S2")])],
    [], np.dtype([("a", "i1"), ("b", "i8")], align=True),
    {"names": ["a", "b"], "formats": ["i2", "i1"], "offsets": [2, 0]},
]
ZONES = [
    *exact_values.zones()[1:], pytz.utc, pytz.timezone("America/New_York"), pytz.FixedOffset(90), dateutil.tz.tzutc(),
    dateutil.tz.tzoffset("X", 3600), dateutil.tz.gettz("Europe/Paris"),
]


class Account(pydantic.BaseModel, extra="allow"):
    owner: object
    limit: int = 5
    _token = pydantic.PrivateAttr(default=None)

    def __init__(self, **fields):
        constructed.append(Account)
        super().__init__(**fields)
        self._token = (1,)


class Link(pydantic.BaseModel):
    url: pydantic.HttpUrl


@attr.s(slots=True, frozen=True)
class Reading:
    _raw = attr.ib()
    scaled = attr.ib(converter=lambda number: number * 2, default=1)


def array(rng):
    dtype = np.dtype(rng.choice(DTYPES))
    shape = rng.choice([(), (0,), (1,), (5,), (2, 3), (0, 4), (3, 1, 2), (40, 30)])
    made = np.zeros(shape, dtype)
    if dtype.names is None and dtype.kind != "V":
        made[...] = np.arange(made.size).reshape(shape).astype("i1").astype(dtype)
    elif dtype.names:
        made["a"] = 7
    if dtype.kind in "fcMm" and made.size:
        made.flat[0] = rng.choice([np.nan, -np.inf, -0.0]) if dtype.kind in "fc" else "NaT"
    how = rng.randrange(8)
    if how == 0:
        return made.copy("F")
    if how == 1 and shape:
        return made[::-2]
    if how == 2 and made.size and dtype.itemsize:
        return made.flat[rng.randrange(made.size)]
    if how == 3 and dtype.names is None and dtype.kind != "V":
        return np.ma.MaskedArray(made, rng.choice([np.ma.nomask, np.arange(made.size).reshape(shape) % 2 == 0]))
    if how == 4 and dtype.names:
        return made.view(np.recarray)
    made.flags.writeable = how != 5
    return made


def cells(rng, count):
    choices = rng.choice([
        ["a", "", "é\ud800"], ["a", None, np.nan], ["a\0b", "c"], [1, 1.0, True, "1", None, pd.NaT, pd.NA, b"x"],
        [(1, 2), decimal.Decimal(1), np.float32(1), "x"], [pd.Timestamp(0)],
        [datetime.date.min, datetime.date.max, None], [str(n) for n in range(2000)],
    ])
    made = np.empty(count, object)
    for index in range(count):
        made[index] = rng.choice(choices)
    return made


def column(rng, count):
    numbers = np.arange(count)
    gaps = [None if n % 3 == 1 else n for n in range(count)]
    return rng.choice([
        lambda: numbers.astype(rng.choice(["i8", "u8", "f8", "?", "c16", "M8[ns]", "m8[ns]"])),
        lambda: np.where(numbers % 2, np.nan, numbers),
        lambda: cells(rng, count),
        lambda: cells(rng, count),
        lambda: pd.array(gaps, rng.choice(["Int8" if count < 100 else "Int32", "UInt64", "Float32"])),
        lambda: pd.array([None if gap is None else gap > 2 for gap in gaps], "boolean"),
        lambda: pd.array([None if gap is None else str(gap) for gap in gaps], "string"),
        lambda: pd.Categorical.from_codes(numbers % 3 - 1, rng.choice([["b", "a", "z"], [3, 1]]), rng.random() < 0.5),
        lambda: pd.date_range("2021-10-31", periods=count, freq="30min", tz=rng.choice(ZONES)).array,
        lambda: pd.period_range("2020-01", periods=count, freq=rng.choice(["D", "2W-TUE"])).array,
        lambda: pd.interval_range(0, periods=count, closed="left").array,
    ])()


def index(rng, count):
    name = rng.choice([None, "n", ("a", 1), 0])
    how = rng.randrange(6)
    if how == 0:
        return pd.RangeIndex(5, 5 + 2 * count, 2, name=name)
    if how == 1:
        custom = pd.offsets.CustomBusinessDay(holidays=["2020-01-02"])
        freq = rng.choice(["D", "B", "2MS", custom, pd.DateOffset(days=2)])
        return pd.date_range("2020-01-01", periods=count, freq=freq if count < 100 else "D", name=name)
    if how == 2:
        levels = [np.arange(count) % 2, [["x", None][n % 2] for n in range(count)]]
        return pd.MultiIndex.from_arrays(levels, names=[name, "k"])
    if how == 3:
        return pd.Index(["same"] * count, dtype=object, name=name)
    values = column(rng, count)
    return pd.Index(values, dtype=values.dtype, name=name, tupleize_cols=False)


def series(rng, count):
    values = column(rng, count)
    return pd.Series(values, dtype=values.dtype)


def table(rng):
    rows, width = rng.choice([0, 1, 4, 4, 40, 1200]), rng.choice([0, 1, 3, 3])
    how = rng.randrange(6)
    if how == 0:
        return rng.choice([index, column])(rng, rows)
    if how == 1:
        made = series(rng, rows).rename(rng.choice([None, "s", (1, 2)]))
    elif how == 2:
        made = pd.DataFrame(np.arange(rows * width * 1.0).reshape(rows, width).copy(rng.choice("CF")))
    else:
        made = pd.DataFrame({n: series(rng, rows) for n in range(width)}, index=pd.RangeIndex(rows))
    made.index = index(rng, rows)
    if made.ndim == 2:
        made.columns = index(rng, width)
    made.attrs = rng.choice([{}, {"unit": ("m", 2)}])
    return made


def scalar(rng):
    zone, usual = rng.choice(ZONES), rng.choice(ZONES)
    return rng.choice([
        pd.NA, pd.NaT, np.ma.masked, pd.Timestamp(1), pd.Timestamp("2021-10-31 01:30Z").tz_convert(usual),
        pd.Period("2020Q1"), pd.Interval(0, 1.5, "both"), pd.offsets.MonthEnd(2), np.dtype(rng.choice(DTYPES)),
        np.str_("a\0"), np.bytes_(b"a\0"), np.str_(""), np.datetime64("NaT", "s"), np.float64("nan"),
        pd.Timedelta(-1),
        datetime.datetime(2021, 11, 7, 6, 30, tzinfo=datetime.timezone.utc).astimezone(zone),
        cells(rng, 6).reshape(2, 3).copy(rng.choice("CF")), cells(rng, 1).reshape(()),
        Account(owner=(1,)), Account(owner=Reading(b"x"), limit=5, more={2}), Reading(np.arange(2), 3),
        Link(url="https://example.com/a?b").url,
    ])


LEAVES = [array, array, table, table, scalar]


def inside(value, look):
    """Describes the values of the libraries for exact_values.picture."""
    if value is np.ma.masked:
        return "masked"
    if isinstance(value, np.ma.MaskedArray):
        return look(value.data), look(np.array(value.mask)), repr(value._fill_value), value.hardmask
    if isinstance(value, np.ndarray):
        return content(value.view(np.ndarray), look), value.nbytes and value.flags.fnc, value.flags.writeable
    if isinstance(value, np.generic):
        return content(np.array(value), look), len(value) if isinstance(value, (str, bytes)) else None
    if isinstance(value, pd.DataFrame):
        columns = [values(item, look) for _, item in value.items()]
        return look_at_index(value.index, look), look_at_index(value.columns, look), columns, repr(value.attrs)
    if isinstance(value, pd.Series):
        return look_at_index(value.index, look), values(value, look), look(value.name), repr(value.attrs)
    if isinstance(value, pd.Index):
        return look_at_index(value, look)
    if isinstance(value, pd.api.extensions.ExtensionArray):
        return values(value, look)
    if isinstance(value, Account):
        state = value.__getstate__()
        return [(name, look(state[name].copy() if state[name] else None)) for name in sorted(state)]
    if isinstance(value, Reading):
        return look(value._raw), value.scaled
    return None


def content(array, look):
    if array.dtype.names:
        items = [content(array[name], look) for name in array.dtype.names]
    elif array.dtype.char in "OgG":  # a long double has padding
        items = [look(item) if array.dtype == object else repr(item) for item in array.flat]
    else:
        items = array.tobytes()
    return repr(array.dtype), array.dtype.char, array.shape, items


def values(holder, look):
    dtype = holder.dtype
    if isinstance(dtype, np.dtype):
        return content(np.asarray(holder), look)
    categories = look_at_index(dtype.categories, look) if isinstance(dtype, pd.CategoricalDtype) else None
    return repr(dtype), repr(getattr(dtype, "tz", None)), categories, [(type(item), str(item)) for item in holder]


def look_at_index(index, look):
    if isinstance(index, pd.MultiIndex):
        codes = [content(np.asarray(codes), look) for codes in index.codes]
        items = [look_at_index(level, look) for level in index.levels], codes
    else:
        items = repr(index) if isinstance(index, pd.RangeIndex) else values(index, look)
    return type(index).__name__, repr(index.names), getattr(index, "freq", None), items


def value(rng, depth=1):
    return exact_values.value(rng, depth, LEAVES)


def picture(value):
    return exact_values.picture(value, other=inside)
