"""What editors and type checkers know about the tasks in the cluster. The package that a node serves
has a version of this file that lists them, and "python -m pytasks stubs" gets the current one."""

import datetime
from typing import Any, Dict, Iterable, List, Literal, Mapping, Optional, TypedDict, Union

from ._typed import Future, Later, Remote
from ._values.files import File

class Tasks: ...
