from pytasks import task


@task
def triple(x: int) -> int:
    return 3 * x
