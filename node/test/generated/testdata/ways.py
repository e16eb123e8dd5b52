"""The ways to call. A generated program imports this in its main block, and prints the answers as JSON.

Each way yields a function that takes a list of cases, and returns the results of each case's calls.
"""

import contextlib
import json
import multiprocessing
from typing import Any, Callable, Dict, Iterator, List, NamedTuple, Optional

import pytasks


class Case(NamedTuple):
    function: Any
    cached: Any = None  # the same function, with @task(cache=True)
    given: str = ""  # goes along as an argument
    may_fail: bool = False
    counter: Optional[Any] = None  # a shared number that the calls raise

    def items(self, label: str) -> List[List[str]]:
        """The label keeps one way from finding the results of another in the cache."""
        return [[f"{label} {n}", self.given] for n in range(2)]


Way = Iterator[Callable[[List[Case]], List[Any]]]


def forked(label: str) -> Way:
    with multiprocessing.get_context("fork").Pool(2) as pool:
        yield lambda cases: [pool.map(case.function, case.items(label)) for case in cases]


def executor_submit(label: str, **options: Any) -> Way:
    def call(cases: List[Case]) -> List[Any]:
        futures = [[pool.submit(case.function, item) for item in case.items(label)] for case in cases]
        return [[future.result() for future in some] for some in futures]

    with pytasks.Executor(**options) as pool:
        yield call


def executor_map(label: str, **options: Any) -> Way:
    with pytasks.Executor(**options) as pool:
        yield lambda cases: [list(pool.map(case.function, case.items(label))) for case in cases]


def pool_map(label: str, **options: Any) -> Way:
    with pytasks.Pool(**options) as pool:
        yield lambda cases: [pool.map(case.function, case.items(label)) for case in cases]


def joblib_loop(label: str, **options: Any) -> Way:
    from joblib import Parallel, delayed

    def call(cases: List[Case]) -> List[Any]:
        calls = [delayed(case.function)(item) for case in cases for item in case.items(label)]
        results = iter(Parallel(batch_size=1)(calls))  # a batch would tie a call to the values of its neighbors
        return [[next(results) for _ in case.items(label)] for case in cases]

    with pytasks.joblib_backend(**options):
        yield call


def dask_graph(label: str, **options: Any) -> Way:
    import dask

    def call(cases: List[Case]) -> List[Any]:
        graph = [[dask.delayed(case.function)(item) for item in case.items(label)] for case in cases]
        return dask.compute(*graph, scheduler=pytasks.dask_get, **options)

    yield call


def task_remote(label: str, **options: Any) -> Way:
    yield lambda cases: [[c.function.options(**options).remote(item) for item in c.items(label)] for c in cases]


def task_map(label: str, **options: Any) -> Way:
    yield lambda cases: [list(case.function.options(**options).map(case.items(label))) for case in cases]


def task_cache(label: str, **options: Any) -> Way:
    yield lambda cases: [[c.cached.options(**options).remote(item) for item in c.items(label)] for c in cases]


def answers(way: Callable[..., Way], label: str, cases: List[Case], **options: Any) -> Dict[str, Any]:
    """Returns the values and times of each case's calls, or their error."""
    found: Dict[str, Any] = {}
    batches = [[case for case in cases if not case.may_fail], *([case] for case in cases if case.may_fail)]
    with contextlib.contextmanager(way)(label, **options) as call:
        for batch in batches:
            for case in batch:
                if case.counter is not None:
                    case.counter.value = 0
            try:
                for case, results in zip(batch, call(batch)):
                    values, times = map(list, zip(*results))
                    counts = [] if case.counter is None else [case.counter.value]
                    found[case.function.__name__] = {"values": values + counts, "times": times}
            except Exception as error:
                found.update({case.function.__name__: {"error": f"{type(error).__name__}: {error}"} for case in batch})
    return found


def compare(run: str, ways: List[Callable[..., Way]], cases: List[Case], **options: Any) -> None:
    found = {"forked": answers(forked, "forked", cases)}  # first, while the program has no threads
    for way in ways:
        found[way.__name__] = answers(way, way.__name__, cases, **options)
        label = way.__name__ + " named"
        with pytasks.run(f"{run}-{way.__name__}"):
            found[label] = answers(way, label, cases, **options)
    print(json.dumps(found))
