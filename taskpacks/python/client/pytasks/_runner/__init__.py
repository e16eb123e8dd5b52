"""The modules of the worker, with which pytasks.testing converts arguments, results and errors as a node does.

Their source is taskpacks/python/runner. Wheels have copies in this folder; a checkout uses the originals."""

import os

_source = os.path.join(os.path.dirname(os.path.dirname(os.path.dirname(__path__[0]))), "runner")
if os.path.isdir(__path__[0]) and not os.path.exists(os.path.join(__path__[0], "worker.py")):
    __path__.append(_source)
