"""The upload of an environment, over a line that only moves a clock."""

import types
import unittest
import zlib
from unittest import mock

from pytasks._environment import progress, sending

CHUNKS = [bytes([number]) * 250_000 for number in range(100)]


class Lines(unittest.TestCase):
    def send(self, rate):
        """Returns the bytes on the line, and how often the client has asked the cluster to keep its uploads."""
        now, pieces = 0, []
        upload, environment = types.SimpleNamespace(chunks=lambda: CHUNKS), types.SimpleNamespace(is_old=False)
        clock, asked = types.SimpleNamespace(monotonic=lambda: now), mock.Mock()
        with mock.patch.multiple(sending, time=clock, THREAD_TIME=lambda: 0, Route=mock.Mock(), missing_from=asked):
            transfer = sending.Transfer(mock.Mock(), environment, progress.Progress(""))
            transfer.running.add(0)
            for piece in sending.Body(upload, transfer):
                pieces.append(piece)
                now += len(piece) / rate
        self.assertEqual(zlib.decompress(b"".join(pieces), -15), b"".join(CHUNKS))
        return sum(map(len, pieces)), asked.call_count

    def test_fast_line_gets_the_bytes_as_they_are(self):
        self.assertGreater(self.send(1e9)[0], 25_000_000)

    def test_slow_line_gets_them_compressed(self):
        self.assertLess(self.send(1e7)[0], 1_000_000)

    def test_long_upload_keeps_the_first_parts(self):
        self.assertEqual(self.send(1e7)[1], 0)
        self.assertGreater(self.send(100)[1], 0)


if __name__ == "__main__":
    unittest.main()
