"""Asks for shares of the two cards of the node n1."""

import os
import sys
import time

import pytasks

FIRST = {"name": "n1"}


def card(seconds: float) -> str:
    time.sleep(seconds)
    return os.environ["CUDA_VISIBLE_DEVICES"]


@pytasks.task(gpu=0.25, where=FIRST)
def quarter() -> list:
    return [card(0), os.getpid(), os.environ.get("XLA_PYTHON_CLIENT_PREALLOCATE")]


@pytasks.task(gpu=1, where=FIRST)
def whole() -> list:
    return [card(0), os.getpid()]


def check() -> None:
    first = quarter.remote()
    assert first[0] in ("0", "1") and first[2] == "false", first
    other = whole.remote()
    assert other[0] != first[0], "the task has not taken the card without an idle worker"
    assert [quarter.remote(), whole.remote()] == [first, other], "the workers were not kept"
    assert quarter.options(gpu=1).remote()[2] is None
    with pytasks.Executor(4, gpu=0.25, where=FIRST) as executor:
        assert len(set(executor.map(card, [0.2] * 4))) == 1, "the shares are not on one card"
    with pytasks.Pool(gpu=1 / 3, where=FIRST) as pool:
        assert pool.apply(card, [0]) in ("0", "1")
    for make in pytasks.Executor, pytasks.Pool, quarter.options:
        for options in [{"gpu": value} for value in (1.5, -1, 0.0001, "a", True)] + [{"cpu": 0}, {"where": "eu"}]:
            if make == quarter.options and "gpu" not in options:
                continue
            try:
                make(**options)
            except ValueError as err:
                assert "the option %s" % next(iter(options)) in str(err), err
            else:
                raise AssertionError("%s takes %s" % (make, options))
    print("all is well")


if __name__ == "__main__":
    if sys.argv[1:] == ["pid"]:  # of an idle worker that has both cards
        print(whole.options(gpu=2).remote()[1])
    elif sys.argv[1:] == ["share"]:  # of one with a share of the exclusive card
        print(quarter.options(where={"mode": "exclusive"}).remote()[1])
    else:
        check()
