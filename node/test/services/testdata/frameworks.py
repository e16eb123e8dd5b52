"""Uses the eager mode from pytest, and from Django's TestCase."""

import django
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase

from pytasks import current, task
from pytasks.testing import EagerTasks

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "frameworks.db"}})
django.setup()


def rows():
    with connection.cursor() as cursor:
        return [row[0] for row in cursor.execute("select n from numbers")]


@task
def insert(n: int):
    connection.cursor().execute("insert into numbers values (%s)", [n])
    return rows()


@task
async def read():
    return await sync_to_async(rows)()


@task
def node():
    return current().node


def test_fixture(eager_tasks):
    assert node.remote() == "eager"
    assert [call.status for call in eager_tasks.calls_of(node)] == ["SUCCESS"]


@pytest.mark.eager_tasks(run=False)
def test_marker_alone():
    future = node.submit()
    assert (future.status, future.result()) == ("PENDING", "eager")


class DjangoTest(EagerTasks, TestCase):
    @classmethod
    def setUpTestData(cls):
        connection.cursor().execute("create table numbers (n integer)")  # nobody else sees it: it is never committed
        insert.remote(1)

    def test_tasks_are_in_the_transaction(self):
        self.assertEqual((insert.remote(2), read.remote(), rows()), ([1, 2],) * 3)
        self.assertEqual([call.args for call in self.tasks.calls], [{"n": 2}, {}])

    def test_on_commit(self):
        with self.captureOnCommitCallbacks(execute=True):
            transaction.on_commit(lambda: insert.submit(3))
            self.assertEqual(self.tasks.calls, [])
        self.assertEqual(rows(), [1, 3])

    async def test_async(self):
        self.assertEqual((await insert.submit(4), await read.submit()), ([1, 4],) * 2)
