"""Uses Executor, Pool, joblib and a notebook as programs written for release 0.3.0 do, and checks the answers."""

import warnings

import pytasks
import work
from work import Account, Overdrawn, Pair

NOTEBOOK_CALL = 'result = pytasks.task(double, timeout="90s", cache=True, retry_on=[OSError, "crash"]).remote(4)'


def check(got, want):
    assert got == want, "got %.300r, want %.300r" % (got, want)


def in_notebook():
    from IPython.core.interactiveshell import InteractiveShell  # at the top, it would cost each worker a second

    shell = InteractiveShell.instance()
    for cell in "import pytasks", "def double(x):\n    return 2 * x", NOTEBOOK_CALL:
        shell.run_cell(cell, store_history=True).raise_error()
    return shell.user_ns["result"]


def main():
    import joblib  # likewise
    import numpy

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
        failed = pytasks.TaskFailed({"id": "first", "reason": "timeout"})
        check(pool.submit(work.cut, [failed], 0).result()[0].reason, "timeout")
    with pytasks.Pool(2) as pool:
        check(pool.starmap(Pair, [(1, 2), (3, 4)]), [Pair(1, 2), Pair(3, 4)])
        check(list(pool.imap(work.scale, [1, 2, 3], chunksize=2)), [10, 20, 30])
        check(pool.apply_async(work.explain, [Overdrawn("bob", 4)]).get(), "bob lacks 4, 4")
    with pytasks.joblib_backend():
        check(joblib.Parallel(n_jobs=2)(joblib.delayed(work.scale)(x) for x in range(3)), [0, 10, 20])
    check(in_notebook(), 8)


if __name__ == "__main__":
    main()
