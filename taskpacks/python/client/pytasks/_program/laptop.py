"""Makes a Python on a Linux node treat paths and text files as that of its caller does, on a Mac or on Windows.

Paths that are made here keep their slashes, because native libraries need those. Where that shows, the caller is told.
Only the processes of such callers load this file: a worker for its script, and a command through a .pth file."""

from __future__ import annotations

import builtins
import codecs
import errno
import functools
import io
import itertools
import ntpath
import operator
import os
import posixpath
import re
import stat
import sys
import time
import types
from typing import Any, Dict, Iterator, List, Optional, Set, Tuple

from .._base import conventions, data_folders, stdlib
from .._base.notices import tell
from .._base.patches import REMOVED, after_import, caller, replace, wrap, wrap_on_import

ONE_PATH = """stat lstat access listdir scandir open mkdir rmdir remove unlink chdir chmod chown utime readlink truncate
    listxattr getxattr setxattr""".split()
# These would not fail on a path that Linux lacks, but return None or create another file.
NATIVE = {"sqlite3": ["connect"], "sqlite3.dbapi2": ["connect"], "cv2": ["imread", "imwrite", "VideoCapture"]}
SYSTEM = ("/proc/", "/sys/", "/dev/", "/etc/", "/usr/lib", "/usr/share/")  # the node's files follow its own rules
OPENERS = "pytasks", "os", "pathlib", "tempfile", "gzip", "bz2", "lzma"  # these open files for their caller
LIBRARIES = stdlib.FOLDER + "/", "<frozen", os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + "/"
UNWATCHED = "/./././"  # see unwatchedMark in node/internal/folders/reads.go
LARGE_FOLDER = 1000  # entries; such a listing is used again for 20 times as long as it has taken
MAX_PATHS = 10_000  # that are remembered, of each kind
MAX_ITEMS = 1000  # that are looked at, in the arguments and in the result of a call
CUTS = "split rsplit partition rpartition find rfind index rindex count".split()  # methods of strings
SEARCHES = [*CUTS, *"replace startswith endswith removeprefix removesuffix contains".split()]
AT_SEPARATOR = r"\.(?:%s)\(\s*os\.(?:path\.)?sep\b" % "|".join(CUTS)

RETURNED = (
    "a call has returned a path as a string. On the nodes, it has a slash where Windows has a backslash, so it may not"
    " equal your own: return a pathlib.Path"
)
CUT = (
    "%s looks for %s in strings, but the nodes make paths with a slash where Windows has a backslash, so it"
    " may use other files than on your machine: use os.path.basename, or pathlib.Path"
)
LITERAL = ". On the nodes, commands and native libraries take the %s in %s literally: write it as %s"

access, listdir, fstat = (getattr(sys.modules.get("posix", os), name) for name in ("access", "listdir", "fstat"))


def install(words: str) -> Laptop:
    """Takes the caller's conventions.own(). Child processes and calls get them, too."""
    os.environ[conventions.VARIABLE] = words
    conventions.own.cache_clear()
    if "_pytasks_laptop" not in vars(os):
        replace(os, "_pytasks_laptop", Laptop(words.split(",")))
    laptop: Laptop = getattr(os, "_pytasks_laptop")
    return laptop


def at_start() -> None:
    """Runs before Python knows the folder of its program. The package must see that when it is imported."""
    install(os.environ[conventions.VARIABLE])
    for name in [name for name in sys.modules if name.partition(".")[0] == stdlib.PACKAGE]:
        del sys.modules[name]


