"""Sends the loops of joblib to the cluster where they would have used processes."""

from __future__ import annotations

import functools
import sys
from typing import Any, Callable

from .._executor.joblib_backend import backend_class
from . import settings
from .obstacles import obstacle_to
from .pools import SAMPLE, run_locally, stays_local


def configure(original: Any, backend: Any, args: Any, kwargs: Any) -> Any:
    """Takes the place of the method of joblib's backends, which may name another backend."""
    given = {**getattr(backend, "backend_kwargs", {}), **dict(zip(("n_jobs", "parallel"), args)), **kwargs}

    def configure_locally() -> Any:
        token = stays_local.set(True)
        try:
            return original(backend, *args, **kwargs)
        finally:
            stays_local.reset(token)

    n_jobs, joblib = given.get("n_jobs", 1), sys.modules["joblib"]
    is_all = n_jobs == -1 and joblib.cpu_count() == 1  # otherwise, one job means that joblib wants no processes here
    is_local = given.get("parallel") is None or hasattr(backend, "_pytasks_stays")  # after an error, it starts again
    if is_local or backend.effective_n_jobs(n_jobs) == 1 and not is_all:
        return configure_locally()
    settings.note(0, "pool")
    if given.get("initializer") is not None:
        run_locally("joblib has an initializer for it")
        return configure_locally()
    twin = spread_class()(backend.nesting_level, **settings.chosen.options)
    twin.parallel, twin.local, twin.configure_locally = given["parallel"], backend, configure_locally
    raise sys.modules["joblib._parallel_backends"].FallbackToBackend(twin)


@functools.lru_cache(maxsize=None)
def spread_class() -> Any:
    return type(backend_class())("PytasksBackend", (Spread, backend_class()), {"__module__": __name__})


class Spread:
    """What differs from a backend that the program has chosen."""

    parallel: Any
    local: Any  # the backend that joblib had chosen
    configure_locally: Callable[[], Any]
    runs: Any
    _loop: Any
    _limit: int | None

    def configure(self, n_jobs: int = 1, parallel: Any = None, **ignored: Any) -> int:
        base: Any = super()
        is_all = n_jobs < 0 or n_jobs == sys.modules["joblib"].cpu_count()
        size = settings.size_for(None if is_all else n_jobs)
        count: int = base.configure(max(2, size) if size else -1, parallel)  # with 1, joblib would use no backend
        self._limit = size
        return count

    def submit(self, func: Any, callback: Any = None) -> Any:
        base: Any = super()
        if self._loop.run is None:
            values = [one for fn, args, kwargs in func.items[:SAMPLE] for one in (fn, *args, *kwargs.values())]
            if why := obstacle_to(self._loop.session, values):
                run_locally(why)
                self.parallel._backend, self.local._pytasks_stays = self.local, True
                self.configure_locally()
                self.local.start_call()
                return (getattr(self.local, "submit", None) or self.local.apply_async)(func, callback=callback)
            settings.begin(self._loop.session, self._limit)
        return base.submit(func, callback)

    apply_async = submit

    def terminate(self) -> None:
        """The next call of the same Parallel decides again."""
        base: Any = super()
        base.terminate()
        self.runs.end()
        self.parallel._backend = self.local
