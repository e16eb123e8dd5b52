"""Moves large values through an Executor, and compares every result with the local one. values_test.go runs it.

    values.py CALLS MIB [STAGE]

It prints "ready" when the cluster has run a first call, and "paused" when a value of MIB reaches STAGE. Both times it
waits for a line of input. Its last line is JSON: see report in values_test.go."""

import json
import random
import sys
import threading
import zlib

import pytasks
from pytasks._executor import dispatch, losses
from pytasks._transport import downloads, transfer

MIB = 1 << 20
report = {"repeated": 0, "broken": 0, "error": ""}


def make(seed, size):
    return bytearray(random.Random(seed).randbytes(size))


def mix(data, more=b""):
    return data[::-1] + more[:100]


def checksum(data):
    return zlib.crc32(data)


def argument(pool, size):
    return [(pool.submit(checksum, make(1, size)), checksum(make(1, size)))]


def result(pool, size):
    return [(pool.submit(make, 2, size), make(2, size))]


def everything(pool, size):
    """Has own arguments, a shared one, large results and a chain. Only its first call has values of the given size."""
    large, shared = make(3, size), make(4, 3 * MIB)
    calls = [(pool.submit(mix, large), mix(large))]
    future, want = pool.submit(make, 5, 5 * MIB), make(5, 5 * MIB)
    for _ in range(3):
        future, want = pool.submit(mix, future, shared), mix(want, shared)
        calls.append((future, want))
    own = [make(seed, MIB) for seed in range(6, 12)]
    return calls + [(pool.submit(mix, data, shared), mix(data, shared)) for data in own]


def pause(text):
    print(text, flush=True)
    sys.stdin.readline()


def watch(stage, size):
    """Makes the client count its recoveries, and pause once at a stage."""
    first = threading.Lock()
    rest, receive = transfer.Rest.__iter__, downloads.Receiver.receive

    def reach(name, is_there=True):
        if name == stage and is_there and first.acquire(blocking=False):
            pause("paused")

    def before(owner, name, hook):
        real = getattr(owner, name)
        setattr(owner, name, lambda *args: (hook(*args), real(*args))[1])

    def uploading(body):
        for number, part in enumerate(rest(body)):
            reach("uploading", number * transfer.CHUNK > size // 2)
            yield part

    def receiving(*args):
        has_ended = receive(*args)
        report["broken"] += not has_ended
        return has_ended

    transfer.Rest.__iter__, downloads.Receiver.receive = uploading, receiving
    before(dispatch.Dispatcher, "send", lambda *_: reach("uploaded"))
    before(downloads, "fetch", lambda nodes, file, *_: reach("computed", file.size >= size))
    before(downloads.IntoMemory, "read_part", lambda to, _: reach("downloading", to.size and len(to.buffer) >= size))
    before(losses, "make_void", lambda *_: report.update(repeated=report["repeated"] + 1))
    downloads.meet_holder = lambda *_: None  # so the test knows which node serves a result


def main(calls, mib, stage=""):
    with pytasks.Executor(where={"runs": "values"}) as pool:
        assert pool.submit(checksum, b"").result() == 0
        watch(stage, int(mib) * MIB)
        pause("ready")
        try:
            for number, (future, want) in enumerate(globals()[calls](pool, int(mib) * MIB)):
                if future.result() != want:
                    sys.exit("call %d has a wrong result" % number)
        except Exception as err:
            report["error"] = "%s: %s" % (type(err).__name__, err)
    print(json.dumps(report))


if __name__ == "__main__":
    main(*sys.argv[1:])
