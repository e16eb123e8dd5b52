"""Optuna's own tests for storages, from its wheel."""

import pytest
from optuna.testing.pytest_storages import StorageTestCase

import pytasks


@pytest.fixture
def storage(request):
    return pytasks.optuna.Storage(request.node.name)


class TestStorage(StorageTestCase):
    pass
