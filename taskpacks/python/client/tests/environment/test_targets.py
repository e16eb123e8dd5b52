"""What the client fetches for the platforms that a cluster reports."""

import pytest

from pytasks._environment.fetch.builds import Build
from pytasks._environment.fetch.target import groups_of
from pytasks._environment.fetch.uv import UV


class NoPackages:
    parts, packages = [], {}


@pytest.mark.parametrize("nodes, want", [
    ([{}], ""),
    ([{"gpus": True, "cuda": "13.2"}, {}], "13.2"),
    ([{"gpus": True, "cuda": cuda} for cuda in ("12.10", "12.4", "13.0")], "12.4"),
    ([{"gpus": True, "cuda": "13.2"}, {"gpus": True}], "12.9"),  # a node of 0.5.0
    ([{"gpus": True}, {"gpus": True, "cuda": "11.8"}], "11.8"),
    ([{"gpus": True, "cuda": "12.x"}], "12.9"),
])
def test_conda_solves_for_the_oldest_driver(nodes, want):
    (target, group), = groups_of({"name": "linux/amd64", "libc": "2.36", **node} for node in nodes).items()
    build = Build(NoPackages(), UV(".", True, print), target, group.cuda)
    assert build.solver.variables["CONDA_OVERRIDE_CUDA"] == want
