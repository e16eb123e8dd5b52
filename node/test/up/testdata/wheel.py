"""wheel.py FOLDER PLATFORM NODES: writes the wheel of a platform, in which only the programs for NODES are real."""
import pathlib
import shutil
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[4] / "deploy/python"))
import pytasks_binary  # noqa: E402
import pytasks_build  # noqa: E402

folder, platform, *nodes = sys.argv[1:]
with tempfile.TemporaryDirectory() as programs:
    def program(target):
        return pathlib.Path(programs, pytasks_binary.name_of(target))

    all_nodes, pytasks_binary.NODES = pytasks_binary.NODES, nodes  # each takes minutes to compile
    runs = "linux/amd64" if platform.startswith("darwin") else platform  # no program for a Mac can run here
    pytasks_build.main("programs", programs, runs)
    if runs != platform:
        shutil.copy(program(runs), program(platform))
        pytasks_binary.oldest_macos = lambda _: 12
    for node in all_nodes:
        program(node).touch()
    pytasks_binary.NODES = all_nodes
    pytasks_build.main("wheel", folder, platform, programs)
