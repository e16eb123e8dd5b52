"""Finds the models in this machine's caches that a program names."""

from __future__ import annotations

import functools
import itertools
import os
import re
import sys
import time
from typing import Any, Iterable, Mapping

from .._base.opened_models import asked

HUB, CHECKPOINTS = "huggingface/hub/", "torch/hub/checkpoints/"  # below ~/.cache on a node; see taskpacks.Model
OFFLINE = ("HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE", "HF_DATASETS_OFFLINE")  # as in commands/exec.go
# Libraries put these before a short name. If such names are common words, the code must name the library.
IMPLIED = {"sentence-transformers/": "", "cross-encoder/": "", "timm/": "", "Systran/faster-whisper-": "faster_whisper"}
LIBRARIES = re.compile(rb"transformers|diffusers|hugging|timm|torch|whisper|from_pretrained")
WORD = re.compile(r"[\w.+-]+(?:/[\w.+-]*)*")
SETTINGS = (".yaml", ".yml", ".toml", ".json")
MAX_FILES = 20  # with settings, that a program names
LOOK_EVERY = 1.0  # at the caches, in seconds
MAX_TEXT = 1 << 20  # larger files of a program are data; in bytes
MAX_NAME = 250  # characters
MAX_OBJECTS = 50  # that note looks at in one value
MAX_CALLS = 1000  # of a map, whose arguments are noted


def folders() -> tuple[str, str]:
    """Returns the cache of huggingface_hub and the home of torch, as those libraries find them."""
    get = os.environ.get
    base = get("XDG_CACHE_HOME", "~/.cache")
    hub = getattr(sys.modules.get("huggingface_hub.constants"), "HF_HUB_CACHE", None) or get("HF_HUB_CACHE") or get(
        "HUGGINGFACE_HUB_CACHE") or os.path.join(get("HF_HOME", os.path.join(base, "huggingface")), "hub")
    torch = get("TORCH_HOME", os.path.join(base, "torch"))
    return os.path.abspath(os.path.expandvars(os.path.expanduser(hub))), os.path.abspath(os.path.expanduser(torch))


