# /// script
# dependencies = ["markupsafe"]
# [tool.pytasks]
# include = ["wheels/*"]
# ///
"""A script that needs a C extension from a wheel."""

from markupsafe import _speedups, escape

from pytasks import task


@task
def html(text: str) -> str:
    return "%s from %s" % (escape(text), _speedups.__file__)
