"""The node of these tests has no sandbox, so it cannot mount a folder, and workers translate its path."""

import os
import unittest

from test_folders import FolderTest

# The node is on this machine, so a path that has not been translated would work, too.
IS_MOVED = """
    def is_moved(*paths):
        return [os.path.dirname(path) == os.getcwd() for path in paths]

    def are_moved(paths):
        return is_moved(*paths)
"""


class Moved(FolderTest):
    def test_the_first_call(self):
        for option, files in ('folder="."', {}), ("", {"pyproject.toml": '[tool.pytasks]\nfolder = "."\n'}):
            self.job("""
                pool = pytasks.Executor(%s)
                print(pool.submit(is_moved, Path("a").resolve()).result())
                print(pool.submit(eval, "len(__import__('os').getcwd())").result() > len(os.getcwd()))
            """ % option, IS_MOVED, files)
            self.assertEqual(self.quiet("job.py"), "[True]\nTrue")

    def test_the_result_of_another_call(self):
        self.job("""
            pool = pytasks.Executor(folder=".")
            print(pool.submit(is_moved, pool.submit(os.path.abspath, "a")).result())
        """, IS_MOVED)
        self.assertEqual(self.quiet("job.py"), "[True]")

    def test_arrays(self):
        self.job("""
            pool, path = pytasks.Executor(folder="."), os.path.abspath("a")
            print(pool.submit(is_moved, *numpy.array(["a", path])).result())
            print(pool.submit(are_moved, numpy.array([path, "a", path])[::2]).result())
            print(pool.submit(are_moved, pandas.Series([path], dtype="string[pyarrow]")).result())
            print([list(paths) == [path] for paths in pool.submit(listed).result()])
            pool.submit(opaque).result()
        """, IS_MOVED + """
    import numpy, pandas

    def listed():
        return numpy.array([os.path.abspath("a")]), pandas.Series([os.path.abspath("a")], dtype="string[pyarrow]")

    def opaque():
        return bytearray(os.getcwdb())
        """)
        output, warnings = self.python("job.py")
        self.assertEqual(output, "[False, True]\n[True, True]\n[True]\n[True, True]")
        self.assertEqual(warnings.count("RuntimeWarning: "), 1, warnings)
        self.assertIn("a result of opaque has paths of a node", warnings)

    def test_paths_from_the_home_folder(self):
        self.job("""
            path = os.path.abspath("a")
            for got in look.options(folder=".").remote(path), pytasks.Pool(folder=".").apply(look, [path]):
                print(list(got) == [True, "first", path])
        """, """
            A = os.path.expanduser("~/%s/a")

            @task
            def look(path):
                own = Path.home() / "%s/a"
                return path == A, own.read_text(), str(own)
        """ % ((os.path.basename(self.folder),) * 2))
        output, _ = self.python("job.py", HOME=os.path.dirname(self.folder), XDG_CACHE_HOME=self.folder + "/.cache")
        self.assertEqual(output, "True\nTrue")


class Caches(FolderTest):
    def test_a_memory_of_joblib(self):
        self.write({"job.py": """
            import glob, time, joblib, pytasks
            memory = joblib.Memory("cache", verbose=0)

            @memory.cache
            def stamp():
                time.sleep(1)
                return time.time()

            def call(_):
                return stamp()

            pool = pytasks.Pool(2, folder=".")
            first = pool.map(call, range(2), 1)
            print(pool.apply(call, [0]) in first, glob.glob("**/*.conflict-*", recursive=True))
        """})
        self.assertEqual(self.quiet("job.py"), "True []")

    def test_the_program_shares_its_memory(self):
        for guard in "True", '__name__ == "__main__"':
            self.write({"job.py": """
                import os, joblib, pytasks
                memory = joblib.Memory("cache", verbose=0)

                @memory.cache
                def draw(n):
                    return os.urandom(8)  # joblib also compares comments

                def call(n):
                    return draw(n)

                if %s:
                    pool = pytasks.Pool(2, folder=".")
                    first = draw(1)
                    print(pool.apply(call, [1]) == first, pool.apply(call, [2]) == draw(2), end=" ")
                    draw.clear(warn=False)
                    print(pool.apply(call, [1]) != first)
            """ % guard})
            self.assertEqual(self.quiet("job.py"), "True True True")


if __name__ == "__main__":
    unittest.main()
