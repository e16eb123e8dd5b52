"""Django in the processes that run tasks.

A pack with `django = "shop.settings"` under [tool.pytasks] needs nothing from this module. Other packs call setup
before they import their models. Database connections are handled in every pack that has imported Django."""

from __future__ import annotations

import os

__all__ = ["setup"]

VARIABLE = "DJANGO_SETTINGS_MODULE"


def setup(settings_module: str = "") -> None:
    """Loads Django's settings and applications, unless the program has done that. As in manage.py, the environment
    variable DJANGO_SETTINGS_MODULE wins over settings_module, such as "shop.settings"."""
    if not isinstance(settings_module, str) or "/" in settings_module or settings_module.endswith(".py"):
        raise ValueError('%r is not the name of a settings module: write it like "shop.settings"' % (settings_module,))
    try:
        import django  # type: ignore[import]
    except ModuleNotFoundError as err:
        if err.name != "django":
            raise
        raise ModuleNotFoundError("Django is not installed: add it to the dependencies", name="django") from None
    from django.apps import apps  # type: ignore[import]
    from django.conf import settings  # type: ignore[import]

    if settings_module and not os.environ.get(VARIABLE):
        os.environ[VARIABLE] = settings_module
    if not settings.configured and not os.environ.get(VARIABLE):
        raise ValueError('Django needs its settings: pass a module such as "shop.settings", or set ' + VARIABLE)
    if not apps.ready and not apps.loading:
        django.setup()
