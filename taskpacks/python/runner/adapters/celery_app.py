"""Turns the tasks of a Celery application into those of a pack. The package pytasks.celery runs them."""

from __future__ import annotations

import functools
import importlib
import re
from operator import attrgetter
from typing import Any, Callable, Dict, List, Tuple

from pytasks._adapter import KEYWORDS, params_of, summary_of
from pytasks._program import hooks

from ..base.errors import PackError, describe_error

RUNS_CODE = re.compile("pickle|dill|x-python-serialize", re.IGNORECASE)  # in the names of serializers
MAX_ATTEMPTS = 100
# Celery has these only for messages of its old versions, or they are never sent.
UNUSED = ("celery.chain", "celery.chunks")


def load(pack: Any, path: str) -> None:
    """Imports the application at a path such as "shop.celery:app", and adds its tasks to a runner.Application."""
    try:
        importlib.import_module("pytasks.celery")
    except ModuleNotFoundError as err:
        raise PackError(str(err)) from None
    from pytasks.celery import _describe, _worker

    app = find_app(path)
    app.set_current()
    app.set_default()
    app.loader.init_worker()  # imports the modules with tasks
    app.finalize()
    check_settings(app)
    _describe.prepare(app)
    worker = _worker.Worker(app, lambda err: describe(pack, err))
    add_tasks(pack, worker)
    try:
        worker.concurrency = _describe.concurrency_of(app, pack)
        if pack.describing:
            pack.warnings += _describe.warnings(app, pack)
    except ValueError as err:
        raise PackError(str(err)) from None
    hooks.start_hooks.insert(0, worker.run)


def describe(pack: Any, err: BaseException) -> Dict[str, Any]:
    frame: Dict[str, Any] = describe_error(pack, err, "the task")
    # The first frames are those of Celery's tracer.
    frame["traceback"] = re.sub(r'  File "[^"]*/celery/app/trace\.py", .*\n(?:    .*\n)*', "", frame["traceback"])
    frame.pop("retry", None)
    return dict(frame, module=type(err).__module__)


def find_app(path: str) -> Any:
    celery = importlib.import_module("celery")
    module_name, _, attribute = path.partition(":")
    module = importlib.import_module(module_name)
    try:  # without a variable, it looks where `celery -A shop` does
        app = attrgetter(attribute)(module) if attribute else importlib.import_module("celery.app.utils").find_app(path)
    except AttributeError:
        app = None
    if not isinstance(app, celery.Celery):
        names = [name for name, value in vars(module).items() if issubclass(type(value), celery.Celery)]
        hint = "use %s:%s" % (module_name, names[0]) if names else "name it as MODULE:VARIABLE, such as shop.celery:app"
        raise PackError("%s is not a Celery application: %s" % (path, hint))
    return app


def check_settings(app: Any) -> None:
    from pytasks.celery import _client

    if not _client.uses_pytasks(app):
        raise PackError(
            "the broker of the application is %s, so its tasks would send their retries and links there. Set it to"
            " pytasks://; if it comes from an environment variable, set that with `pytasks var set`. The variable"
            " CELERY_BROKER_URL overrides the settings"
            % _client.hide_secrets(str(app.conf.broker_write_url or "not set"))
        )
    if str(app.backend_cls or app.conf.result_backend).startswith("rpc"):
        raise PackError("the result backend rpc:// needs the queues of a broker: use pytasks:// instead")
    if app.conf.task_protocol != 2:
        raise PackError("pytasks:// needs task_protocol = 2, which is the default of Celery: remove that setting")


def add_tasks(pack: Any, worker: Any) -> None:
    from pytasks.celery import _chords, _publish, _worker

    app = worker.app
    tasks = [CeleryTask(pack, worker, task) for name, task in sorted(app.tasks.items()) if name not in UNUSED]
    by_type = {task.name: task for task in tasks}
    model = by_type[pack.type_name("celery.accumulate")]

    def find(name: str) -> Tuple[Any, Dict[str, Any]]:
        if name not in by_type:
            raise PackError("the current release no longer has the task %s" % name)
        return by_type[name].task, by_type[name].spec()["meta"]

    own = [
        OwnTask(model, _publish.STORE, "Holds a result for an id that has no task of its own.", _worker.store_result),
        OwnTask(
            model, _publish.JOIN, "Waits for the header of a chord, and sends its body.",
            lambda arguments: _chords.join(app, worker.accept, arguments),
        ),
        OwnTask(
            model, _publish.ABORT, "Runs the errbacks and signals of a task that was revoked or killed.",
            lambda arguments: str(worker.handle_abort(find, arguments)),
        ),
    ]
    everything: List[Any] = [*tasks, *own]
    for task in everything:
        if pack.tasks.setdefault(task.name, task) is not task:
            raise PackError("two tasks are named %s: rename one" % task.name)


def runs_code(app: Any) -> bool:
    """Reports whether those who submit tasks can make the application unpickle something. That includes results."""
    conf = app.conf
    if conf.accept_content is None:
        return False  # kombu then refuses all but JSON
    return any(RUNS_CODE.search(name) for name in [*conf.accept_content, *(conf.result_accept_content or ())])


class CeleryTask:
    """A task of the application."""

    is_adapter = True

    def __init__(self, pack: Any, worker: Any, task: Any) -> None:
        self.pack, self.worker, self.task = pack, worker, task
        self.name: str = pack.type_name(task.name)

    @functools.lru_cache(maxsize=None)
    def spec(self) -> Dict[str, Any]:
        from pytasks.celery import _describe, _messages, _publish

        app, call = self.worker.app, _messages.describe_call(self.task)
        try:
            spec = _describe.spec_options(app, self.task, self.pack)
        except ValueError as err:
            raise PackError(str(err)) from None
        params = list(params_of(call, _messages.KEY))
        spec.update(name=self.name, params=params, on_abort=self.pack.type_name(_publish.ABORT))
        spec["meta"].update(app=app.main, call=call)
        doc = summary_of(self.task.run)
        if doc:
            spec["doc"] = doc
        if runs_code(app):
            spec["runs_code"] = True
        return spec

    def run_raw(self, arguments: Dict[str, Any]) -> str:
        result: str = self.worker.execute(self.task, self.spec()["meta"], arguments)
        return result


class OwnTask:
    """A task of the adapter. It runs where the tasks that are built into Celery run, and can be repeated safely."""

    is_adapter = True

    def __init__(self, model: CeleryTask, name: str, doc: str, run_raw: Callable[[Dict[str, Any]], str]) -> None:
        self.model, self.doc, self.run_raw = model, doc, run_raw
        self.name: str = model.pack.type_name(name)

    def spec(self) -> Dict[str, Any]:
        model = self.model.spec()
        return {
            **{field: model[field] for field in ("release", "concurrency", "where", "runs_code") if field in model},
            "name": self.name, "doc": self.doc, "params": [KEYWORDS],
            "retry_on": ["crash", "worker_lost", "Refused"], "max_attempts": MAX_ATTEMPTS,
        }
