"""Notes the environment variables that the program's code has missed. Only the caller knows whether it has them: see
pytasks._checks.missed. The notes have names, never values."""

from __future__ import annotations

import os
import re
from types import CodeType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Dict, Iterator, List, Optional, Set, Tuple

MAX_NOTES = 200
NAME = re.compile(r"[\w.-]{1,100}")
PREFIX = re.compile(r"[A-Z][A-Z0-9_]{2,}|[A-Z]_")


class Missed:
    """The notes of one call."""

    def __init__(self, pack: Any, request: Dict[str, Any]) -> None:
        self.pack = pack
        self.secrets = [value for value in request.get("env", {}).values() if value]
        self.known: Set[Any] = set()
        self.found: List[Dict[str, Any]] = []

    def add_name(self, name: str, frame: FrameType, is_removed: bool) -> None:
        """Takes a lookup that has failed. A local call would not find a variable either after it has removed it."""
        if name not in self.known and len(self.found) < MAX_NOTES and not self.is_import(frame):
            self.known.add(name)
            if not is_removed:
                self.keep(name)

    def add_search(self, frame: FrameType) -> None:
        """Takes a loop over all variables. Most only copy them for a command, but some look for a prefix."""
        frames = [frame, frame.f_back] if frame.f_code.co_name.startswith("<") and frame.f_back else [frame]
        codes = [frame.f_code, *(code for code in frame.f_code.co_consts if isinstance(code, CodeType))]
        if any("startswith" in code.co_names for code in codes) and not self.is_import(frame):
            values = [value for code in codes for value in (*code.co_consts, *map(frame.f_globals.get, code.co_names))]
            values += [value for outer in frames for name, value in outer.f_locals.items() if "prefix" in name]
            for value in values:
                for text in value[:MAX_NOTES] if type(value) is tuple else [value]:
                    if type(text) is str and PREFIX.fullmatch(text):
                        self.keep(text, is_prefix=True)

    def add_settings(self, cls: Any, given: Dict[str, Any], frame: FrameType) -> None:
        """Takes the creation of a BaseSettings of pydantic, which reads a copy of all variables."""
        key = cls, *given
        if key in self.known or self.is_import(frame):
            return
        self.known.add(key)
        config = cls.model_config if hasattr(cls, "model_config") else {
            name: getattr(cls.__config__, name, None) for name in ("case_sensitive", "env_nested_delimiter")
        }
        config = {**config, **{name[1:]: value for name, value in given.items() if name.startswith("_")}}
        for name in names_of_fields(cls, config.get("env_prefix") or "", given):
            self.keep(name, any_case=not config.get("case_sensitive"))
            if config.get("env_nested_delimiter"):
                self.keep(name + config["env_nested_delimiter"], True, not config.get("case_sensitive"))

    def keep(self, name: str, is_prefix: bool = False, any_case: bool = False) -> None:
        key: Tuple[str, bool, bool] = name, is_prefix, any_case
        if key in self.known or len(self.found) >= MAX_NOTES or not NAME.fullmatch(name):
            return
        self.known.add(key)
        if any(secret in name for secret in self.secrets):
            return  # whoever may read the result may not know the secrets
        note: Dict[str, Any] = {"name": name}
        if is_prefix or any_case:
            names = map(os.fsdecode, getattr(os.environ, "_data").keys())
            seen = [other for other in names if other.lower().startswith(name.lower())]
            note.update(is_prefix=is_prefix, any_case=any_case, seen=seen)
        self.found.append(note)

    def is_import(self, frame: Optional[FrameType]) -> bool:
        """Reports whether the worker, not a function, imports the running code. The caller sends what it computes."""
        outermost = ""
        while frame is not None:
            if self.pack.modules.contains(frame.f_globals.get("__file__")):
                outermost = frame.f_code.co_name
            frame = frame.f_back
        return outermost == "<module>"


def names_of_fields(cls: Any, prefix: str, given: Dict[str, Any]) -> Iterator[str]:
    """Yields the variables for the fields of a BaseSettings that have no argument."""
    if not hasattr(cls, "model_config"):  # pydantic 1
        for field in cls.__fields__.values():
            yield from () if field.alias in given else sorted(field.field_info.extra["env_names"])
        return
    for name, field in cls.model_fields.items():
        choices = getattr(field.validation_alias, "choices", [field.validation_alias])
        aliases = [getattr(choice, "path", [choice])[0] for choice in choices if choice]
        if given.keys().isdisjoint([name, *aliases]):
            yield from aliases
            if not aliases or cls.model_config.get("populate_by_name") or cls.model_config.get("validate_by_name"):
                yield prefix + name
