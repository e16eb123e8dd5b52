"""Lets tasks import from PYTHONPATH and from `pip install --user`. Their Python runs with -I, which ignores both.
They have these variables only if the node passes them on, as that of pytasks.local() does."""

import os
import site
import sys


def add_paths() -> None:
    """Adds the folders to sys.path, where Python would have put them."""
    if os.environ.get("PYTHONUSERBASE"):
        known = len(sys.path)
        site.addsitedir(site.getusersitepackages())
        if sys.prefix == sys.base_prefix:  # the packages of a virtual environment come first
            place = next((at for at, path in enumerate(sys.path) if path.endswith("-packages")), known)
            sys.path[place:] = sys.path[known:] + sys.path[place:known]
    sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
