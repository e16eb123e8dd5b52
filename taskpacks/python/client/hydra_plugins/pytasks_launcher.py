"""hydra/launcher=pytasks. Hydra runs this file in every program, so it imports pytasks only when a sweep begins.

The folder has no __init__.py, because all plugins of Hydra share it."""

from typing import Any, Sequence

from hydra.core.config_store import ConfigStore  # type: ignore[import]
from hydra.plugins.launcher import Launcher  # type: ignore[import]

OPTIONS = (
    "gpu", "cpu", "memory", "max_workers", "environment", "folder", "data", "timeout", "max_attempts", "where",
    "secrets",
)


class PytasksLauncher(Launcher):  # type: ignore[misc]
    """Runs each job of a multirun as a task. The options are those of pytasks.Executor."""

    def __init__(self, **options: Any) -> None:
        self.options = options

    def setup(self, *, hydra_context: Any, task_function: Any, config: Any) -> None:
        self.sweep = hydra_context, task_function, config

    def launch(self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int) -> Sequence[Any]:
        from pytasks.hydra import launch

        return launch(*self.sweep, self.options, job_overrides, initial_job_idx)


ConfigStore.instance().store(
    group="hydra/launcher", name="pytasks", provider="pytasks",
    node=dict(dict.fromkeys(OPTIONS), _target_=__name__ + ".PytasksLauncher", _convert_="all"),
)
