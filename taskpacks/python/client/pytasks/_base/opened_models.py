"""Notes the models that this program asks huggingface_hub for. It may have their names from anywhere."""

from __future__ import annotations

import sys

from .on_import import after_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

asked: list[str] = []  # a name for each request; _environment/model_names.py takes them
MAX_ASKED = 10_000


def adapt(module: Any) -> None:
    original = getattr(module, "repo_folder_name", None)

    def repo_folder_name(*args: Any, **kwargs: Any) -> Any:
        if kwargs.get("repo_type") == "model" and len(asked) < MAX_ASKED:
            asked.append(kwargs.get("repo_id", ""))
        return original and original(*args, **kwargs)

    if original:
        module.repo_folder_name = repo_folder_name


if "_pytasks_runner" not in sys.modules:  # a worker sends no models
    after_import("huggingface_hub.file_download", adapt)
