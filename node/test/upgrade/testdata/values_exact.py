# /// script
# [tool.pytasks]
# exact = true
# ///
from pytasks import task


@task
def exact(value):
    return value
