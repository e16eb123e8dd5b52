"""Makes calls from the cells of a notebook. results.py has the right results."""

from IPython.core.interactiveshell import InteractiveShell

import leave

CELLS = [
    "import pytasks\nSIZES = [1, 2]",
    "class Box:\n    def __init__(self, side):\n        self.volume = side ** 3",
    "def volume(side):\n    return Box(side).volume + sum(SIZES)",
    "remote_volume = pytasks.task(volume)\nSIZES.append(3)",
    """cases = [
        ("notebook task", 1, lambda options: remote_volume.options(**options).submit(2)),
        ("notebook executor", 1, lambda options: pytasks.Executor(1, **options).submit(volume, 3)),
    ]""",
]

shell = InteractiveShell.instance()
for cell in CELLS:
    shell.run_cell(cell, store_history=True).raise_error()
leave.main(shell.user_ns["cases"])
