"""The folders of the option data, which calls only read. They are a part of each version of the program's folder."""

from __future__ import annotations

import itertools
import os
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Set, Tuple

from .._base.conventions import is_inside, portable, relative
from .._base.interruptible import holding
from .._values.failures import ClusterError
from .folder import Folder, folders, opening
from .format import digest_of
from .link import Link

MAX_FOLDERS = 16  # see MaxData in node/internal/folders/format.go


class Data(NamedTuple):
    """A data folder at one moment."""

    root: str  # where calls find it
    content: str  # a digest
    pages: List[Dict[str, Any]]
    link: Optional[Link] = None  # has its files; None if it has come along with this task, so that the nodes have them

    def for_head(self) -> Dict[str, Any]:
        return {"root": portable(self.root), "content": self.content, "pages": self.pages}

    def key(self, project: str) -> str:
        return "%s=%s" % (relative(self.root, project), self.content)

    def now(self, nodes: Any) -> Data:
        return read(self.root, self.link.folder.root, nodes) if self.link else self

    def send_missing(self, nodes: Any, missing: Set[str]) -> bool:
        if self.link is None:
            return True
        with holding(self.link.folder.lock):
            return self.link.send_missing(nodes, missing)


def snapshot(paths: Sequence[str], project: str, nodes: Any, known: Dict[str, Dict[str, Any]]) -> Tuple[Data, ...]:
    """Returns the folders of option.check_data as they are now. known is the result of option.came_along."""
    sources = sources_of(paths, project)
    return tuple(
        Data(root, known[real]["content"], known[real]["pages"]) if real in known else read(root, real, nodes)
        for root, real in sorted(sources.items())
    )


def sources_of(paths: Sequence[str], project: str) -> Dict[str, str]:
    """Returns the real folder for each path at which calls will find one. With a link, they find both names."""
    sources = {}
    for path in paths:
        real = os.path.realpath(path)
        sources[real] = real
        if not is_inside(path, project):  # a link in there goes along, and leads to real
            sources[path] = real
    check_places(sorted(sources), project)
    return sources


def check_places(roots: Sequence[str], project: str) -> None:
    if len(roots) > MAX_FOLDERS:
        raise ValueError(
            "data: %d folders are too many, so name one around some of them. The limit is %d, and a path with a link"
            " counts twice" % (len(roots), MAX_FOLDERS)
        )
    for root in roots:
        if is_inside(project, root) or is_inside(os.getcwd(), root):
            raise ValueError(
                "data: %s contains %s, where calls may write. Name the folders beside or inside of that instead" % (
                    root, "the folder " + project if is_inside(project, root) else "the working directory",
                )
            )
    for inner, outer in itertools.permutations(roots, 2):
        if is_inside(inner, outer):
            raise ValueError("data: %s is inside of %s, so name only one of them" % (inner, outer))


def read(root: str, real: str, nodes: Any) -> Data:
    if not os.path.isdir(real):
        raise ValueError("data: there is no longer a folder %s" % real)
    folder = data_at(real)
    with holding(folder.lock):
        link = folder.link_to(nodes, may_stay=False)
        if not link.rules.get("max_data"):
            del folder.links[nodes]  # the next call asks again
            raise ClusterError("This cluster cannot take data= yet. Upgrade all of its nodes.", "upgrade_needed", 409)
        folder.refresh(nodes, link)
        pages = link.pages(nodes)
        folder.index.save_soon()
        return Data(root, digest_of(folder.index.terms).hex(), pages, link)


def data_at(root: str) -> Folder:
    """Other calls may have the same folder as their project. That is another object, so no two locks wait for each
    other."""
    with opening[0]:
        key = os.path.join(root, os.curdir)
        return folders.get(key) or folders.setdefault(key, Folder(root))
