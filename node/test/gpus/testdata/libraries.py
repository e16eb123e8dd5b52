"""Checks the threads of real libraries, and the warning about onnxruntime's CUDA provider."""

import os
import sys
import warnings

import pytasks


def session(threads: int = 0, providers: object = None) -> object:
    import onnxruntime
    from onnxruntime.datasets import get_example

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = threads
    return onnxruntime.InferenceSession(get_example("sigmoid.onnx"), options, providers)


def threads(own: int) -> list:
    import duckdb
    import pyarrow

    kept = [session(1)]  # the import starts threads, too
    before = set(os.listdir("/proc/self/task"))
    kept.append(session(own))
    started = set(os.listdir("/proc/self/task")) - before
    database = duckdb.connect(config={"threads": own} if own else {})
    [(setting,)] = database.sql("select current_setting('threads')").fetchall()
    return [len(started) + 1, setting, pyarrow.cpu_count()]


@pytasks.task
def on_cuda(_: int) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # onnxruntime's own
        session(providers=["CUDAExecutionProvider", "CPUExecutionProvider"])


@pytasks.task(concurrency=2)
def on_cuda_together() -> None:
    session(providers=["CUDAExecutionProvider"])


def on_cuda_in_pool(_: int) -> None:
    on_cuda(0)


def heard(call: object) -> int:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        call()
    print(*caught, sep="\n")
    return sum("gpu=1" in str(warning.message) for warning in caught)


if __name__ == "__main__":
    with pytasks.Executor(1, cpu=3, where={"name": "n3"}) as pool:  # the node has no GPU, but others have
        assert (got := list(pool.map(threads, [0, 4]))) == [[3, 3, 3], [4, 4, 3]], got
        assert heard(lambda: [pool.submit(on_cuda_in_pool, n).result() for n in range(3)]) == 1
    assert heard(lambda: on_cuda.options(gpu=0.5).remote(0)) == 0
    assert heard(lambda: [on_cuda.remote(n) for n in range(3)]) == 1
    sys.modules["pytasks._calls.received"].shown.clear()
    assert heard(on_cuda_together.remote) == 1
    print("all is well")
