from pytasks import task


@task
def echo(value):
    return value


@task(exact=False)
def converted():
    return 1, 2


@task
def relay():
    return echo.remote({1: b"a"})
