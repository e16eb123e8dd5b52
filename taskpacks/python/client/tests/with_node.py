"""What the tests with a fake node share."""

import os
import subprocess
import sys
import unittest
import unittest.mock

from fake import Node

import pytasks
from pytasks import task
from pytasks._base import unread_calls
from pytasks._calls import cancel

PRELUDE = "import itertools, pytasks\n@pytasks.task(name='x.main.add')\ndef add(x, y=1): pass\n"


@task(name="x.main.add")
def add(x, y=1):
    pass


@task(name="x.main.wait")
def wait(n=1):
    pass


class TestWithNode(unittest.TestCase):
    def setUp(self):
        self.node = Node()
        self.addCleanup(self.node.close)
        self.addCleanup(cancel.wait_for_cancelling)
        self.addCleanup(self.end_tasks)
        self.addCleanup(unread_calls.take)
        pytasks.connect(self.node.url, token="secret")

    def end_tasks(self):
        """Ends all tasks. Otherwise the client would look for their node, whose port another test may get."""
        self.flush()
        for id in list(self.node.tasks):
            self.node.cancel(id)
        watcher = pytasks.cluster._queue.watcher
        with watcher.lock:
            for stream in watcher.streams:
                stream.give_up()

    def flush(self):
        pytasks.cluster._queue.submitter.flush()

    def patch(self, name, *value, **options):
        patcher = unittest.mock.patch(name, *value, **options)
        self.addCleanup(patcher.stop)
        return patcher.start()

    def sent(self, future):
        """Returns the JSON that the node has got for a future."""
        id = future.id
        return self.node.tasks[id]["request"]

    def run_program(self, code, **environment):
        """Runs a program that has the task add, and returns its standard error."""
        environment = {**os.environ, "PYTASKS_ADDR": self.node.url, **environment}
        command = [sys.executable, "-c", PRELUDE + code]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60).stderr
