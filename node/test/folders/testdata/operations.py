"""Does random things to the files below one folder. They depend only on the seed, and on what is there."""

import errno
import hashlib
import mmap
import os
import pathlib
import random
import shutil
import stat
import subprocess

NAMES = [
    "a", "b", "c", "d", "e.txt", "with space", "-dash", "größe", "new\nline", "*[x]?", "back\\slash", ".hidden",
    os.fsdecode(b"latin\xe9"), "long" * 60,
]
LINKED = ".linked"  # ends the names of hard links. They travel as separate files, so nothing writes to them later.
BLOCK = 4 << 20
OLD = 1_500_000_000  # an earlier time of a file has been set on purpose


def walk(top):
    for name in sorted(os.listdir(top)):
        path = os.path.join(top, name)
        yield path
        if stat.S_ISDIR(os.lstat(path).st_mode):
            yield from walk(path)


def describe(path):
    info = os.lstat(path)
    if stat.S_ISLNK(info.st_mode):
        return "link to %a" % os.readlink(path)
    if stat.S_ISDIR(info.st_mode):
        return stat.filemode(info.st_mode)
    digest = hashlib.md5(pathlib.Path(path).read_bytes()).hexdigest()[:8]
    return "%s %d %s %s" % (stat.filemode(info.st_mode), info.st_size, digest, info.st_mtime * (info.st_mtime < OLD))


def listing(top):
    return ["%a: %s" % (os.path.relpath(path, top), describe(path)) for path in walk(top)]


