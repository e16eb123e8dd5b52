import units

from pytasks import task


@task
def inches(feet: int) -> int:
    return feet * units.INCHES
