"""Ray and HyperQueue, each with all its servers. They run in caller.py, in a network that has only loopback."""

from __future__ import annotations

import os
import sys
import time
from importlib import import_module
from pathlib import Path
from typing import Any, Callable

from rows import CPUS

RAYLETS = 3
RAY_STORE = 1_200_000_000  # bytes for each raylet; with the default of 150 MB, the row results would spill to disk
RAY_VARIABLES = {
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_USAGE_STATS_REPORT_URL": "none",  # Ray still sends one report to say that it is off; this is no address
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # on Linux too, this keeps Ray from looking for a public address
}


def check_isolated() -> None:
    """These systems listen on all addresses, and Ray contacts other hosts unless it is stopped."""
    links = [name for name, state in import_module("psutil").net_if_stats().items() if state.isup]
    if links != ["lo"]:
        sys.exit(f"this system needs a network with only loopback, not {', '.join(links)}: start it with compare.py")


class Ray:
    """Raylets that divide the CPUs as our nodes do. The first also has the head, and serves this program."""

    def __init__(self) -> None:
        check_isolated()
        os.environ.update(RAY_VARIABLES, RAY_TMPDIR=str(Path.home()))
        (Path.home() / "ray_bootstrap_config.yaml").write_text("{}")  # or Ray probes which cloud it is in
        self.ray = import_module("ray")
        accelerators = import_module("ray._private.accelerators").get_all_accelerator_resource_names()
        self.cluster = import_module("ray.cluster_utils").Cluster()
        for _ in range(RAYLETS):
            self.cluster.add_node(
                num_cpus=max(1, CPUS // RAYLETS), node_ip_address="127.0.0.1", include_dashboard=False,
                object_store_memory=RAY_STORE,
                num_gpus=0, resources={name: 0 for name in accelerators if name != "GPU"})  # a number ends the probing
        self.ray.init(self.cluster.address, log_to_driver=False)
        self.functions: dict[object, Any] = {}

    def submitter(self, function: Callable[[int], int]) -> Any:
        if function not in self.functions:
            self.functions[function] = self.ray.remote(function)
        return self.functions[function].remote

    def gather(self, futures: list[Any]) -> Any:
        return self.ray.get(futures)


class HyperQueue:
    """A server and one worker. Each call starts a Python, and has no result, so it writes one to a file."""

    def __init__(self) -> None:
        check_isolated()
        local, tasks = import_module("hyperqueue.cluster"), import_module("hyperqueue.task.function")
        self.cluster = local.LocalCluster(str(Path.home() / "hyperqueue"), local.WorkerConfig(CPUS))
        self.client = self.cluster.client(python_env=tasks.PythonEnv(sys.executable))
        self.calls = 0

    def submitter(self, function: Callable[[int], int]) -> Any:
        return lambda x: (function, x)  # gather sends them as one job

    def gather(self, calls: list[Any]) -> Any:
        job, save = import_module("hyperqueue").Job(), import_module("bench_work").save
        files = [os.path.abspath(f"result-{self.calls + i}") for i in range(len(calls))]
        self.calls += len(calls)
        for file, call in zip(files, calls):
            job.function(save, args=(file, *call), stdout=None, stderr=None)
        self.client.submit(job)
        for file in files:
            while not os.path.exists(file):  # its own way of waiting looks only once a second
                time.sleep(0.001)
        return [int(Path(file).read_text()) for file in files]
