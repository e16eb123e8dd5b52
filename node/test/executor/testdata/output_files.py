"""What the cluster keeps of the files that calls write. The quota for uploads is 8 MiB."""

import gc
import os
import pathlib
import tempfile
import time
import unittest
import uuid

import pytasks

LARGE = 2 << 20


def write(name, size):
    pathlib.Path(name).write_bytes(pathlib.Path("input").read_bytes() + os.urandom(size - 5))


def write_little(name):
    write(name, 100)


class OutputFiles(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(folder.name)
        pathlib.Path("input").write_text("input")
        self.tag = uuid.uuid4().hex

    def pool(self, **options):
        return pytasks.Executor(1, folder=".", tags=[self.tag], **options)

    def tasks(self):
        return [task.info() for task in pytasks.cluster.tasks(tag=self.tag)]

    def test_an_unnamed_pool_deletes_large_outputs(self):
        with self.pool(where={"at": "invited"}) as pool:
            pool.submit(write_little, "small").result()
            pool.submit(write, "large", LARGE).result()
        self.assertEqual([os.path.getsize(name) for name in ("small", "large")], [100, LARGE])
        del pool
        gc.collect()
        end = time.monotonic() + 20
        while all("changes" in task for task in self.tasks()) and time.monotonic() < end:
            time.sleep(0.02)
        kept = {task["type"].rpartition(".")[2]: "changes" in task for task in self.tasks()}
        self.assertEqual(kept, {"write_little": True, "write": False})

    def test_outputs_that_stay_take_none_of_the_quota(self):
        with self.pool(run=self.tag) as pool:
            for number in range(6):
                pool.submit(write, "%d.out" % number, LARGE).result()
                os.remove("%d.out" % number)
            self.assertEqual(pool.submit(len, os.urandom(3 * LARGE)).result(), 3 * LARGE)
            pathlib.Path("more").write_bytes(os.urandom(2 * LARGE))
            self.assertEqual(pool.submit(os.path.getsize, "more").result(), 2 * LARGE)
        tasks = [task for task in self.tasks() if "changes" in task]
        self.assertGreater(sum(file.size for task in tasks for file in task["changes"]), 6 * LARGE)
        for task in tasks:
            pytasks.cluster._queue.nodes.request("DELETE", "/task/" + task["id"])


if __name__ == "__main__":
    unittest.main()
