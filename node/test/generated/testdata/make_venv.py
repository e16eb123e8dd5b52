"""Makes a virtual environment that also sees the packages of this Python, and prints their folder."""

import pathlib
import sys
import sysconfig
import venv

venv.create(sys.argv[1], symlinks=True)
packages, = pathlib.Path(sys.argv[1]).glob("lib/python*/site-packages")
(packages / "libraries.pth").write_text(sysconfig.get_path("purelib") + "\n")
print(sysconfig.get_path("purelib"), end="")
