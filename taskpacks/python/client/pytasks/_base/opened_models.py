"""Notes the models that this program asks huggingface_hub for. It may have their names from anywhere."""

from __future__ import annotations

import sys

from . import patches

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

asked: list[str] = []  # a name for each request; _environment/model_names.py takes them
MAX_ASKED = 10_000


def note(original: Any, /, *args: Any, **kwargs: Any) -> Any:
    if kwargs.get("repo_type") == "model" and len(asked) < MAX_ASKED:
        asked.append(kwargs.get("repo_id", ""))
    return original(*args, **kwargs)


if "_pytasks_runner" not in sys.modules:  # a worker sends no models
    patches.wrap_on_import("huggingface_hub.file_download", "repo_folder_name", note)
