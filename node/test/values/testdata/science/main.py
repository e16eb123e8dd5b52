"""Tasks with the types of numpy, pandas, pydantic and attrs."""

import datetime
from typing import List, Optional, Tuple

import attr
import numpy as np
import numpy.typing as npt
import pandas as pd
import pydantic

from pytasks import task


class Order(pydantic.BaseModel):
    count: int
    day: Optional[datetime.date] = None


@attr.s(auto_attribs=True)
class Spring:
    length: float
    _stiffness: float = 1.0


def describe(value):
    if isinstance(value, np.ndarray):
        return "%s %s %s" % (value.dtype, value.shape, value.tolist())
    if isinstance(value, pd.DataFrame):
        return "%r %r" % (value.to_dict(), value.dtypes.to_dict())
    if isinstance(value, tuple):
        return " and ".join(map(describe, value))
    return "%s %r" % (type(value).__name__, value)


@task
def show(
    array: np.ndarray = None, floats: npt.NDArray[np.float32] = None, like: npt.ArrayLike = None,
    frame: pd.DataFrame = None, series: pd.Series = None, stamp: pd.Timestamp = None, items: list = None,
    pair: Tuple[np.ndarray, float] = None, order: Order = None, orders: List[Order] = None, spring: Spring = None,
    count: int = None, name: str = None,
):
    return [describe(value) for value in locals().values() if value is not None]


def cities():
    return pd.DataFrame({"city": ["a", "a", "b"], "n": [1, 2, 4]}).groupby("city").sum()


@task
def converted():
    return {"frame": cities(), "both": (np.array([1, np.inf], "f4"), np.float64("nan"))}


@task(exact=True)
def exact():
    return cities()


@task(exact=True)
def double(x):
    x *= 2
    return x


@task
def fill(count: int, value: float):
    return np.full(count, value)


@task
def pick(n: int, array: np.ndarray):
    return float(array[n])
