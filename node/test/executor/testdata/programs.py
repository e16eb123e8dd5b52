"""Whole programs: how they end, and where else they can run."""

import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
import uuid

import pytasks

HEAD = "import sys, time, pytasks\n\ndef square(x):\n    return x * x\n\n"


class ProgramTest(unittest.TestCase):
    def start(self, code, *args):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        with open(os.path.join(folder.name, "job.py"), "w") as file:
            file.write(HEAD + code)
        return subprocess.Popen(
            [sys.executable, "-B", "job.py", *args], cwd=folder.name, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            text=True,
        )

    def check(self, code, want):
        out, err = self.start(code).communicate()
        self.assertEqual((out, err), (want, ""), err)

    def test_the_end_waits_for_calls_that_were_not_sent_yet(self):
        self.check("pytasks.Executor(1).map(print, range(5))", "0\n1\n2\n3\n4\n")

    def test_ctrl_c_cancels_the_tasks(self):
        programs = (
            "with pool:\n    list(pool.map(time.sleep, [600] * 9))",
            "with pool:\n    pool.map(time.sleep, [600] * 9)",
            "list(pool.map(time.sleep, [600] * 9))",
            "pool.map(time.sleep, [600] * 9)",
        )
        for code in programs:
            tag = uuid.uuid4().hex
            child = self.start("pool = pytasks.Executor(2, tags=sys.argv[1:])\n" + code, tag)
            while [task.status for task in pytasks.cluster.tasks(tag=tag)] != ["STARTED"] * 2:
                self.assertIsNone(child.poll(), code)
                time.sleep(0.02)
            child.send_signal(signal.SIGINT)
            self.assertIn("KeyboardInterrupt", child.communicate()[1])
            self.assertEqual([task.status for task in pytasks.cluster.tasks(tag=tag)], ["REVOKED"] * 2, code)

    def test_inside_a_task(self):
        self.check("""
@pytasks.task(cpu=8)
def total(count: int) -> int:
    with pytasks.Executor() as pool:
        return sum(pool.map(square, range(count)))

if __name__ == "__main__":
    print(total.remote(4))
""", "14\n")

    def test_without_a_file(self):
        code = HEAD + "FACTOR = 2\nclass Box: pass\ndef f(x):\n    return Box(), square(x) * FACTOR\n"
        code += "box, result = pytasks.Executor().submit(f, 3).result()\nprint(type(box) is Box, result)"
        self.assertEqual(subprocess.check_output([sys.executable, "-B", "-c", code], text=True), "True 18\n")

    def test_a_refused_call_that_nobody_waits_for(self):
        _, err = self.start("pytasks.Executor(priority=77).submit(print)").communicate()
        self.assertRegex(err, "a call of print was not submitted: .*priority")

    def test_local(self):
        self.check("""
if __name__ == "__main__":
    with pytasks.local(), pytasks.Executor() as pool:
        print(list(pool.map(square, range(4))))
""", "[0, 1, 4, 9]\n")

    def test_no_cluster_fails_all_calls_at_once(self):
        self.check("""
if __name__ == "__main__":
    pool = pytasks.Executor(1)
    with pytasks.local():
        pool.submit(square, 1).result()
    futures = [pool.submit(square, n) for n in range(100)]
    print({type(future.exception()).__name__ for future in futures})
""", "{'ClusterError'}\n")


if __name__ == "__main__":
    unittest.main()
