"""Each call reads a file of the folder and writes one. The program itself reads what the calls have written."""

import os
import sys
from pathlib import Path

import pytasks

offset = 0


def scale(number):
    assert pytasks.current().node in ("n1", "n2", "n3")
    value = number * int(Path("factor.txt").read_text()) + offset
    Path("out-%d.txt" % number).write_text(str(value))
    return value


if __name__ == "__main__":
    offset = 100
    with pytasks.Pool(folder=".") as pool:
        print("results:", pool.map(scale, range(6)))
        try:
            pool.apply(scale, [None])
        except TypeError:
            print("raised: TypeError")
    Path("sum.txt").write_text(str(sum(int(file.read_text()) for file in Path().glob("out-*.txt"))))
    print("on the laptop:", "ON_LAPTOP" in os.environ)
    sys.exit(int(sys.argv[1]) if sys.argv[1:] else 0)
