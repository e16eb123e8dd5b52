"""A program on Windows whose calls use its folder. It compares them with local calls, and prints "ok"."""

import glob
import gzip
import os
import shutil
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytasks


def read(path):
    with open(path) as file:
        return file.read()


def look(path):
    os.makedirs(r"out\deep", exist_ok=True)
    with open(r"OUT\deep\text.txt", "w") as file:
        file.write("caf\xe9\n")
    Path(r"out\path.txt").write_text("\xe9\n" + os.linesep)
    with gzip.open(r"out\text.gz", "wt") as file:
        file.write("\xe9\n")
    shutil.copy(r"data\A.csv", r"out\copy.csv")
    database = sqlite3.connect(r"data\my.db")
    rows = database.execute("select * from t").fetchall()
    database.close()
    return [
        read(path), read(r"DATA\name.txt"), os.path.basename(path), os.path.split(path), os.path.exists(r"data\A.CSV"),
        os.path.exists(r"data\none"), [os.path.basename(one) for one in glob.glob(r"data\*.CSV")], os.listdir("Data"),
        sorted(Path("data").glob("*.Csv")), Path(r"data\a.csv").parts, Path("A") == Path("a"), rows,
        Path("out/deep/text.txt").read_bytes(), Path("out/path.txt").read_bytes(), Path("out/copy.csv").read_bytes(),
        gzip.decompress(Path("out/text.gz").read_bytes()), Path(path).resolve(), Path(__file__).parent, Path.cwd(),
    ]


def joined():
    return os.path.join("data", "a.csv")


def absolute():
    return os.path.abspath("data/a.csv")


def shell(command):
    return subprocess.run(command, shell=True, check=True, capture_output=True, text=True).stdout


def write(*names):
    for name in names:
        Path(name).write_text(name)


def returned(name):
    Path("returned").write_text(name)
    return pytasks.File("returned", name)


def files(folder):
    return {path.relative_to(folder).as_posix(): read(path) for path in Path(folder).rglob("*") if path.is_file()}


def check(what, got, want):
    assert got == want, "%s: got %r, want %r" % (what, got, want)


def written(name):
    Path(name).write_text(name)
    return Path(name).absolute()


def names(pool, text):
    """Its second start must replace the files of the first."""
    odd = "'a:b' con.txt 'dot.' '..\\up' C:x x.txt X.txt 'q?/in'"
    command = "mkdir -p 'odd/q?'; cd odd; for name in %s; do printf %s$name >$name; done" % (odd, text)
    pool.submit(shell, command).result()
    check("names", files("odd"), {here: text + there for here, there in {
        "a%3Ab": "a:b", "co%6E.txt": "con.txt", "dot%2E": "dot.", "..%5Cup": "..\\up", "C%3Ax": "C:x", "X.txt": "X.txt",
        "x~2.txt": "x.txt", "q%3F/in": "q?/in",
    }.items()})
    for name in "odd/a:b", "odd/x.txt", "odd/X.txt":
        check("a returned path", read(pool.submit(Path, name).result()), text + name[4:])
    check("one of a new file", read(pool.submit(written, "new:file").result()), "new:file")
    pool.submit(shell, "printf %s >Result.csv; echo %s >>'log:1'" % (text, text)).result()
    check("another spelling", (glob.glob("result*"), read("result.csv")), (["result.csv"], text))


def first_start():
    os.mkdir("data")
    for name, content in {"data/a.csv": b"1\r\n", "data/B.csv": b"2", "data/name.txt": b"Jos\xc3\xa9"}.items():
        Path(name).write_bytes(content)
    Path("data/large").write_bytes(os.urandom(9 << 20))
    Path("run.sh").write_bytes(b"#!/bin/sh\necho runs")
    Path(".pytasksignore").write_text("Private\\*.txt\n")
    os.mkdir("private")
    write("result.csv", "old.txt", "private/a.txt", ".ENV")
    database = sqlite3.connect("data/my.db")
    database.executescript("create table t(a); insert into t values (7)")
    database.close()
    with pytasks.Executor(max_workers=1, folder=".") as pool:
        for path in r"data\a.csv", os.path.abspath("data/a.csv"):
            got = pool.submit(look, path).result()
            written = {path: path.read_bytes() for path in Path("out").rglob("*.*") if path.suffix != ".gz"}
            shutil.rmtree("out")
            for at, pair in enumerate(zip(got, look(path))):
                check("item %d" % at, *pair)
            check("written", (len(written), written), (3, {path: path.read_bytes() for path in written}))
        check("an absolute path", pool.submit(read, Path("data/a.csv").resolve()).result(), "1\n")
        check("sent", pool.submit(shell, "./run.sh; ls -A private; ls -A | grep ENV || :").result(), "runs\n")
        print("quiet until here", file=sys.stderr)
        check("a string", Path(pool.submit(joined).result()), Path(joined()))
        check("an absolute string", Path(pool.submit(absolute).result()), Path(absolute()))

        names(pool, "first")
        pool.submit(write, "two.txt", "TWO.txt").result()
        check("both spellings", sorted(map(read, glob.glob("two*"))), ["TWO.txt", "two.txt"])
        pool.submit(os.rename, "old.txt", "OLD.txt").result()
        check("renamed", glob.glob("old*"), ["OLD.txt"])
        pool.submit(shell, "cp data/large copy; printf x >>copy; head -c 5000000 /dev/urandom >new").result()
        check("large", Path("copy").read_bytes() == Path("data/large").read_bytes() + b"x", True)
        with open("result.csv"):
            pool.submit(write, "result.csv").result()
        check("an open file", read("result.csv"), "result.csv")
    picture = Path("../scans/a.txt").resolve()
    picture.parent.mkdir()
    picture.write_text("a")
    with pytasks.Executor(max_workers=1, data=r"..\scans") as pool:
        check("data", list(pool.map(read, [r"..\scans\A.txt", picture, str(picture)])), ["a"] * 3)
        check("a path in data", pool.submit(Path.resolve, picture).result(), picture)
    with pytasks.Executor(max_workers=1) as pool:
        for name in "a:b", "f.txt", "F.txt", "F.txt":
            pool.submit(returned, name).result().save("saved/")
    check("saved", files("saved"), {"a%3Ab": "a:b", "f.txt": "f.txt", "F~2.txt": "F.txt"})


def second_start():
    with pytasks.Executor(max_workers=1, folder=".", run="second") as pool:
        check("the names of the nodes", pool.submit(shell, "cat odd/a:b odd/x.txt").result(), "firsta:bfirstx.txt")
        names(pool, "second")
        check("appended", read("log%3A1"), "first\nsecond\n")
        pool.submit(shell, "rm -r odd/a:b odd/x.txt 'odd/q?'").result()
        check("deleted", sorted(os.listdir("odd")), ["..%5Cup", "C%3Ax", "X.txt", "co%6E.txt", "dot%2E"])


if __name__ == "__main__":
    second_start() if os.path.exists("data") else first_start()
    print("ok")
