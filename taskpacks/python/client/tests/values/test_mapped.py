"""A worker uses the mapping of a value again, but a call never sees what another one has written."""

import mmap
import os
import tempfile
import unittest
import unittest.mock
import weakref

from pytasks._values import buffers, files


class MappedTest(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.addCleanup(buffers.kept.clear)
        self.content, self.path = os.urandom(buffers.SMALLEST_MAPPING + 1), folder.name + "/value"
        self.write()

    def write(self):
        with open(self.path, "wb") as out:
            out.write(self.content)

    def argument(self):
        return files.from_json({"$file": "0" * 64, "path": self.path})._buffer()

    def test_stays_for_one_call(self):
        first = weakref.ref(self.argument().obj)
        buffers.end_call()
        self.assertEqual(self.argument().obj is first(), os.path.exists("/proc/self/pagemap"))
        buffers.end_call()
        buffers.end_call()
        self.assertIsNone(first())

    def test_changes_are_not_seen(self):
        for index in 0, 3 * mmap.PAGESIZE, -1:
            self.argument()[index] ^= 1
            self.assertEqual(self.argument(), self.content)
        self.argument()[-1] ^= 1
        buffers.end_call()
        self.assertEqual(buffers.kept, [])

    def test_not_while_it_is_used(self):
        held = [self.argument(), self.argument().obj]
        buffers.end_call()
        self.argument()[0] ^= 1
        self.assertEqual([bytes(old) for old in held], [self.content] * 2)

    def test_another_file_with_the_same_name(self):
        self.argument()
        os.remove(self.path)
        self.content = self.content[::-1]
        self.write()
        self.assertEqual(self.argument(), self.content)

    def test_kernel_that_reports_nothing(self):
        self.argument()[-1] ^= 1
        with unittest.mock.patch("os.pread", lambda _, size, __: bytes(size)):
            self.assertEqual(self.argument(), self.content)

    def test_limit(self):
        held = [self.argument() for _ in range(2 * buffers.MAX_KEPT)]
        self.assertEqual([old.mapping for old in buffers.kept], [view.obj for view in held[buffers.MAX_KEPT:]])


if __name__ == "__main__":
    unittest.main()
