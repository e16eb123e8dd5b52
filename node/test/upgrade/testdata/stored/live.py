"""Uses Executor, Pool and joblib as programs written for release 0.3.0 do, and checks the answers."""

import warnings

import joblib
import numpy

import pytasks
import work
from work import Account, Overdrawn, Pair


def check(got, want):
    assert got == want, "got %.300r, want %.300r" % (got, want)


def main():
    warnings.simplefilter("error", RuntimeWarning)
    work.RATE = 10
    ann, large = Account("ann", 5), "0123456789" * 30_000
    with pytasks.Executor(2, initializer=work.start, initargs=[2]) as pool:
        check(list(pool.map(work.scale, range(50))), list(range(2, 502, 10)))
        check(list(pool.map(Account.plus, [ann, ann], [1, 2], chunksize=2)), [Account("ann", 6), Account("ann", 7)])
        check(pool.submit(lambda f: work.adder(f(10)), work.adder(1)).result()(100), 111)
        check(list(pool.map(work.cut, [large] * 3, range(3))), [large, large[1:], large[2:]])
        check(pool.submit(numpy.negative, numpy.ones(50_000)).result().sum(), -50_000)
        error = pool.submit(work.withdraw, ann, 8).exception()
        check((type(error), str(error), error.amount), (Overdrawn, "ann lacks 3", 3))
    with pytasks.Pool(2) as pool:
        check(pool.starmap(Pair, [(1, 2), (3, 4)]), [Pair(1, 2), Pair(3, 4)])
        check(list(pool.imap(work.scale, [1, 2, 3], chunksize=2)), [10, 20, 30])
        check(pool.apply_async(work.explain, [Overdrawn("bob", 4)]).get(), "bob lacks 4, 4")
    with pytasks.joblib_backend():
        check(joblib.Parallel(n_jobs=2)(joblib.delayed(work.scale)(x) for x in range(3)), [0, 10, 20])


if __name__ == "__main__":
    main()
