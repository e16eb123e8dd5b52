"""Makes the tests, and the programs that they start, use the client in this checkout."""

import os
import signal
import sys
from pathlib import Path

CLIENT = str(Path(__file__).resolve().parents[1])

sys.dont_write_bytecode = True  # some tests import a module, edit it and compare its folder
sys.path.insert(0, CLIENT)
os.environ["PYTHONPATH"] = CLIENT
os.environ["PYTASKS_CONTEXT"] = "none"  # no test may use the developer's current cluster
signal.signal(signal.SIGINT, signal.default_int_handler)  # a script's background jobs ignore it, but tests send it
