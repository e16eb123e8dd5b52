"""Runs a Celery application on the cluster. Importing this module adds the scheme pytasks:// to Celery:

    import pytasks.celery
    app = Celery("shop", broker="pytasks://", backend="pytasks://")

DECISIONS.md in this folder explains how messages and results become tasks."""

import importlib.util

if importlib.util.find_spec("celery") is None:
    raise ModuleNotFoundError("pytasks.celery needs Celery: add celery to the project's dependencies", name="celery")

from . import _control, _internals, _url

_internals.register(_url.SCHEMES, __name__ + "._transport:Transport", __name__ + "._backend:Backend")
_control.install()
