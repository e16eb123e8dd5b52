"""client_tests.py [quick]: runs those tests of the Python client that do not need Unix, with the installed client."""
import os
import pathlib
import runpy
import subprocess
import sys
import unittest

TESTS = pathlib.Path(__file__).resolve().parents[4] / "taskpacks/python/client/tests"
QUICK = ["test_client.py", "test_exceptions.py", "test_order.py", "test_settings.py", "test_workflows.py",
         "executor/test_window.py", "transport/test_sending.py"]
OTHERS = ["test_annotations.py", "test_calls.py", "test_scripts.py", "test_stored.py", "executor/test_engine.py",
          "values/test_transfers.py"]
NOT_ON_WINDOWS = {
    "test_fork", "test_without_fork", "test_exit_of_child", "test_child_leaves_loops",  # they need fork
    "test_passwords", "test_password_file",  # they open a NamedTemporaryFile twice
    "test_environment", "test_local_token_of_a_node_that_starts",  # they need the token of a node on the same machine
    "test_gathers",  # under Wine, the calls come too slowly to be sent together
}
LEFT_OUT = NOT_ON_WINDOWS if sys.platform == "win32" else set()


def run(file):
    names = unittest.TestLoader.getTestCaseNames
    unittest.TestLoader.getTestCaseNames = lambda *args: [name for name in names(*args) if name not in LEFT_OUT]
    os.chdir(file.parent)
    sys.argv, sys.path[0] = [file.name], str(file.parent)
    runpy.run_path(str(file), run_name="__main__")


if sys.argv[1:] in ([], ["quick"]):
    files = QUICK if sys.argv[1:] else QUICK + OTHERS
    failed = [file for file in files if subprocess.run([sys.executable, __file__, file]).returncode]
    print("%d files, failed: %s" % (len(files), failed))
    sys.exit(bool(failed))
run(TESTS / sys.argv[1])
