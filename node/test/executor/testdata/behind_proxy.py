"""The proxy in front of the node refuses bodies above 1 MiB."""

import unittest
import unittest.mock

import joblib

import pytasks

TEXTS = ["%2000d" % n for n in range(4000)]
NUMBERS = list(range(4000))


def parse(options, text):
    return int(text, options["base"])


def remember(seen, text):
    seen.append(len(text))


@pytasks.task
def length(text):
    return len(text)


class BehindProxy(unittest.TestCase):
    def setUp(self):
        self.refused, nodes = 0, pytasks.cluster._queue.nodes
        nodes.outbox = None  # after a refusal, it would upload in the foreground for ten seconds

        def send(*args, real=nodes.send):
            response = real(*args)
            self.refused += response.status == 413
            return response

        patcher = unittest.mock.patch.object(nodes, "send", send)
        patcher.start()
        self.addCleanup(patcher.stop)

    def test_chunks_are_split(self):
        with pytasks.Executor(1) as pool:
            for chunksize in None, 2000:
                self.assertEqual(list(pool.map(int, TEXTS, chunksize=chunksize)), NUMBERS)

    def test_later_chunks_stay_smaller(self):
        with pytasks.Executor(1) as pool:
            for is_first in True, False:
                self.refused = 0
                self.assertEqual(list(pool.map(int, (text[-250:] for text in TEXTS * 2), chunksize=8000)), NUMBERS * 2)
                self.assertEqual(self.refused > 0, is_first)

    def test_chunks_that_share_an_object(self):
        options, seen = {"base": 10}, []
        with pytasks.Pool(1) as pool:
            self.assertEqual(pool.starmap(parse, [(options, text) for text in TEXTS]), NUMBERS)
            with self.assertWarnsRegex(RuntimeWarning, "change an object that they share"):
                pool.starmap(remember, [(seen, text) for text in TEXTS])

    def test_batches_of_joblib(self):
        with pytasks.joblib_backend():
            self.assertEqual(joblib.Parallel(batch_size=1500)(map(joblib.delayed(int), TEXTS)), NUMBERS)

    def test_batches_of_tasks(self):
        futures = [length.submit("%40000d" % n) for n in range(100)]
        self.assertEqual([future.result() for future in futures], [40000] * 100)

    def test_a_call_that_is_too_large_fails_alone(self):
        large = [bytes([n]) * 250_000 for n in range(6)]
        with pytasks.Pool(1) as pool:
            for value in b"".join(large), large:
                results = pool.imap(len, ["a", value, "bc"])
                self.assertEqual(next(results), 1)
                self.assertRaisesRegex(pytasks.ClusterError, "too large for the proxy", next, results)
                self.assertEqual(next(results), 2)


if __name__ == "__main__":
    unittest.main()