class Laptop:
    def __init__(self, words: List[str]) -> None:
        self.is_windows, self.ignores_case = "windows" in words, "case" in words
        self.encoding = next((word.partition("=")[2] for word in words if word.startswith("encoding=")), None)
        self.folds = self.ignores_case or "forms" in words
        self.folder = self.root = os.environ.get("_PYTASKS_FOLDER", "\0")  # root is where this process finds it
        if "_PYTASKS_FOLDER" in os.environ and not access(self.folder + UNWATCHED, os.R_OK):
            self.root = os.environ["_PYTASKS_FOLDER_TOP"] + self.folder
        self.top = self.root[:-len(self.folder)]  # "" unless the node has put the folder and its data elsewhere
        self.moved = [self.folder, *(data_folders.by_place(self.top, False) if self.top else ())]
        self.listings: Dict[str, Tuple[float, Dict[str, str]]] = {}  # of large folders, with the time when they expire
        self.written: Dict[str, str] = {}  # the names under which this process has written files, by their paths
        self.made: Set[str] = set()  # the paths that the program has made as strings
        self.notes: Optional[Set[str]] = None  # for the caller; None if this process prints them
        self.script = ""  # the path of a worker's
        for name in ONE_PATH:
            wrap(os, name, self.with_path, name)
        for name in "rename", "replace", "link", "symlink":
            wrap(os, name, self.with_paths, name)
        for module in builtins, io:
            wrap(module, "open", self.open)
        if self.is_windows or self.encoding:
            self.adapt_text()
        if self.is_windows:
            self.adapt_paths()
        wrap(os.path, "expanduser", self.expand)
        for library, names in NATIVE.items():
            for name in names:
                wrap_on_import(library, name, self.with_path, name)

    # ---- Finding files ----

    def convert(self, path: Any) -> Any:
        """Returns a path with the separators and the drive of the nodes, or the same object."""
        if not self.is_windows or not isinstance(path, str) or not looks_windows(path) or path.startswith(SYSTEM):
            return path
        path = conventions.from_windows(path)
        folder = next((one for one in self.moved if (path + "/").lower().startswith(one.lower() + "/")), "")
        return self.top + folder + path[len(folder):] if folder else path

    def place(self, path: Any, replaces: bool = False) -> Any:
        """Returns the path of the file that the caller's system would use, or the same object. With replaces, a file
        that this process has written under another spelling stays, so that both come back."""
        text = os.fspath(path) if isinstance(path, os.PathLike) else path
        if not isinstance(text, str) or text.startswith(SYSTEM):
            return path
        converted = os.devnull if self.is_windows and text.lower() == "nul" else self.convert(text)
        found = self.find(converted) if self.folds else converted
        if replaces and self.folds:
            name, written = posixpath.basename(converted), self.written
            if written.setdefault(posixpath.abspath(found), name) != name:
                found = posixpath.join(posixpath.dirname(found), name)
            if len(written) > MAX_PATHS:
                del written[next(iter(written))]
        return path if found == text else found

    def find(self, path: str) -> str:
        folder, slash, name = path.rpartition("/")
        if not path or exists(path):
            return path
        folder = self.find(folder) + slash
        if not name or exists(folder + name):
            return folder + name
        began, full = time.monotonic(), posixpath.abspath(folder)
        until, names = self.listings.get(full, (0.0, {}))
        if began > until:
            try:
                names = {conventions.folded(one, self.ignores_case): one for one in listdir(full + UNWATCHED)}
            except OSError:
                return folder + name
            if len(names) > LARGE_FOLDER:
                self.listings[full] = began + 20 * (time.monotonic() - began), names
        return folder + names.get(conventions.folded(name, self.ignores_case), name)

    def with_path(self, name: str, original: Any, /, *args: Any, **kwargs: Any) -> Any:
        if kwargs.get("dir_fd") is not None:
            pass
        elif args:
            replaces = name == "open" and len(args) > 1 and bool(args[1] & os.O_TRUNC)
            args = self.place(args[0], replaces), *args[1:]
        elif "path" in kwargs:
            kwargs["path"] = self.place(kwargs["path"])
        return original(*args, **kwargs)

    def with_paths(self, name: str, original: Any, src: Any, dst: Any, *args: Any, **kwargs: Any) -> Any:
        if kwargs.get("src_dir_fd") is None and kwargs.get("dst_dir_fd") is None and kwargs.get("dir_fd") is None:
            src, target = self.place(src), self.place(dst, replaces=True)
            is_respelled = target is not dst and posixpath.abspath(target) == posixpath.abspath(src)
            dst = posixpath.join(posixpath.dirname(target), ntpath.basename(dst)) if is_respelled else target
            refuses = self.is_windows and name == "rename" and exists(os.fsdecode(dst))
            if refuses and posixpath.abspath(src) != posixpath.abspath(dst) and is_program(first_caller()):
                raise FileExistsError(errno.EEXIST, "On Windows, only os.replace replaces a file", src, None, dst)
        return original(src, dst, *args, **kwargs)

    def expand(self, original: Any, path: Any) -> Any:
        """pandas and pyarrow call expanduser before they give a path to native code."""
        path = original(self.convert(path))
        return path if is_program(caller()) else self.place(path)

    def hint_for(self, message: str) -> str:
        """Explains an error of a library that has opened a file without Python."""
        for word in re.findall(r"""[^\s'"\0]*[./\\][^\s'"\0]*[^\s'"\0.,:;)]""", message[:2000]):
            placed = self.place(re.sub(r"(?<=.)\\\\", r"\\", word))
            if placed != word and exists(placed) and not exists(word):
                what = "backslash" if "\\" in word else "drive" if looks_windows(word) else "case and Unicode form"
                return LITERAL % (what, word, os.path.relpath(placed))
        return ""

    # ---- Text files ----

    def open(
        self, original: Any, file: Any, mode: str = "r", buffering: int = -1, encoding: Any = None, errors: Any = None,
        newline: Any = None, *args: Any, **kwargs: Any,
    ) -> Any:
        file = self.place(file, replaces="w" in mode)
        if "b" not in mode:
            encoding, newline = self.for_text(file, encoding, newline, writes="r" not in mode)
        return original(file, mode, buffering, encoding, errors, newline, *args, **kwargs)

    def for_text(self, file: Any, encoding: Any, newline: Any, writes: bool) -> Tuple[Any, Any]:
        """Returns the encoding and the newline for a path or a descriptor."""
        name = "" if isinstance(file, int) or file is None else os.fsdecode(file)
        is_stream = isinstance(file, int) and (file <= 2 or not stat.S_ISREG(fstat(file).st_mode))
        if is_stream or name.startswith((*SYSTEM, "<std")):
            return encoding, newline
        if self.is_windows and writes and newline is None and not name.endswith(".sh"):
            if is_program(first_caller()) or name and (name[0] != "/" or name.startswith(self.root + "/")):
                newline = "\r\n"  # the other files are those that a library writes for itself
        return self.encoding or encoding if encoding in (None, "locale") else encoding, newline

    def adapt_text(self) -> None:
        import abc

        laptop, original = self, io.TextIOWrapper

        class Alike(abc.ABCMeta):
            def __instancecheck__(cls, value: Any) -> bool:
                return isinstance(value, original) if cls is TextIOWrapper else super().__instancecheck__(value)

        class TextIOWrapper(io.TextIOWrapper, metaclass=Alike):
            def __init__(
                self, buffer: Any, encoding: Any = None, errors: Any = None, newline: Any = None, *args: Any, **kw: Any
            ) -> None:
                name = getattr(buffer, "name", None)
                name = name if isinstance(name, (int, str)) else None
                encoding, newline = laptop.for_text(name, encoding, newline, writes=not buffer.readable())
                super().__init__(buffer, encoding, errors, newline, *args, **kw)

        def preferred(original: Any, *args: Any, **kwargs: Any) -> Any:
            return is_program(caller()) and self.encoding or original(*args, **kwargs)

        replace(io, "TextIOWrapper", TextIOWrapper)
        replace(io, "text_encoding", lambda encoding, stacklevel=2: encoding or "locale")  # also in UTF-8 mode
        wrap_on_import("locale", "getpreferredencoding", preferred)

    # ---- The paths of Windows ----

    def adapt_paths(self) -> None:
        def parse(name: str, original: Any, *args: Any, **kwargs: Any) -> Any:
            is_foreign = args and isinstance(args[0], str) and looks_windows(args[0])
            return (getattr(ntpath, name) if is_foreign else original)(*args, **kwargs)

        def make(translate: Any, original: Any, *args: Any, **kwargs: Any) -> Any:
            path = original(*map(translate, args), **{key: translate(one) for key, one in kwargs.items()})
            return self.note_made(path, caller())

        def common(original: Any, paths: Any) -> Any:
            return self.note_made(original([self.place(one) for one in paths]), caller())

        def normcase(original: Any, path: Any) -> Any:
            return (ntpath.normcase if is_program(caller()) else original)(path)

        def scan(original: Any, *args: Any, **kwargs: Any) -> Entries:
            self.check_cuts(first_caller())
            return Entries(original(*args, **kwargs))

        def attribute(name: str) -> object:
            frame = sys._getframe(1)
            if name == "O_BINARY" and is_program(frame):
                return 0
            if name != "linesep":
                raise AttributeError("module 'os' has no attribute %r" % name)
            return "\r\n" if is_program(frame) or "/pandas/io/" in frame.f_code.co_filename else "\n"

        path = sys.modules["os.path"] = types.ModuleType("os.path")  # posixpath and PurePosixPath stay as they are
        vars(path).update(vars(posixpath), __name__="os.path")
        for name in "basename", "dirname", "isabs", "split", "splitdrive", "splitext":
            wrap(path, name, parse, name)
        for name in "abspath", "join", "normpath":
            wrap(path, name, make, self.convert)
        for name in "relpath", "realpath":
            wrap(path, name, make, self.place)
        wrap(path, "commonpath", common)
        wrap(path, "normcase", normcase)
        for name, value in {"path": path, "__getattr__": attribute, "linesep": REMOVED}.items():
            replace(os, name, value)
        wrap(os, "listdir", lambda original, *args, **kwargs: sorted(original(*args, **kwargs), key=in_order))
        wrap(os, "scandir", scan)
        after_import("pathlib", self.adapt_pathlib)
        after_import("glob", self.adapt_glob)
        for name in "fnmatch", "filter":
            wrap_on_import("fnmatch", name, match)
        wrap_on_import("tarfile", "TarFile.gettarinfo", self.describe)
        codecs.register(lambda name: codecs.lookup(self.encoding or "utf-8") if name in ("ansi", "mbcs") else None)

    def describe(self, original: Any, tar: Any, name: Any = None, arcname: Any = None, fileobj: Any = None) -> Any:
        return original(tar, self.convert(name), self.convert(arcname), fileobj)

    def adapt_glob(self, glob: Any) -> None:
        def search(original: Any, pathname: Any, **kwargs: Any) -> Iterator[Any]:
            frame = caller()
            frame = frame.f_back or frame if frame.f_globals is vars(glob) else frame
            if isinstance(pathname, str):
                parts = self.convert(pathname).split("/")
                pathname = "/".join(any_case(part) if glob.has_magic(part) else part for part in parts)
            return (self.note_made(path, frame) for path in original(pathname, **kwargs))

        wrap(glob, "iglob", search)

    def adapt_pathlib(self, pathlib: Any) -> None:
        def converted(parts: Any) -> List[Any]:
            return [self.convert(str(one) if isinstance(one, pathlib.PureWindowsPath) else one) for one in parts]

        def search(original: Any, path: Any, pattern: Any, **kwargs: Any) -> Any:
            pattern = self.convert(os.fspath(pattern))
            return original(path, pattern if kwargs.get("case_sensitive") else any_case(pattern), **kwargs)

        def resolve(original: Any, path: Any, *args: Any, **kwargs: Any) -> Any:
            return original(type(path)(self.place(path)), *args, **kwargs)

        def compare(how: Any, original: Any, path: Any, other: Any) -> Any:
            if not isinstance(other, pathlib.PurePosixPath):
                return NotImplemented
            return how(text_of(path).lower().split("/"), text_of(other).lower().split("/"))

        cls = pathlib.PosixPath
        text_of = cls.__str__
        parse: Any = getattr(cls, "_parse_args", None)  # before 3.12
        if parse is None:
            wrap(cls, "__init__", lambda original, path, *parts: original(path, *converted(parts)))
        else:
            replace(cls, "_parse_args", staticmethod(lambda parts: parse(converted(parts))))
        for name in "glob", "rglob", "match":
            wrap(cls, name, search)
        wrap(cls, "resolve", resolve)
        for name in "__eq__", "__lt__", "__le__", "__gt__", "__ge__":
            wrap(cls, name, compare, getattr(operator, name))
        replace(cls, "__hash__", lambda path: hash(text_of(path).lower()))
        replace(cls, "__str__", lambda path: self.note_made(text_of(path), sys._getframe(1)))
        replace(pathlib.WindowsPath, "__new__", lambda _, *parts: cls(*parts))  # for pickles in files

    # ---- What stays different ----

    def note_made(self, path: Any, frame: types.FrameType) -> Any:
        if is_program(frame) and isinstance(path, str) and "/" in path:
            if len(self.made) >= MAX_PATHS:
                self.made.clear()
            self.made.add(path)
            self.check_cuts(frame)
        return path

    def check_cuts(self, frame: types.FrameType) -> None:
        if is_program(frame) and seeks_backslash(frame.f_code.co_filename):
            self.say(CUT % (posixpath.basename(frame.f_code.co_filename), "a backslash"))

    def check_arguments(self, values: Any) -> None:
        if self.is_windows and has_in_source(self.script, AT_SEPARATOR) and any(map(looks_windows, texts_in(values))):
            self.say(CUT % (posixpath.basename(self.script), "os.sep"))

    def check_result(self, result: Any) -> None:
        if self.made and not self.made.isdisjoint(texts_in(result)):
            self.say(RETURNED)

    def say(self, text: str) -> None:
        tell(text) if self.notes is None else self.notes.add(text)


