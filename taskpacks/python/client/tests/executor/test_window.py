"""How many tasks an Executor has in the cluster, and how many calls each of them gets."""

import unittest

from pytasks._engine.calls import TRUSTED, Call, Job
from pytasks._engine.window import Pace


def per_slot(*tasks):
    pace = Pace()
    for seconds, trip, is_large in tasks:
        pace.add(seconds, seconds + trip, is_large)
    return pace.per_slot


class Window(unittest.TestCase):
    def test_it_covers_the_round_trip(self):
        cases = (10, 0.1, 2), (0.2, 0.003, 2), (0.03, 0.003, 8), (0.03, 0.1, 11), (0, 0.003, 16), (0, 0.2, 64)
        for seconds, trip, want in cases:
            self.assertEqual(per_slot(*[(seconds, trip, False)] * 100), want, (seconds, trip))

    def test_it_grows_in_steps_and_shrinks_at_once(self):
        short, long = (0.03, 0.1, False), (5, 0.1, False)
        self.assertEqual([per_slot(short), per_slot(short, short), per_slot(*[short] * 100, long, short)], [3, 4, 2])

    def test_time_in_the_queue_does_not_count(self):
        self.assertEqual(per_slot((0.2, 0.003, False), *[(0.2, 30, False)] * 100), 2)

    def test_large_results_stay_few(self):
        self.assertEqual(per_slot(*[(0.03, 0.1, True)] * 100), 2)


class Chunks(unittest.TestCase):
    def test_short_maps_use_idle_workers(self):
        for seconds, slots, want in (0.001, 3, [7, 7, 6]), (0.001, 64, [4] * 5), (0.00001, 3, [20]):
            job = Job(None, None)
            job.cost.jobs, job.count = TRUSTED, 20
            job.cost.add(20, 20 * seconds)
            job.waiting.extend(Call(number, None, ()) for number in range(20))
            sizes = []
            while job.first():
                sizes.append(len(job.take(slots, float("inf"), job.first).calls))
            self.assertEqual(sizes, want, (seconds, slots))


if __name__ == "__main__":
    unittest.main()
