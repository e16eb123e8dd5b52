"""What a run tells the cluster about the calls that its pools hold back."""

import json
import unittest
from unittest import mock

from pytasks._runs import run as runs
from pytasks._values.failures import ClusterError


class Nodes:
    """Keeps the reports that it accepts. A node of 0.5.0 refuses fields that it does not know."""

    def __init__(self, is_old):
        self.is_old, self.reports = is_old, []

    def in_turn(self):
        return ["http://node"]

    def read(self, method, path, body=b"", patience=None):
        if method == "PUT" and self.is_old and (b"parallel" in body or b"active" in body):
            raise ClusterError("unknown field", "bad_request", 400)
        if method == "PUT":
            self.reports.append(json.loads(body))
        return b"{}"


class Wishes(unittest.TestCase):
    def begin(self, is_old=False):
        self.now, self.nodes = 1000.0, Nodes(is_old)
        for patch in mock.patch.object(runs, "time", monotonic=lambda: self.now), mock.patch.object(runs, "tracker"):
            patch.start()
            self.addCleanup(patch.stop)
        run = runs.Run(self.nodes, "naps", is_wanted=False)
        run.add(100)
        return run

    def seconds(self, run, count, wish):
        """Lets time pass, and returns the field parallel of the reports in it."""
        self.nodes.reports.clear()
        for _ in range(count):
            if wish:
                run.wish(self, wish)
            if run.is_due():
                run.report()
            self.now += 1
        return [report.get("parallel") for report in self.nodes.reports]

    def test_a_wish_is_repeated_while_it_holds(self):
        run = self.begin()
        self.assertEqual(self.seconds(run, 11, wish=8), [8, 8, 8])
        self.assertEqual(self.seconds(run, 60, wish=0), [None] * 12)  # it is still active

    def test_an_old_node_still_gets_the_total(self):
        run = self.begin(is_old=True)
        self.assertEqual(self.seconds(run, 11, wish=8), [None])
        self.assertEqual(self.nodes.reports[0]["total"], 100)

    def test_a_program_is_active_until_it_has_had_no_calls_for_a_while(self) -> None:
        run = self.begin()
        self.seconds(run, 60, wish=0)
        self.assertEqual([report.get("active") for report in self.nodes.reports], [True] * 12)
        run.ended(done=100)
        run.moved_at = self.now  # as the tracker does
        self.seconds(run, 2, wish=0)
        self.assertEqual([report.get("active") for report in self.nodes.reports], [True])
        self.seconds(run, 60, wish=0)
        self.assertEqual([report.get("active") for report in self.nodes.reports], [None])

    def test_an_end_during_a_report_takes_it_back(self) -> None:
        run, read = self.begin(), self.nodes.read

        def end_meanwhile(*args: object, **kwargs: object) -> bytes:
            self.nodes.read = read
            read(*args, **kwargs)
            run.ended(done=100)
            with mock.patch.object(runs.cancel, "start", return_value=False):
                run.end()
            return b"{}"

        self.nodes.read = end_meanwhile
        run.report()
        self.assertEqual([report.get("active") for report in self.nodes.reports], [True, None])


if __name__ == "__main__":
    unittest.main()
