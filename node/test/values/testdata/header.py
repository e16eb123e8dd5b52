# /// script
# [tool.pytasks]
# exact = true
# ///
from pytasks import task


@task
def echo(value):
    return value
