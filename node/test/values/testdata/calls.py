"""Everyday calls of pandas, NumPy and SciPy, as texts. Each works with old and new versions of them."""

import datetime
import warnings

import numpy as np
import pandas as pd
from scipy import integrate, optimize, stats


def table():
    return pd.DataFrame({
        "day": pd.to_datetime(["2024-01-01", "2024-01-01", "2024-02-03", None]), "city": ["Ulm", "Graz", "Ulm", None],
        "n": [3, 1, 2, 5], "price": [1.5, np.nan, 2.0, 4.0], "kind": pd.Categorical(list("abab"), ordered=True),
        "span": pd.to_timedelta([1, 1, 90, None], "s"), "some": pd.array([1, None, 3, 3], "Int64"),
        "utc": pd.date_range("2024-03-30", periods=4, tz="Europe/Berlin"),
        "month": pd.period_range("2024-01", periods=4, freq="M"), "bin": pd.interval_range(0, 4),
    })


def bowl(x):
    return float(np.sum((np.asarray(x) - 1.5) ** 2))


def evaluate(call):
    x, y = np.array([1.0, 2, 4, 3, 7, 6, 9, 8.5]), np.array([2.0, 3, 5, 9, 8, 11, 10, 14])
    scope = dict(np=np, pd=pd, stats=stats, optimize=optimize, integrate=integrate, bowl=bowl, f=table(), x=x, y=y)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return eval(call, scope)


def summary(value):
    """Describes the types and the content of a value, in words that do not depend on the versions of the libraries."""
    if isinstance(value, pd.DataFrame):
        return "frame", summary(value.columns), summary(value.index), [summary(c.array) for _, c in value.items()]
    if isinstance(value, pd.Series):
        return "series", summary(value.name), summary(value.index), summary(value.array)
    if isinstance(value, pd.Index):
        return "index", summary([list(value.names), value.dtype, list(value), getattr(value, "freq", None)])
    if isinstance(value, pd.api.extensions.ExtensionArray):
        dtype = getattr(value.dtype, "numpy_dtype", value.dtype) if hasattr(value, "_ndarray") else value.dtype
        return "column", summary(dtype), summary(list(value))
    if isinstance(value, (np.ndarray, np.generic)):
        return "numpy", str(value.dtype), value.shape, summary(value.tolist())
    if isinstance(value, pd.CategoricalDtype):
        return "category", value.ordered, summary(value.categories)
    if isinstance(value, pd.PeriodDtype):
        return "period", summary(value.freq)
    if isinstance(value, (np.dtype, pd.api.extensions.ExtensionDtype, pd.Interval, datetime.tzinfo)):
        return str(value)
    if isinstance(value, pd.offsets.BaseOffset):
        return type(value).__name__, value.n
    if isinstance(value, (pd.Timestamp, pd.Timedelta)):
        return value.isoformat()
    if isinstance(value, stats.rv_continuous):
        return value.name
    if isinstance(value, type) or type(value).__name__ == "method":
        return value.__name__
    if isinstance(value, dict) and type(value) is not dict:
        return type(value).__name__, summary(dict(value))
    if isinstance(value, dict):
        return sorted([repr(summary(key)), summary(inner)] for key, inner in value.items())
    public = {name: inner for name, inner in getattr(value, "__dict__", {}).items() if name[0] != "_"}
    public.pop("symbol", None)  # pickle adds it to a Polynomial
    if isinstance(value, (list, tuple)):
        return type(value).__name__, [summary(item) for item in value], public and summary(public)
    return (type(value).__name__, summary(public)) if public else repr(value)


