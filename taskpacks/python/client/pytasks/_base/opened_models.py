"""Notes the models that this program asks huggingface_hub for. It may have their names from anywhere."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

MODULE = "huggingface_hub.file_download"
asked: list[str] = []  # a name for each request; _environment/model_names.py takes them
MAX_ASKED = 10_000


class Finder:
    """Adapts MODULE as soon as the program imports it."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name != MODULE:
            return None
        others = [finder for finder in sys.meta_path if not isinstance(finder, Finder) and hasattr(finder, "find_spec")]
        spec: Any = next(filter(None, (finder.find_spec(name, path, target) for finder in others)), None)
        if spec is not None and hasattr(spec.loader, "path"):  # then the loader is for this module alone
            run = spec.loader.exec_module

            def exec_module(module: Any) -> None:
                run(module)
                adapt(module)

            spec.loader.exec_module = exec_module
        return spec


def adapt(module: Any) -> None:
    original = getattr(module, "repo_folder_name", None)

    def repo_folder_name(*args: Any, **kwargs: Any) -> Any:
        if kwargs.get("repo_type") == "model" and len(asked) < MAX_ASKED:
            asked.append(kwargs.get("repo_id", ""))
        return original and original(*args, **kwargs)

    if original:
        module.repo_folder_name = repo_folder_name


if MODULE in sys.modules:
    adapt(sys.modules[MODULE])
elif "_pytasks_runner" not in sys.modules:  # a worker sends no models
    sys.meta_path.insert(0, Finder())
