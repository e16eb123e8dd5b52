"""Files that tasks take and return."""

import os

SHA256_LENGTH = 64  # hexadecimal digits
VALUE_TYPE = "application/vnd.pytasks.value"  # nodes link and move such files instead of copying them
# Replaces that type for a new value that the program can send or compute again. It then has one copy, and its name
# begins with EPHEMERAL. The next 8 digits are its CRC-32, and the 8 after those stand for the node that holds it.
EPHEMERAL_TYPE, EPHEMERAL = "application/vnd.pytasks.ephemeral", "00707476616c7565"


class File:
    """A file that a task takes or returns.

        @task
        def plot(data: File) -> File:
            rows = open(data.path).read()
            ...
            return File("plot.png")

    In a program, File("data.csv") sends the file to the cluster when it is an argument. The file that a
    task returns is fetched only when you use it: with save, open, read_bytes, read_text or path."""

    __slots__ = (
        "name", "type", "size", "sha256", "_path", "_source", "_sent", "_parts", "_digest", "_fetched", "__weakref__",
    )

    def __init__(self, path, name=None, type=None):
        """Takes the path of an existing file. name replaces its name, and type is a media type such as
        "image/png". By default, the name tells the type."""
        self._path = os.path.abspath(os.fspath(path))
        if not os.path.isfile(self._path):
            raise FileNotFoundError("File(%r): there is no such file" % (path,))
        self.name, self.type = name or os.path.basename(self._path), type
        self.size = os.path.getsize(self._path)
        self.sha256 = None  # known once the cluster has the file
        self._source = None  # the nodes that have it, and the task that refers to it; None for a local file
        self._sent = None  # where and when upload has sent it
        self._parts = None  # the content, if it is in memory

    @classmethod
    def _of_buffers(cls, parts, name, type=None):
        """Returns a File whose content is a list of contiguous buffers. They are not copied, so they must not change
        until the File has been sent."""
        from .buffers import views_of

        file = cls.__new__(cls)
        file._parts = views_of(parts)
        file.name, file.type, file.size = name, type or VALUE_TYPE, sum(map(len, file._parts))
        file.sha256 = file._path = file._source = file._sent = None
        file._digest = None  # the SHA-256 of an ephemeral value that was sent from these buffers
        return file

    def _buffer(self):
        """Returns the content as a writable memoryview of bytes. Changes affect neither the file nor other buffers."""
        from .buffers import buffer_of

        return buffer_of(self)

    def __repr__(self):
        return "File(%r, size=%r)" % (self.name, self.size)

    def __deepcopy__(self, memo):
        """memo[File] may be a function that sends a local file. The copy then stays what the file is now."""
        import copy

        return from_json(memo[File](self)) if File in memo and self._source is None else copy.copy(self)

    def __fspath__(self):
        return self.path

    @property
    def path(self) -> str:
        """The path of the file on this machine. If a task returned the file, this first fetches it to a
        scratch folder. Do not change it there."""
        if self._path is None or not os.path.exists(self._path):
            if self._source is None and self._parts is None:
                raise FileNotFoundError("the file %s has been deleted" % self._path)
            import atexit
            import shutil
            import tempfile

            folder = tempfile.mkdtemp(prefix="pytasks-")
            atexit.register(shutil.rmtree, folder, ignore_errors=True)
            self._path = self._fetch(place_in(folder, self.name))
        return self._path

    def open(self, mode="r", **options):
        """Opens the file for reading, like the function open."""
        if set(mode) - set("rbt"):
            raise ValueError("open(%r): files of tasks can only be read" % mode)
        return open(self.path, mode, **options)

    def read_bytes(self) -> bytes:
        with self.open("rb") as file:
            return file.read()

    def read_text(self, encoding="utf-8") -> str:
        with self.open(encoding=encoding) as file:
            return file.read()

    def save(self, to=".") -> str:
        """Writes the file to a path, or under its own name to a folder, and returns the path. If the path
        ends with a slash, the folder is created."""
        to = os.fspath(to)
        if to.endswith(("/", os.sep)):
            os.makedirs(to, exist_ok=True)
        if os.path.isdir(to):
            to = place_in(to, self.name, is_told=True)
        if self._path is None or not os.path.exists(self._path):
            return self._fetch(to)
        import shutil

        return shutil.copyfile(self._path, to)

    def _fetch(self, to):
        if self._parts is not None:
            with open(to, "wb") as file:
                file.writelines(self._parts)
            return to
        nodes, task = self._source
        nodes.download(self, task, to)
        return to

    def _as_json(self):
        """Returns the JSON object for a file that the cluster has."""
        type = VALUE_TYPE if self.type == EPHEMERAL_TYPE else self.type or ""
        return {"$file": self.sha256, "name": self.name, "size": self.size, "type": type}


File.__module__ = "pytasks"  # how _values/plain.py recognises it


def from_json(value):
    """Converts a JSON object to a File if it has that form. Use it as the object_hook of json.loads."""
    sha256 = value.get("$file")
    if not isinstance(sha256, str) or len(sha256) != SHA256_LENGTH:
        return value
    file = File.__new__(File)
    file.sha256, file._path, file._source, file._sent = sha256, value.get("path"), (None, None), None
    file._parts = None
    file._fetched = None  # the content of a value, between its download and the first _buffer
    file.name, file.type, file.size = value.get("name") or "file", value.get("type"), value.get("size")
    return file


def place_in(folder, name, is_told=False):
    """Returns the path for a name, without its folders: it comes from whoever wrote the task."""
    from .._base.file_names import first_free, spelling_in, tell_changed

    name = name.replace("\\", "/").replace("\0", "").rpartition("/")[2]
    name = name if name.strip(". ") else "file"
    here = first_free(name, lambda one: spelling_in(folder, one) in ("", one))
    tell_changed({name: here} if is_told and here != name else {})
    return os.path.join(folder, here)
