"""Runs at the start of each program of these tests."""

import argparse
import os
import sys

# On Python 3.14, argparse refuses the help text of Hydra 1.3's --shell-completion, so no @hydra.main starts.
argparse.ArgumentParser._check_help = lambda self, action: None

for name in os.environ.get("HIDDEN_MODULES", "").split():
    sys.modules[name] = None
