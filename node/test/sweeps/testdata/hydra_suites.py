"""Hydra's own tests for launchers, from its wheel."""

from hydra.test_utils import launcher_common_tests as common
from pytest import mark


@mark.parametrize("launcher_name, overrides", [("pytasks", [])])
class TestLauncher(common.LauncherTestSuite):
    pass


@mark.parametrize("launcher_name, overrides", [("pytasks", ["hydra.sweeper.max_batch_size=2"])])
class TestBatches(common.BatchedSweeperTestSuite):
    pass


@mark.parametrize("task_launcher_cfg, extra_flags", [({}, ["-m", "hydra/launcher=pytasks"])])
class TestIntegration(common.IntegrationTestSuite):
    pass
