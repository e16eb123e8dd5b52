"""Hands the files in a result to the node."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Tuple


class ResultFiles:
    """The new files in one result or item. The node runs on the same machine, so it only needs their paths."""

    def __init__(self, folder: str, continues: bool) -> None:
        """folder is the working directory of the call. If the task continues, it may change its files, so the node
        gets copies."""
        self.folder, self.continues = folder, continues
        self.paths: List[str] = []
        self.known: Dict[int, Tuple[Any, str]] = {}  # each File and its path, by its id

    def send(self, file: Any) -> Dict[str, str]:
        """Returns the JSON object for a File of this machine."""
        if id(file) not in self.known:
            self.paths.append(self.place(file))
            self.known[id(file)] = file, self.paths[-1]
        return {"$file": "", "path": self.known[id(file)][1], "name": file.name, "type": file.type or ""}

    def place(self, file: Any) -> str:
        """Returns a path in the folders of the task that has the content of a File."""
        folder = os.path.realpath(self.folder)
        if file._parts is not None:
            path = new_path(folder)
            with open(path, "xb") as out:
                out.writelines(file._parts)
            return path
        path = os.path.realpath(file._path)
        if self.continues or not path.startswith(os.path.dirname(folder) + os.sep):  # that has all folders of the task
            import shutil

            return shutil.copyfile(path, new_path(folder))
        return path


def new_path(folder: str) -> str:
    return os.path.join(folder, ".pytasks-" + os.urandom(8).hex())
