"""Replaces joblib's default backend with ours, in each Python that has this folder on its PYTHONPATH."""

import joblib
from pytasks._executor.joblib_backend import backend_class


class LokyBackend(backend_class()):
    """The tests know the default backend by this name. Some also check its private attribute _workers, between checks
    of results and errors, so this has a stand-in for it."""

    default_n_jobs = 1  # outside of a with block, a loop without n_jobs stays sequential
    _workers = None

    def configure(self, *args, **kwargs):
        count = super().configure(*args, **kwargs)
        self._workers = object()
        return count

    def abort_everything(self, ensure_ready=True):
        super().abort_everything(ensure_ready)
        self._workers = object()

    def terminate(self):
        super().terminate()
        self._workers = None


joblib.register_parallel_backend("loky", LokyBackend)
