"""Has a task outside the installed apps. No other module imports it."""

from django.tasks import task


@task
def join(separator, /, *parts):
    return separator.join(parts)
