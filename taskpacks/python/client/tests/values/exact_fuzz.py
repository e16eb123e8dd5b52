"""Damages the trees and files of exact values, and checks that reading them fails in one way only."""

import contextlib
import copy
import json
import resource
import sys
import threading
import warnings

from exact_values import constructed, from_wire, to_wire

from pytasks._values.exact import DecodeError, decode, encode, kinds

ODD = [
    None, True, 0, -1, 1, 7, 2**31, 2**40, 10**30, 1.5, "", "O", "|O", "|O8", "<U999999999", "|V0", "<M8[0s]", "../x",
    "os:system", "this:s", "subprocess:Popen", "exact_values:Order", "exact_values:Color", "exact_values:Pair",
    "__class__", [], {}, [2**40], [0, 2**40], [0, 2**40, 1], [2**20, 2**20], [-1, 4], [[]], "AAAA",
    {"$pytasks": "range", "value": None, "range": [0, 2**40, 1]}, {"$pytasks": "shared", "value": None, "id": 0},
    {"$pytasks": "file", "value": 0}, {"fields": [["a", "|O", 0]], "itemsize": 8, "aligned": False, "record": False},
    *kinds.MODULES, *kinds.builtin.READERS, "document", "scope",
]
FORBIDDEN = ("os.system", "subprocess.Popen", "os.exec", "os.posix_spawn", "pickle.find_class", "socket.connect")
events = []


def note(event, _):
    # The threads of earlier tests may still look for their nodes.
    if event in FORBIDDEN and threading.current_thread() is threading.main_thread():
        events.append(event)


sys.addaudithook(note)


def places(tree):
    """Yields each container in a tree with each of its keys."""
    if isinstance(tree, (list, dict)):
        for key in range(len(tree)) if isinstance(tree, list) else tree:
            if key == "$file":
                return
            yield tree, key
            yield from places(tree[key])


def damage_tree(rng, text):
    root = [json.loads(text)]
    for _ in range(rng.choice([1, 1, 2, 3])):
        found = list(places(root))
        (parent, key), (other, other_key) = rng.choice(found), rng.choice(found)
        how = rng.randrange(5)
        if how == 0 and parent is not root:
            del parent[key]
        elif how == 1:
            parent[key] = copy.deepcopy(other[other_key])
        elif how == 2 and isinstance(parent[key], str):
            parent[key] = damage_bytes(rng, parent[key].encode("utf-8", "replace")).decode("latin-1")
        else:
            parent[key] = copy.deepcopy(rng.choice(ODD))
    return json.dumps(root[0])


def damage_bytes(rng, data):
    at = rng.randrange(min(len(data), rng.choice([128, len(data)])) + 1)
    new = rng.choice([b"", b"\xff", b"9", b"O", b"\0", b"\x7f" * 8])
    return data[:at] + new + data[at + rng.choice([0, 1, 1, 8, 9999]):]


@contextlib.contextmanager
def little_memory():
    """Makes an allocation of 256 MiB fail, so that it shows as the cause of an error."""
    before = resource.getrlimit(resource.RLIMIT_AS)
    with open("/proc/self/statm") as status:
        used = int(status.read().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + (256 << 20), before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)


def fuzz(test, rng, make, rounds):
    """Reads damaged copies of the values that make(rng) returns."""
    refused = 0
    for _ in range(rounds):
        text, files = to_wire(encode(make(rng), inline=rng.choice([64, 2000, 1 << 20, 1 << 20])))
        for _ in range(10):
            damaged, contents = text, list(files)
            if files and rng.random() < 0.6:
                index = rng.randrange(len(files))
                is_json = files[index][:2] in (b'{"', b"[{") and rng.random() < 0.8
                data = files[index]
                contents[index] = damage_tree(rng, data).encode() if is_json else damage_bytes(rng, data)
            else:
                damaged = damage_tree(rng, text)
            tree = from_wire(damaged, contents)
            del constructed[:], events[:]
            try:
                with little_memory(), warnings.catch_warnings():
                    warnings.simplefilter("ignore")
                    decode(tree)
            except DecodeError as err:
                refused += 1
                test.assertNotIsInstance(err.__cause__, MemoryError, (damaged[:3000], [c[:3000] for c in contents]))
                test.assertLess(len(str(err)), 1000)
            test.assertEqual((constructed, events, "this" in sys.modules), ([], [], False), damaged[:3000])
    test.assertGreater(refused, rounds)
