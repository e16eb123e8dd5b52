import os
import pathlib

import sentry_sdk
from django.db.backends.sqlite3.base import Database, DatabaseWrapper

SECRET_KEY = "test"
DATABASES = {
    alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": os.path.expanduser("~/db"), "CONN_MAX_AGE": age}
    for alias, age in {"default": 0, "kept": None}.items()
}


def is_usable(self):
    """Does what the backends for servers do."""
    try:
        return bool(self.connection.execute("select 1"))
    except Database.Error:
        return False


DatabaseWrapper.is_usable = is_usable
sentry_sdk.init(pathlib.Path(__file__).with_name("dsn.txt").read_text(), traces_sample_rate=1.0)
