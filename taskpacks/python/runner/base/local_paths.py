"""Lets tasks import from PYTHONPATH and from `pip install --user`. Their Python runs with -I, which ignores both.
Only the node of `pytasks dev FILE` or pytasks.local() passes these variables on, with a prefix."""

import os
import site
import sys


def add_paths() -> None:
    """Adds the folders to sys.path, where Python would have put them."""
    for name in ("PYTHONPATH", "PYTHONUSERBASE"):  # also for the programs that tasks start
        if "_PYTASKS_" + name in os.environ:
            os.environ[name] = os.environ.pop("_PYTASKS_" + name)
    if os.environ.get("PYTHONUSERBASE"):
        known = len(sys.path)
        site.USER_BASE = site.USER_SITE = None  # Python has computed them without the variable
        site.addsitedir(site.getusersitepackages())
        if sys.prefix == sys.base_prefix:  # the packages of a virtual environment come first
            place = next((at for at, path in enumerate(sys.path) if path.endswith("-packages")), known)
            sys.path[place:] = sys.path[known:] + sys.path[place:known]
    sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