class Entries:
    """The result of os.scandir, in the order of NTFS."""

    def __init__(self, entries: Any) -> None:
        self.entries: Iterator[Any] = iter(sorted(entries, key=in_order))

    def __next__(self) -> Any:
        return next(self.entries)

    def __iter__(self) -> Entries:
        return self

    def close(self, *exception: object) -> None:
        self.entries = iter(())

    __enter__, __exit__ = __iter__, close


def match(original: Any, name: Any, pat: Any) -> Any:
    frame = caller()
    is_users = is_program(frame) or frame.f_globals.get("__name__") == "shutil"  # as in ignore_patterns
    return original(name, any_case(pat) if isinstance(pat, str) and is_users else pat)


def any_case(pattern: str) -> str:
    """Returns a pattern for glob that matches in upper and in lower case."""
    def both(found: re.Match[str]) -> str:
        start, letters = (found[1], found[2]) if found[1] else ("[", found[0])
        other = letters.swapcase().strip("-]")
        return found[0] if other in letters or len(other) > len(letters) else start + other + letters + "]"

    return re.sub(r"(\[!?)([^]]+)\]|\w", both, pattern)


def in_order(entry: Any) -> Any:
    return getattr(entry, "name", entry).upper()


def looks_windows(path: str) -> bool:
    return "\\" in path or path[1:3] == ":/"


