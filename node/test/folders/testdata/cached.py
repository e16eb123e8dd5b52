"""Of two equal calls with the cache, RUNS run."""

import json
import os
import subprocess
import unittest

from support import Case


class Cached(Case):
    def test_only_a_version_always_gets_the_result(self):
        lines = self.story("""
            @pytasks.task(cache=True)
            def plain(): return os.urandom(6).hex()

            @pytasks.task(cache=True, version=1)
            def with_version(): return os.urandom(6).hex()
        """, """
            for function in plain, with_version:
                print(len({function.remote(), function.remote()}))
        """)
        self.assertEqual(lines, [os.environ["RUNS"], "1"], self.errors)

    def test_version_in_a_manifest(self):
        draw = {"argv": ["od", "-An", "-N6", "/dev/urandom"], "output": "text", "cache": True}
        tasks = {"plain": draw, "with_version": {**draw, "version": 1}}
        self.write({"tools/package.json": json.dumps({"kind": "command", "tasks": tasks})})

        def run(*words):
            return subprocess.check_output([os.environ["PROGRAM"], *words], cwd=self.folder, stderr=subprocess.DEVNULL)

        run("pack", "install", "tools")
        counts = [len({run("call", "tools.main." + name, "--wait") for _ in range(2)}) for name in tasks]
        self.assertEqual(counts, [int(os.environ["RUNS"]), 1])


class Subtasks(Case):
    def test_only_the_parent_is_in_doubt(self):
        lines = self.story("""
            @pytasks.task(cache=True, where={"place": "closed"})
            def alone(): return os.urandom(6).hex()

            @pytasks.task
            def child(): return os.urandom(6).hex()

            @pytasks.task(cache=True, where={"place": "closed"})
            def parent(): return child.remote()
        """, """
            for function in parent, alone:
                print(len({function.remote(), function.remote()}))
        """)
        self.assertEqual(lines, [os.environ["RUNS"], "1"], self.errors)


if __name__ == "__main__":
    unittest.main()
