"""How paths and text files on a Mac or on Windows differ from those on the nodes.

The nodes know C:\\data as /C/data, and \\\\server\\share as /UNC/server/share. A path travels in that form."""

from __future__ import annotations

import functools
import os
import sys

VARIABLE = "_PYTASKS_CONVENTIONS"  # has the result of own, in a process on a node


@functools.lru_cache(maxsize=None)
def own() -> str:
    """Returns what differs for this program, with commas between the words: windows, case and forms if the disk ignores
    those, and encoding=NAME. On a node, it is what differs for the caller."""
    if sys.platform == "linux":
        return os.environ.get(VARIABLE, "")
    import codecs
    import locale

    # The command line starts Python with -I, but the user's program would see the variable.
    is_utf8 = sys.flags.ignore_environment and os.environ.get("PYTHONUTF8") == "1"
    encoding = "utf-8" if is_utf8 else codecs.lookup(locale.getpreferredencoding(False)).name
    words = {"windows": os.name == "nt", "case": ignores_case(os.getcwd()), "forms": sys.platform == "darwin"}
    words["encoding=" + encoding] = encoding not in ("utf-8", "ascii")
    return ",".join(word for word, applies in words.items() if applies)


def ignores_case(folder: str) -> bool:
    """Asks the disk for an entry of a folder in another case, or else for the folder itself."""
    try:
        names = [name for name in os.listdir(folder) if name.isascii() and name != name.swapcase()]
        folder, name = (folder, names[0]) if names else os.path.split(folder)
        return os.path.samestat(*(os.lstat(os.path.join(folder, one)) for one in (name, name.swapcase())))
    except OSError:
        return False


def folded(name: str, ignores_case: bool = True) -> str:
    """Returns what the spellings of a name have in common."""
    if not name.isascii():
        import unicodedata

        name = unicodedata.normalize("NFC", name)
    return name.lower() if ignores_case else name


def from_windows(path: str) -> str:
    """Returns a path of Windows as the nodes know it. That of a node stays as it is."""
    if path.startswith("\\\\?\\"):
        path = "\\" + path[7:] if path[4:8].upper() == "UNC\\" else path[4:]
    if path.startswith("\\\\"):
        path = "/UNC" + path[1:]
    elif path[1:3] in (":\\", ":/") and path[0].isalpha():
        path = "/" + path[0].upper() + path[2:]
    return path.replace("\\", "/")


def to_windows(path: str) -> str:
    """Reverses from_windows, but keeps the slashes."""
    if path.startswith("/UNC/"):
        return "/" + path[4:]
    has_drive = path[:1] == "/" and "A" <= path[1:2] <= "Z" and path[2:3] in ("", "/")
    return path[1] + ":/" + path[3:] if has_drive else path


def portable(path: str | os.PathLike[str]) -> str:
    """Returns a path of this machine as the nodes know it."""
    text = os.fspath(path)
    if os.name != "nt":
        return text
    return from_windows(os.path.abspath(text) if text[1:2] == ":" and text[2:3] not in ("\\", "/") else text)


def native(path: str) -> str:
    """Reverses portable."""
    return to_windows(path).replace("/", "\\") if os.name == "nt" else path


def relative(path: str, start: str) -> str:
    """Is os.path.relpath with slashes. It also takes paths on different drives."""
    try:
        return portable(os.path.relpath(path, start))
    except ValueError:
        return "../" * portable(start).count("/") + portable(path)[1:]


def is_inside(path: str, folder: str) -> bool:
    """Takes absolute paths of this machine."""
    return (os.path.normcase(path) + os.sep).startswith(os.path.normcase(folder).rstrip(os.sep) + os.sep)
