"""Programs that use a library at their top level neither hang nor repeat random numbers."""
import unittest

from programs import Case


class Library(Case):
    def check(self, top, draw, shared, cpu=1):
        self.check_differ(self.run_program(top, "return " + draw, "results = in_pools(4, cpu=%d)" % cpu))
        self.check_shared(shared)


class Libraries(Library):
    def test_numpy_pandas_and_matplotlib(self):
        self.check("""
            import matplotlib.pyplot, numpy, pandas
            numpy.ones((300, 300)) @ numpy.ones((300, 300))
            sys.rng = numpy.random.default_rng(0)
            sys.table = pandas.DataFrame({"x": sys.rng.random(1000)})
        """, "list((sys.table.sample(5).x @ numpy.ones((5, 300)))[:2])", "script", cpu=2)

    def test_generator_of_numpy(self):
        top = "import numpy\nsys.rng = numpy.random.default_rng(%s)\n"
        self.check(top % "", "sys.rng.random()", "script")
        self.check(top % "", "sys.rng.spawn(1)[0].random()", "script")
        self.check(top % "" + "sys.rng.random()", "sys.rng.random()", "libraries")
        self.assertEqual(len(set(self.run_program(top % (1 << 127), "return sys.rng.random()"))), 1)

    def test_pyarrow(self):
        self.check("import pyarrow.compute\npyarrow.compute.random(1)", "pyarrow.compute.random(1).to_pylist()",
                   "libraries")

    def test_polars(self):
        self.check("""
            import polars
            sys.table = polars.DataFrame({"x": range(100_000)}).sort("x").sample(50_000)
        """, "polars.DataFrame({'x': range(100_000)}).sort('x').sample(3)['x'].to_list()", "libraries", cpu=2)

    def test_duckdb(self):
        self.check("import duckdb\nduckdb.sql('select random()').fetchall()",
                   "duckdb.sql('select random()').fetchall()", "libraries")

    def test_scikit_learn(self):
        source = """
            import numpy
            from sklearn.cluster import KMeans
            def fit():
                return KMeans(3, n_init=1).fit(numpy.random.rand(5000, 4)).inertia_
            fit()
        """
        self.check(source, "fit()", "script")
        self.check(source, "fit()", "libraries", cpu=2)

    def test_numba(self):
        source = """
            import numba, numpy
            @numba.njit(parallel=%s)
            def draw():
                total = 0.0
                for _ in numba.prange(100):
                    total += numpy.random.random()
                return total
            draw()
        """
        self.check(source % False, "draw()", "script")
        self.check(source % True, "draw()", "libraries")


class PyTorch(Library):
    TRAIN = """
        import torch
        def train():
            model = torch.nn.Linear(300, 300)
            loss = model(torch.rand(300, 300)).sum()
            loss.backward()
            return loss.item()
        train()
    """

    def test_one_thread(self):
        self.check(self.TRAIN, "train()", "script")

    def test_threads(self):
        self.check(self.TRAIN, "train()", "libraries", cpu=2)


if __name__ == "__main__":
    unittest.main()
