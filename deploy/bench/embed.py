"""Embeds the lines of all files in ./texts with MiniLM, as a user of each system would.

Usage: embed.py SYSTEM WORKERS [ADDRESS]. It prints a line when it has the first result, and saves ../vectors.npy.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any, Iterator

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
model: Any = None


def load() -> None:
    global model
    import torch  # type: ignore[import]
    from sentence_transformers import SentenceTransformer  # type: ignore[import]

    torch.set_num_threads(1)
    model = SentenceTransformer(MODEL, device="cpu")


def embed(path: Path) -> Any:
    return model.encode(path.read_text().splitlines())


def with_pool(system: str, workers: int, paths: list[Path]) -> Iterator[Any]:
    if system == "pool":
        from concurrent.futures import ProcessPoolExecutor
        from multiprocessing import get_context

        pool: Any = ProcessPoolExecutor(workers, get_context("spawn"), load)
    else:
        import pytasks

        try:
            pool = pytasks.Executor(workers, initializer=load, folder=".", keep_workers=True)
        except TypeError:  # release 0.5.0 keeps them without the option
            pool = pytasks.Executor(workers, initializer=load, folder=".")
    with pool:
        yield from pool.map(embed, paths)


if __name__ == "__main__":
    def with_ray(address: str, workers: int, paths: list[Path]) -> Iterator[Any]:
        import ray  # type: ignore[import]

        class Embedder:
            def __init__(self) -> None:
                load()

            def __call__(self, file: dict[str, Any]) -> dict[str, Any]:
                return {"path": file["path"], "vectors": model.encode(file["bytes"].decode().splitlines())}

        ray.init(address, log_to_driver=False)
        ray.data.DataContext.get_current().execution_options.preserve_order = True
        files = ray.data.read_binary_files([str(path.resolve()) for path in paths], include_paths=True)
        for file in files.map(Embedder, compute=ray.data.ActorPoolStrategy(size=workers)).iter_rows():
            yield file["vectors"]

    system, workers, paths = sys.argv[1], int(sys.argv[2]), sorted(Path("texts").iterdir())
    results = with_ray(sys.argv[3], workers, paths) if system == "ray" else with_pool(system, workers, paths)
    vectors = [next(results)]
    print("first", flush=True)
    vectors += results

    import numpy

    numpy.save("../vectors.npy", numpy.concatenate(vectors))