class Operations:
    def __init__(self, seed, top):
        self.random, self.top, self.trace = random.Random(seed), top, []

    def run(self, count):
        """Returns lines that say what it has found and done."""
        self.trace += listing(self.top)
        weights = {name: 1 for name in dir(self) if name.startswith("do_")}
        weights.update(do_create=4, do_rename=3, do_mkdir=2, do_tool=2, do_append=2)
        for name in self.random.choices(list(weights), list(weights.values()), k=count):
            self.trace.append(name)
            try:
                getattr(self, name)()
            except IndexError:
                self.trace[-1] += " has nothing to choose from"
            except OSError as err:
                self.trace[-1] += " " + errno.errorcode[err.errno or errno.EINVAL]
        return self.trace

    def chosen(self, path):
        self.trace[-1] += " %a" % os.path.relpath(path, self.top)
        return os.path.abspath(path) if self.random.random() < 0.2 else path

    def existing(self, test=os.path.lexists):
        return self.chosen(self.random.choice([path for path in walk(self.top) if test(path)]))

    def any_name(self):
        """Returns a path that may exist."""
        folders = [path for path in walk(self.top) if is_folder(path) and path.count("/") < 4]
        return self.chosen(os.path.join(self.random.choice([self.top, *folders]), self.random.choice(NAMES)))

    def writable(self, path=None):
        """Only root could write to a read-only file."""
        path = path or self.existing(lambda path: os.path.isfile(path) and not path.endswith(LINKED))
        if os.path.isfile(path) and not os.stat(path).st_mode & 0o200:
            os.chmod(path, 0o644)
        return path

    def content(self, size=None):
        if size is None:
            size = self.random.choices([0, 8, 100, 70_000, BLOCK + 5000], [8, 30, 30, 8, 1])[0]
        return hashlib.shake_128(b"%d" % self.random.getrandbits(64)).digest(size)

    def do_read(self):
        path = self.existing(os.path.isfile)
        self.trace[-1] += " " + describe(os.path.realpath(path))

    def do_create(self):
        with open(self.writable(self.any_name()), self.random.choice(["wb", "wb", "xb", "ab"])) as file:
            file.write(self.content())

    def do_overwrite(self):
        path = self.writable()
        pathlib.Path(path).write_bytes(self.content(self.random.choice([None, os.path.getsize(path)])))

    def do_replace(self):
        path = self.any_name()
        pathlib.Path(path + ".part").write_bytes(self.content())
        os.replace(path + ".part", path)

    def do_write_inside(self):
        with open(self.writable(), "r+b") as file:
            file.seek(self.random.randint(0, os.fstat(file.fileno()).st_size + 3))
            file.write(self.content(5))

    def do_map(self):
        with open(self.writable(), "r+b") as file:
            if os.fstat(file.fileno()).st_size:
                with mmap.mmap(file.fileno(), 0) as memory:
                    memory[self.random.randrange(len(memory))] ^= 0xff

    def do_truncate(self):
        path = self.writable()
        os.truncate(path, self.random.randint(0, os.path.getsize(path) + 10))

    def do_append(self):
        with open(self.writable(), "ab") as file:
            file.write(self.content())

    def do_rename(self):
        source = self.existing()
        os.rename(source, self.any_name() + (LINKED if source.endswith(LINKED) else ""))

    def do_exchange(self):
        first, second = (self.existing(lambda path: not path.endswith(LINKED)) for _ in range(2))
        if os.path.commonpath(map(os.path.abspath, [first, second])) not in map(os.path.abspath, [first, second]):
            for source, target in (first, self.top + "/spare"), (second, first), (self.top + "/spare", second):
                os.rename(source, target)

    def do_delete(self):
        remove(self.existing())

    def do_mkdir(self):
        os.mkdir(self.any_name())

    def do_change_kind(self):
        path = self.existing(lambda path: not path.endswith(LINKED))
        was_folder = is_folder(path)
        remove(path)
        if not was_folder:
            os.mkdir(path)
        pathlib.Path(path if was_folder else path + "/a").write_bytes(self.content())

    def do_chmod(self):
        path = self.existing(lambda path: not path.endswith(LINKED))
        modes = [0o755, 0o700, 0o775] if os.path.isdir(path) else [0o644, 0o600, 0o755, 0o444, 0o666]
        os.chmod(path, self.random.choice(modes))

    def do_set_time(self):
        os.utime(self.writable(), (OLD, OLD - self.random.choice([1, 2.5])))

    def do_symlink(self):
        path = self.any_name()
        near = [os.path.relpath(other, os.path.dirname(path)) for other in walk(os.path.dirname(path))]
        os.symlink(self.random.choice([other for other in near if not other.endswith(LINKED)] + NAMES[:2]), path)

    def do_hard_link(self):
        source = self.writable(self.existing(lambda path: is_file(path) and not path.endswith(LINKED)))
        link = self.any_name() + LINKED
        os.link(source, link)
        with open(self.random.choice([source, link]), "ab") as file:
            file.write(self.content(self.random.choice([0, 8])))
        self.trace[-1] += " %s %s" % (describe(source), describe(link))
        self.random.choice([lambda: os.remove(link), lambda: os.remove(source), lambda: keep_apart(source)])()

    def do_copy(self):
        self.random.choice([shutil.copy2, shutil.copyfile])(self.existing(is_file), self.target())

    def target(self):
        path = self.any_name()
        if os.path.isdir(path):
            raise IndexError
        return self.writable(path)

    def do_tool(self):
        command = self.random.choice([
            'echo more >> "$1"', 'echo other > "$1"', 'cp -p "$1" "$2"', 'mv "$1" "$2"', 'sed -i s/a/bb/ "$1"',
            'echo x | dd of="$1" bs=1 seek=3 conv=notrunc', 'gzip -n1 "$1" && gzip -d "$1.gz"', 'touch "$1"',
            'cd "${1%/*}" && rm "./${1##*/}"', 'cat "$1" "$1" > "$1.2"',
        ])
        paths = [self.writable(), self.target()]
        done = subprocess.run(["sh", "-c", command, "sh", *paths], capture_output=True, env={"PATH": "/usr/bin:/bin"})
        self.trace[-1] += " %s: %d" % (command, done.returncode)


def is_folder(path):
    return stat.S_ISDIR(os.lstat(path).st_mode)


def is_file(path):
    return stat.S_ISREG(os.lstat(path).st_mode)


def remove(path):
    shutil.rmtree(path) if is_folder(path) else os.remove(path)


def keep_apart(path):
    os.rename(path, os.path.join(os.path.dirname(path), "first" + LINKED))
