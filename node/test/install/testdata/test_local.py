"""PYTASKS_ADDR names a cluster that must get no request."""

import concurrent.futures
import os
import signal
import socket
import subprocess
import sys
import threading
import urllib.error
import urllib.request

import pytest

import pytasks
from work import double, node_process, sleep


@pytest.fixture
def cluster():
    with pytasks.local(cpus=2) as cluster:
        yield cluster


def where():
    """Returns the address of the node that runs a call."""
    future = double.submit(2)
    assert future.result() == 4
    return future.url.partition("/#")[0]


def test_fixture(cluster):
    assert where() == cluster.url
    assert cluster.test.main.add.remote(1, 2) == pytasks.cluster.test.main.add.remote(2, 1) == 3
    assert subprocess.check_output([sys.executable, "-c", "import work; print(work.double.remote(4))"]) == b"8\n"
    with pytest.raises(urllib.error.HTTPError, match="401") as refused:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(cluster.url + "/tasks")
    refused.value.close()

    child = os.fork()
    if child == 0:
        cluster.close()
        os._exit(0)
    os.waitpid(child, 0)
    assert where() == cluster.url


def test_the_previous_connection_comes_back(cluster):
    before = dict(os.environ)
    with pytasks.local() as inner:
        assert where() == inner.url != cluster.url
        pytasks.connect(cluster.url, before["PYTASKS_TOKEN"])
        assert where() == cluster.url
    assert where() == cluster.url
    assert dict(os.environ) == before
    cluster.close()
    assert os.environ["PYTASKS_TOKEN"] == os.environ["PYTASKS_PASSWORD"] == "other"
    assert pytasks.cluster._queue.nodes.addresses == [os.environ["PYTASKS_ADDR"]]


def test_each_thread_uses_its_own_node():
    both = threading.Barrier(2, timeout=120)

    def run(_):
        with pytasks.local() as own:
            both.wait()
            assert where() == own.url
            both.wait()

    before = dict(os.environ)
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        list(pool.map(run, range(2)))
    assert dict(os.environ) == before


def test_unfinished_work_ends_with_an_error(cluster, capsys):
    results = double.map(range(100), window=1)
    assert next(iter(results)) == 0
    with pytasks.workflow("night") as workflow:
        sleep.submit()
    future = sleep.submit()
    assert future.id
    cluster.close()
    assert "unfinished" in capsys.readouterr().err
    for use in (future.result, lambda: list(results), workflow.info, lambda: cluster.task(future.id)):
        with pytest.raises(pytasks.ClusterError, match=r"pytasks.local\(\) has stopped"):
            use()


def test_a_node_that_dies(cluster):
    node = node_process.remote()
    future = sleep.submit()
    assert future.id
    os.kill(node, signal.SIGKILL)
    with pytest.raises(pytasks.ClusterError, match="has died"):
        future.result()


def test_a_file_with_tasks_needs_a_main_guard(tmp_path):
    script = tmp_path / "unguarded.py"
    script.write_text("import pytasks\n@pytasks.task\ndef f(): pass\nwith pytasks.local(): f.remote()\n")
    done = subprocess.run([sys.executable, script], capture_output=True, text=True)
    assert done.returncode == 1 and "must not call pytasks.local() outside of functions" in done.stderr


def test_a_wrong_option():
    with pytest.raises(pytasks.ClusterError, match="--cpuz"):
        pytasks.local(cpuz=2)


def test_no_fallback():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(pytasks.ClusterError, match=r"pytasks dev FILE.*pytasks.local\(\)"):
            pytasks.Cluster("127.0.0.1:%d" % closed.getsockname()[1], "token").task("a")
