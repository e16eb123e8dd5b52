from pytasks import task


@task(cache=True, version=1)
def upper():
    return [float("inf")]
