"""Runs a Celery application on the cluster. Importing this module adds the scheme pytasks:// to Celery:

    import pytasks.celery
    app = Celery("shop", broker="pytasks://", backend="pytasks://")

An application that cannot be edited imports it through Celery's variable CELERY_LOADER=pytasks.celery:Loader.

DECISIONS.md in this folder explains how messages and results become tasks."""

try:
    __import__("celery")
except ModuleNotFoundError as err:
    if err.name != "celery":
        raise
    raise ModuleNotFoundError("pytasks.celery needs Celery: add celery to the dependencies of the project") from None

from celery.loaders.app import AppLoader as Loader  # type: ignore[import]

from . import _client, _control, _internals

__all__ = ["Loader"]

_internals.register(_client.SCHEMES, __name__ + "._transport:Transport", __name__ + "._backend:Backend")
_control.install()