def exists(path: str) -> bool:
    return bool(access("." * (path[0] != "/") + UNWATCHED + path, os.F_OK))


def first_caller() -> types.FrameType:
    """Returns the frame for which this file, or one of OPENERS, is working."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").partition(".")[0] in OPENERS:
        frame = frame.f_back
    return frame


def is_program(frame: types.FrameType) -> bool:
    return not frame.f_code.co_filename.startswith(LIBRARIES) and "-packages/" not in frame.f_code.co_filename


@functools.lru_cache(maxsize=None)
def has_in_source(file: str, pattern: str) -> bool:
    try:
        with io.FileIO(file) as source:
            return bool(re.search(pattern.encode(), source.readall()))
    except OSError:
        return False


@functools.lru_cache(maxsize=None)
def seeks_backslash(file: str) -> bool:
    """Reports whether a module compares or searches strings with a literal that has a backslash, and no slash."""
    import ast

    sought: List[Tuple[Any, str]] = []  # each node, and how it would spell a backslash
    try:
        with io.FileIO(file) as source:
            nodes = list(ast.walk(ast.parse(source.readall())))
    except (OSError, SyntaxError, ValueError):
        return False
    for node in nodes:
        if isinstance(node, ast.Compare):
            sought += [(side, "\\") for side in (node.left, *node.comparators)]
        elif isinstance(node, ast.Dict):
            sought += [(key, "\\") for key in node.keys]
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.args:
            owner, name = node.func.value, node.func.attr
            module = getattr(getattr(owner, "value", owner), "id", "")  # "os" for os.path, too
            is_harmless = [getattr(one, "value", None) for one in node.args] == ["\\", "/"] or (
                module == "os" or name == "replace" and len(node.args) == 1)  # these take paths
            if module == "re" or name in SEARCHES and not is_harmless:
                sought.append((node.args[0], "\\\\" if module == "re" else "\\"))
    texts = [(node.value, mark) for node, mark in sought if isinstance(node, ast.Constant)]
    return any(isinstance(text, str) and mark in text and "/" not in text for text, mark in texts)


def texts_in(value: Any) -> Iterator[str]:
    """Yields the first strings in some containers and records."""
    values = [value]
    for value in values:
        if type(value) is str:
            yield value
        elif len(values) < MAX_ITEMS:
            value = vars(value) if "__dataclass_fields__" in vars(type(value)) and hasattr(value, "__dict__") else value
            if issubclass(type(value), (list, tuple, set, frozenset, dict)):
                values += itertools.islice(value.items() if isinstance(value, dict) else value, MAX_ITEMS)
