"""Files whose content is in memory, and the buffers in which large values arrive."""

import array
import hashlib
import os
import tempfile
import unittest
import unittest.mock

from scripted import BREAK, Server, answer

from pytasks import ClusterError, File
from pytasks._transport.nodes import Nodes
from pytasks._values import buffers as _buffers, files


class BuffersTest(unittest.TestCase):
    def setUp(self):
        self.server = Server()
        self.addCleanup(self.server.close)
        self.nodes = Nodes([self.server.url])
        patch = unittest.mock.patch("pytasks._transport.backoff.Backoff.pause")
        patch.start()
        self.addCleanup(patch.stop)

    def test_parts_of_any_format(self):
        numbers = array.array("d", [1.5, 2.5])
        file = File._of_buffers([b"ab", b"", numbers, memoryview(numbers), array.array("i")], "x")
        want = b"ab" + 2 * numbers.tobytes()
        file._buffer()[2] = 1
        self.assertEqual((file.size, bytes(file._buffer()), file.read_bytes()), (len(want), want, want))

    @unittest.mock.patch("pytasks._transport.transfer.has", return_value=False)
    def test_sent_once_and_unchanged(self, _):
        self.server.answers = [answer({"$file": hashlib.sha256(b"abc").hexdigest()})] * 2
        file = File._of_buffers([b"a", b"bc"], "x")
        self.assertEqual(self.nodes.upload(file), self.nodes.upload(file))
        self.assertEqual(self.server.asked, ["POST /files?name=x"])
        with self.assertRaisesRegex(ValueError, "changed while it was sent"):
            self.nodes.upload(File._of_buffers([b"abd"], "x"))

    def test_download_is_checked(self):
        for size in 10, _buffers.HUGE_PAGE + 10:
            content = os.urandom(size)
            file = files.from_json({"$file": hashlib.sha256(content).hexdigest(), "size": size})
            file._source = self.nodes, None
            wrong = [answer(content[:5], BREAK), answer(content[:5]), answer(content + b"x"), answer(bytes(size))]
            self.server.answers = [*wrong, answer(content)]
            self.assertEqual(file._buffer(), content)
            self.server.answers = [*wrong, *wrong]
            self.assertRaisesRegex(ClusterError, "did not arrive", file._buffer)

    def test_more_buffers_than_mappings(self):
        content = os.urandom(_buffers.SMALLEST_MAPPING)
        with tempfile.TemporaryDirectory() as folder, unittest.mock.patch("pytasks._values.buffers.MAX_MAPPINGS", 2):
            with open(folder + "/data", "wb") as out:
                out.write(content)
            buffers = [File(folder + "/data")._buffer() for _ in range(4)]
            self.assertEqual([type(buffer.obj).__name__ for buffer in buffers], ["mmap"] * 2 + ["bytearray"] * 2)
            for buffer in buffers:
                self.assertEqual(bytes(buffer), content)
                buffer[:4] = b"mine"
            self.assertEqual(File(folder + "/data").read_bytes(), content)


if __name__ == "__main__":
    unittest.main()