def entries(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:
        return []


def offline_variables() -> list[str]:
    values = [(name, os.environ.get(name, "")) for name in OFFLINE]
    return [name + "=1" for name, value in values if value and value.upper() in ("1", "ON", "YES", "TRUE")]


class Cached:
    """The models of this machine, and what this process has seen of their names outside of its code."""

    def __init__(self) -> None:
        self.places: dict[str, tuple[str, str]] = {}  # the path on a node and the one here, by name
        self.pieces: set[str] = set()  # the texts that may be a name, or the end of one
        self.noted: set[str] = set()  # those among them that the program has used
        self.version = 0  # grows whenever a program may need other models
        self.looked_at = float("-inf")
        self.watches_calls = False  # some code of this process may load a model

    def look(self) -> int:
        """Returns the version, after a look at the caches if the last one is old."""
        if time.monotonic() - self.looked_at < LOOK_EVERY and not asked:
            return self.version
        hub, torch = folders()
        torch = os.path.join(getattr(sys.modules.get("torch.hub"), "_hub_dir", None) or torch + "/hub", "checkpoints")
        places = {
            name[len("models--"):].replace("--", "/"): (HUB + name, os.path.join(hub, name))
            for name in entries(hub) if re.fullmatch(r"(?a)models--\w[\w.-]{0,190}", name)
        }
        places.update({
            name: (CHECKPOINTS + name, os.path.join(torch, name))
            for name in entries(torch) if re.fullmatch(r"(?a)\w[\w.+-]{0,190}(?<!\.partial)", name)
        })
        self.version += bool(places or self.places)  # their files may have changed
        if places != self.places:
            ends = [name[at.end():] for name in places for at in re.finditer(r"^|[/-]", name)]
            self.places, self.pieces = places, {*ends, *(re.split(r"[.-]", end)[0] for end in ends)}
        names, asked[:] = list(asked), []
        self.noted.update(names)
        self.looked_at = time.monotonic()
        return self.version

    def note(self, values: Iterable[Any]) -> bool:
        """Looks for names in the arguments or variables of a call. Reports whether it has found a new one."""
        count = len(self.noted)
        for value in values if self.watches_calls else ():
            queue = [value]
            for item in itertools.islice(queue, MAX_OBJECTS):
                kind = type(item)
                if kind is str:
                    if item in self.pieces or len(item) < MAX_NAME and item.rpartition(":")[2] in self.pieces:
                        self.noted.add(item.rpartition(":")[2])  # as in timm's "hf-hub:"
                elif kind is not int and kind is not float and len(queue) < MAX_OBJECTS:
                    queue += inside(item)
        self.version += len(self.noted) > count
        return len(self.noted) > count

    def named_by(self, code: Code) -> list[str]:
        """Returns the names of the models that some code may load."""
        if not code.may_load and not code.mentions(name.rpartition("/")[2] for name in self.places):
            return sorted(self.noted & self.places.keys()) if code.is_whole else []
        self.watches_calls = True
        if code.is_whole:
            self.note(list(getattr(sys.modules.get("__main__"), "__dict__", {}).values()))
        words, identifiers = code.words()
        given = [*sys.argv[1:], *(value for name, value in os.environ.items() if name in words)]
        words = words.union(self.noted, WORD.findall(" ".join(given)))
        words.update(*map(words_in_file, sorted(word for word in words if word.lower().endswith(SETTINGS))[:MAX_FILES]))
        starts = [start for start, library in IMPLIED.items() if code.mentions([library])]
        starts += [word for word in words if "/" in word]  # as in f"openai/whisper-{size}"
        files = {word.rpartition("/")[2] for word in words}  # of URLs
        # resnet18(weights=ResNet18_Weights.DEFAULT) reads resnet18-f37072fd.pth. Some files have more after the name.
        builders = [re.sub("_weights$", "", word.lower()) for word in words | identifiers if re.search(r"\d|net", word)]
        builders = builders if code.mentions(["torchvision", "torch.hub"]) else []

        def is_named(name: str) -> bool:
            if self.places[name][0].startswith(CHECKPOINTS):
                return name in files or name.startswith(tuple(word + end for word in builders for end in "-_"))
            is_of_timm = name.startswith("timm/") and name[5:].partition(".")[0] in words and code.mentions(["timm"])
            return is_of_timm or name in words or any(name[len(at):] in words for at in starts if name.startswith(at))

        return sorted(filter(is_named, self.places))


def words_in_file(path: str) -> list[str]:
    """Returns the words in a file of settings. WORD has dropped the slash before an absolute path."""
    for full in path, os.path.join("".join(sys.path[:1]), path), os.sep + path:
        if os.path.isfile(full) and os.path.getsize(full) <= MAX_TEXT and os.access(full, os.R_OK):
            with open(full, "rb") as file:
                return WORD.findall(without_comments(file.read()))
    return []


def without_comments(content: bytes) -> str:
    return re.sub(r"(?m)(^|\s)#.*", "", content.decode(errors="replace"))


def inside(value: Any) -> Iterable[Any]:
    """Returns the first parts of a container or of an object with attributes."""
    for kind in list, tuple, set, frozenset:
        if issubclass(type(value), kind):
            return list(itertools.islice(getattr(kind, "__iter__")(value), MAX_OBJECTS))
    if issubclass(type(value), dict):
        return list(itertools.islice(dict.values(value), MAX_OBJECTS))
    if type(value) is functools.partial:
        return value.args, value.keywords
    try:
        is_plain = type(value).__module__ != "builtins" and not issubclass(type(value), type)
        return [object.__getattribute__(value, "__dict__")] if is_plain else ()
    except Exception:  # a proxy may run any code
        return ()


class Code:
    """The files of a program."""

    def __init__(self, files: Mapping[str, bytes], is_whole: bool) -> None:
        """is_whole is False for the part of a notebook, whose other cells may load models for other purposes."""
        self.files, self.is_whole = {path: text for path, text in files.items() if len(text) <= MAX_TEXT}, is_whole
        self.known: tuple[set[str], set[str]] | None = None

    @functools.cached_property
    def may_load(self) -> bool:
        """Whether it mentions a library for models."""
        return any(map(LIBRARIES.search, self.files.values()))

    def mentions(self, texts: Iterable[str]) -> bool:
        return any(text.encode() in content for text in texts for content in self.files.values())

    def words(self) -> tuple[set[str], set[str]]:
        """Returns the words in its strings and data files, and its identifiers. Comments often name other models."""
        import ast

        if self.known is None:
            texts: list[str] = []
            identifiers: set[str] = set()
            for path, content in self.files.items():
                try:
                    nodes = list(ast.walk(ast.parse(content))) if path.endswith(".py") else None
                except (SyntaxError, ValueError, RecursionError):
                    nodes = None
                if nodes is None:
                    texts.append(without_comments(content))
                    continue
                docs = {node.value for node in nodes if isinstance(node, ast.Expr)}
                texts += [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)
                          and (node not in docs or WORD.fullmatch(node.value))]
                identifiers.update(getattr(node, "id", "") or getattr(node, "attr", "") for node in nodes)
            self.known = set(WORD.findall(" ".join(texts))), identifiers
        return self.known


cached = Cached()
