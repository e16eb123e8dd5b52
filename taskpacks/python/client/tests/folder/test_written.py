"""When a worker may rely on the change time of its folder, instead of reading it."""

import os
import tempfile
import types
import unittest
from unittest import mock

from pytasks._checks.written_files import WrittenFiles


class ChangeTimes(unittest.TestCase):
    def reads(self, *calls):
        """Says whether each call read the folder. A call is its time in ms, and the folder's change time in ns."""
        written, read = WrittenFiles(), []
        with tempfile.TemporaryDirectory() as folder:
            for now, changed in calls:
                written.start_call(folder, None)
                with mock.patch("os.stat", return_value=types.SimpleNamespace(st_ctime_ns=changed)), \
                        mock.patch("time.monotonic_ns", return_value=now * 10**6), \
                        mock.patch("os.listdir", wraps=os.listdir) as listdir:
                    self.assertEqual(written.names(), [])
                read.append(listdir.called)
        return read

    def test_fractions_of_a_second(self):
        self.assertEqual(self.reads((0, 7), (16, 7), (60, 7), (61, 7)), [True, True, True, False])

    def test_whole_seconds(self):
        self.assertEqual(self.reads(*((now, 10**9) for now in (0, 2000, 2001, 2002))), [True, True, True, False])

    def test_a_change_starts_the_wait_again(self):
        self.assertEqual(self.reads((0, 7), (60, 7), (9000, 8), (9001, 8)), [True] * 4)
