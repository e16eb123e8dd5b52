"""Run Python functions on a pytasks cluster.

    from pytasks import task

    @task
    def area(width: float, height: float = 1.0) -> float:
        return width * height

    area(3, 2)          # runs here
    area.remote(3, 2)   # runs on the cluster
"""

# Every process that runs tasks imports this package when it starts. So this file only loads what
# packs need, and __getattr__ loads the rest when it is first used.

from ._base.stdlib import protect_package

protect_package()  # before anything imports a module that a file of the program may hide

from ._base import opened_models as _opened_models  # noqa: F401
from ._base.errors import Permanent, Retry, TaskStopped
from ._base.runtime import Call, current, progress

TaskTimeout = TaskCancelled = TaskStopped

TYPE_CHECKING = False  # type checkers replace it with True
if TYPE_CHECKING:
    from . import optuna as optuna
    from ._api.cluster import Cluster as Cluster, cluster as cluster, connect as connect
    from ._api.local import LocalCluster as LocalCluster, local as local
    from ._api.map import TaskMap as TaskMap
    from ._api.steps import Step as Step, item as item
    from ._api.workflow import Workflow as Workflow, workflow as workflow
    from ._calls.future import TaskFuture as TaskFuture
    from ._calls.items import TaskItems as TaskItems
    from ._dask.get import dask_get as dask_get
    from ._executor.executor import Executor as Executor
    from ._executor.joblib_backend import joblib_backend as joblib_backend
    from ._executor.pool import Pool as Pool
    from ._program.hooks import HookError as HookError, around_task as around_task, on_worker_start as on_worker_start
    from ._runs.names import run as run
    from ._typed import task as task
    from ._values.failures import ClusterError as ClusterError, RunCancelled as RunCancelled, TaskFailed as TaskFailed
    from ._values.files import File as File
    from ._version import __version__ as __version__
else:
    from ._api.decorator import task

__all__ = [
    "Call", "Cluster", "ClusterError", "File", "Permanent", "Retry", "Step", "TaskCancelled", "TaskFailed", "TaskFuture",
    "TaskItems", "TaskMap", "TaskStopped", "TaskTimeout", "Workflow", "around_task", "cluster", "connect", "current",
    "item", "on_worker_start", "progress", "task", "workflow",
]

_LATER = {  # what __getattr__ loads, and from which module
    "Cluster": "_api.cluster",
    "cluster": "_api.cluster",
    "connect": "_api.cluster",
    "Executor": "_executor.executor",  # these two are not in __all__, where they would hide the standard ones
    "Pool": "_executor.pool",
    "joblib_backend": "_executor.joblib_backend",
    "dask_get": "_dask.get",  # not in __all__, because it needs Dask
    "ClusterError": "_values.failures",
    "TaskFailed": "_values.failures",
    "RunCancelled": "_values.failures",
    "run": "_runs.names",  # not in __all__, where it would hide subprocess.run
    "File": "_values.files",
    "around_task": "_program.hooks",
    "HookError": "_program.hooks",
    "on_worker_start": "_program.hooks",
    "TaskFuture": "_calls.future",
    "TaskItems": "_calls.items",
    "local": "_api.local",  # not in __all__, where it would hide threading.local
    "LocalCluster": "_api.local",
    "TaskMap": "_api.map",
    "item": "_api.steps",
    "Step": "_api.steps",
    "Workflow": "_api.workflow",
    "workflow": "_api.workflow",
    "__version__": "_version",
}


def __getattr__(name):
    if name not in _LATER and name != "optuna":
        raise AttributeError("module 'pytasks' has no attribute %r" % name)
    from importlib import import_module

    if name == "optuna":  # not in _LATER, so that tools that read all of dir(pytasks) do not need Optuna
        return import_module(".optuna", __name__)
    value = globals()[name] = getattr(import_module("." + _LATER[name], __name__), name)
    return value


def __dir__():
    return sorted(set(globals()) | set(_LATER))
