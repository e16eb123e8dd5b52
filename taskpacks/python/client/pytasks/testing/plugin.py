"""The plugin for pytest. Wheels register it. With a copy on PYTHONPATH, put this into conftest.py:

    pytest_plugins = ["pytasks.testing.plugin"]
"""

from __future__ import annotations

from typing import Any, Iterator

import pytest

from . import Eager, eager


def pytest_configure(config: Any) -> None:
    config.addinivalue_line("markers", "eager_tasks(run=True, hooks=True): use the fixture with these options")


@pytest.hookimpl(tryfirst=True)  # type: ignore[misc]
def pytest_runtest_setup(item: Any) -> None:
    """A test with the marker but without the fixture must not reach a real cluster."""
    names = getattr(item, "fixturenames", None)
    if names is not None and "eager_tasks" not in names and item.get_closest_marker("eager_tasks"):
        names.insert(0, "eager_tasks")


@pytest.fixture
def eager_tasks(request: Any) -> Iterator[Eager]:
    """Runs the tasks of pytasks in the test's process, and records their calls. See pytasks.testing.eager."""
    marker = request.node.get_closest_marker("eager_tasks")
    with (eager(*marker.args, **marker.kwargs) if marker else eager()) as tasks:
        yield tasks