PANDAS = [
    *("f[%r].%s" % (name, call) for name in table() for call in ("unique()", "array", "dtype", "value_counts()")),
    *"""
    f; f.dtypes; f.dtypes.to_dict(); f.dtypes.value_counts(); f.convert_dtypes().dtypes; f.columns; f.columns.values
    f.describe(); f.T; f.iloc[0]; f.to_dict("list"); f.to_numpy(); f.isna().sum(); f.memory_usage(); f.axes
    f.groupby("city").n.agg(["sum", "mean"]); f.groupby("city").groups; f.groupby("city").indices
    f.groupby("city").day.unique(); f.groupby(["city", "day"]).size(); list(f.groupby("city"))
    f.pivot_table("n", "city", "day"); pd.crosstab(f.city, f.kind); pd.get_dummies(f.city); f.city.str.split("l")
    f.set_index("utc").n.resample("2D").sum(); f.set_index("utc").index.array; f.day.dt.isocalendar(); f.day.dt.date
    pd.cut(f.n, 2, retbins=True); pd.factorize(f.city); f.span.dt.components; f.day.max(); f.span.max()
    f.utc.dt.tz; f.utc[0].to_pydatetime(); f.month.dt.freq
    pd.date_range("2024", periods=3).array; pd.timedelta_range("1s", periods=3).array; pd.bdate_range("2024", periods=3)
    pd.DateOffset(months=1); pd.offsets.BusinessHour(); pd.offsets.Week(weekday=1); pd.offsets.Easter()
    pd.offsets.QuarterEnd(); pd.offsets.Day(2); f.month[1] - f.month[0]; pd.CategoricalDtype(); pd.StringDtype()
    pd.IntervalDtype(); f.city.astype("category").dtype; pd.NamedAgg("n", "sum"); f.n.dtype.type
    list(f[["n", "city"]].itertuples()); f.set_index(["city", "n"]).index.names
    f.set_index(["city", "n"]).index.levels; pd.IndexSlice[:, 1]
    """.replace("\n", ";").split(";"),
]
NUMPY = """
    np.linalg.svd(np.eye(2)); np.linalg.eigh(np.eye(2)); np.linalg.lstsq(np.eye(2), x[:2], rcond=None); np.histogram(x)
    np.unique(x, return_counts=True); np.polyfit(x, y, 1, full=True); np.float32; float; np.dtype("U3"); x.dtype.type
    np.poly1d([1, 2]); np.polynomial.Polynomial.fit(x, y, 1)
    np.random.default_rng(1).bit_generator.state; np.ma.masked_less(x, 3).mean(); np.meshgrid(x, y)
    np.char.upper(["a"]); np.broadcast_to(x, (2, 8)); np.rec.fromarrays([x, y])[0]
""".replace("\n", ";").split(";")
SCIPY = """
    stats.ttest_ind(x, y); stats.ttest_rel(x, y); stats.ttest_1samp(x, 0); stats.pearsonr(x, y); stats.spearmanr(x, y)
    stats.kendalltau(x, y); stats.linregress(x, y); stats.theilslopes(x, y); stats.describe(x); stats.mode(x)
    stats.mannwhitneyu(x, y); stats.wilcoxon(x, y); stats.kruskal(x, y); stats.f_oneway(x, y); stats.shapiro(x)
    stats.kstest(x, "norm"); stats.ks_2samp(x, y); stats.anderson(x); stats.levene(x, y); stats.normaltest(x)
    stats.chisquare(x); stats.chi2_contingency([x, y]); stats.fisher_exact([[1, 2], [3, 4]]); stats.binomtest(3, 10)
    stats.tukey_hsd(x, y); stats.cramervonmises(x, "norm"); stats.binned_statistic(x, y); stats.probplot(x)
    stats.contingency.odds_ratio([[1, 2], [3, 4]])
    stats.pearsonr(x, y).confidence_interval(); stats.bayes_mvs(x); stats.boxcox(x); stats.norm
    optimize.minimize(bowl, [0, 0]); optimize.minimize(bowl, [0, 0], method="Nelder-Mead")
    optimize.minimize(bowl, [0, 0], bounds=[(0, 1)] * 2); optimize.minimize(bowl, [0, 0], method="SLSQP")
    optimize.minimize(bowl, [0, 0], method="Powell"); optimize.minimize_scalar(bowl); optimize.root(np.cos, [1])
    optimize.least_squares(np.cos, [1]); optimize.root_scalar(np.cos, bracket=[0, 2]); optimize.linprog([1, 2])
    optimize.brentq(np.cos, 0, 2, full_output=True); optimize.curve_fit(lambda t, a: a * t, x, y, full_output=True)
    optimize.differential_evolution(bowl, [(0, 2)], seed=1); optimize.basinhopping(bowl, [0], 2, seed=1)
    optimize.Bounds([0], [1]); optimize.milp([1, 2]); integrate.solve_ivp(lambda t, v: -v, (0, 1), [1])
""".replace("\n", ";").split(";")
CALLS = [call.strip() for call in PANDAS + NUMPY + SCIPY if call.strip()]
