"""Lets a process use the models that have come with its program, whatever the hub says to a node without a token.

A request about such a model goes to the hub first, as on the caller's machine. If the hub refuses it or does not
answer, the library hears that it is offline, and uses its cache. Commands get this file without the rest of the
runner, so it imports none of ours: see cache.go."""

from __future__ import annotations

import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

SENT = os.environ.get("_PYTASKS_MODELS", "").split()
CONNECT_TIMEOUT = 3.0  # for a request that the cache can answer, in seconds
TRY_AGAIN = 60  # how long a hub that has not answered counts as absent, in seconds
MAX_FAILURES = 3  # of other requests to a hub that has never answered; the library would go on for half a minute
MISSING = ("LocalEntryNotFoundError", "RepositoryNotFoundError", "GatedRepoError")
NAME_IT = 'If your machine has it in its cache, write "%s" in the code of your program, and it goes along.'
USE_TOKEN = (
    'If a node must download it with a token, add secrets=["HF_TOKEN"] to @task or to the pool, and run'
    " `pytasks var set HF_TOKEN --pack %s`."
)


class Hub:
    def __init__(self, pack: str, is_installed: bool) -> None:
        """pack is "" for a command."""
        self.pack, self.is_installed = pack, is_installed
        self.failures, self.has_answered, self.absent_until = 0, False, 0.0

    def install(self, after_import: Callable[[str, Callable[[Any], None]], None]) -> None:
        after_import("huggingface_hub.utils._http", self.adapt_sessions)
        after_import("huggingface_hub.file_download", lambda module: self.explain(module, "hf_hub_download"))
        after_import("huggingface_hub._snapshot_download", lambda module: self.explain(module, "snapshot_download"))
        after_import("torch.hub", self.adapt_torch)

    def adapt_sessions(self, module: Any) -> None:
        """The session is one of httpx, or before version 1.0, of requests."""
        def get_session(original: Callable[..., Any]) -> Any:
            session = original()
            if "send" not in vars(session):
                wrap(session, "send", lambda send, request, **options: self.send(module, send, request, options))
            return session

        if hasattr(module, "OfflineModeIsEnabled"):
            wrap(module, "get_session", get_session)

    def send(self, module: Any, send: Callable[..., Any], request: Any, options: dict[str, Any]) -> Any:
        path, offline = str(request.url).partition("?")[0] + "/", module.OfflineModeIsEnabled
        if not (request.method == "HEAD" and "/resolve/" in path or request.method == "GET" and "/api/models/" in path):
            return send(request, **options)
        is_sent = any("/%s/" % name in path for name in SENT)
        if time.monotonic() < self.absent_until and (is_sent or self.failures >= MAX_FAILURES):
            raise offline("This node cannot reach %s." % request.url)
        if is_sent and hasattr(request, "extensions"):
            request.extensions["timeout"] = {**request.extensions.get("timeout", {}), "connect": CONNECT_TIMEOUT}
        elif is_sent and not isinstance(options.get("timeout"), tuple):
            options["timeout"] = CONNECT_TIMEOUT, options.get("timeout")
        try:
            response = send(request, **options)
        except offline:
            raise
        except Exception as err:
            self.failures, self.absent_until = self.failures + (not self.has_answered), time.monotonic() + TRY_AGAIN
            if not is_sent:
                raise
            raise offline("This node cannot reach %s." % request.url) from err
        self.failures, self.has_answered, self.absent_until = 0, True, 0.0
        is_answer = response.headers.get("X-Error-Code") in ("EntryNotFound", "RevisionNotFound")
        if is_sent and response.status_code >= 400 and not is_answer:
            response.close()
            raise offline("The hub has answered %s with the status %d." % (request.url, response.status_code))
        return response

    def explain(self, module: Any, function: str) -> None:
        def download(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            try:
                return original(*args, **kwargs)
            except Exception as err:
                if any(cls.__name__ in MISSING for cls in type(err).__mro__):
                    name, kind = args[0] if args else kwargs.get("repo_id"), kwargs.get("repo_type") or "model"
                    self.advise(err, name, may_travel=kind == "model", needs_token=True)
                raise

        wrap(module, function, download)

    def adapt_torch(self, module: Any) -> None:
        def download(original: Callable[..., Any], url: str, dst: str, *args: Any, **kwargs: Any) -> Any:
            if os.path.basename(os.path.dirname(dst)) != "checkpoints" or os.path.exists(dst):
                return original(url, dst, *args, **kwargs)
            import fcntl

            folder = os.open(os.path.dirname(dst), os.O_RDONLY)
            try:
                fcntl.flock(folder, fcntl.LOCK_EX)  # torch has no lock, so each worker would download the file
                return None if os.path.exists(dst) else original(url, dst, *args, **kwargs)
            except OSError as err:
                self.advise(err, os.path.basename(dst), may_travel=True, needs_token=False)
                raise
            finally:
                os.close(folder)

        wrap(module, "download_url_to_file", download)

    def advise(self, err: Exception, name: object, may_travel: bool, needs_token: bool) -> None:
        texts = ["pytasks: this node cannot get %s." % name]
        if name in SENT:
            texts.append("The copy from your machine lacks this file: load the model there once, in the same way.")
        elif may_travel and not self.is_installed:
            texts.append(NAME_IT % name)
        if needs_token and self.pack:
            texts.append(USE_TOKEN % self.pack)
        notes = vars(err).setdefault("__notes__", [])
        if len(texts) > 1 and not notes:
            notes.append(" ".join(texts))
            if sys.version_info < (3, 11) and err.args and isinstance(err.args[0], str):  # it prints no notes
                err.args = (err.args[0] + "\n" + notes[0], *err.args[1:])


def wrap(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """Replaces a function, if this version of the library has it. around gets the original before the arguments."""
    import functools

    original = getattr(owner, name, None)
    if original is not None:
        setattr(owner, name, functools.wraps(original)(lambda *args, **kwargs: around(original, *args, **kwargs)))
