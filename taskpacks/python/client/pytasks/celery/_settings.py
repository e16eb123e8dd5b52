# mypy: disable-error-code="import"
"""Tells the user at the install which settings of the application have no effect, another one, or an unknown one."""

import ast
import importlib.util
import re
import sys
import warnings
from pathlib import Path
from typing import Any, Dict, List, Mapping, Set

from celery import Task, signals
from celery.app.defaults import DEFAULTS

from . import _client, _options

# Whoever adds a name to these two lists has read what Celery does with it. The install names all others that are set.
KNOWN_SETTINGS = """
    accept_content enable_utc imports include timezone
    beat_cron_starting_deadline beat_max_loop_interval beat_schedule beat_schedule_filename beat_scheduler
    beat_sync_every result_accept_content result_cache_max result_extended result_serializer
    security_cert_store security_certificate security_digest security_key security_key_password
    task_acks_late task_acks_on_failure task_acks_on_failure_or_timeout task_acks_on_timeout
    task_allow_error_cb_on_chord_header task_always_eager task_annotations task_compression task_create_missing_queues
    task_default_exchange task_default_exchange_type task_default_priority task_default_queue task_default_rate_limit
    task_default_routing_key task_eager_propagates task_ignore_result task_inherit_parent_priority task_protocol
    task_queue_max_priority task_queues task_reject_on_worker_lost task_remote_tracebacks task_repr_maxlevels
    task_retry_on_worker_lost task_routes task_serializer task_soft_time_limit task_store_eager_result
    task_store_errors_even_if_ignored task_time_limit task_track_started
""".split()
KNOWN_OPTIONS = """
    Request Strategy abstract acks_late acks_on_failure acks_on_failure_or_timeout acks_on_timeout default_retry_delay
    expires from_config ignore_result max_retries name priority rate_limit reject_on_worker_lost request_stack
    resultrepr_maxsize retry_on_worker_lost send_events serializer soft_time_limit store_eager_result
    store_errors_even_if_ignored throws time_limit track_started trail typing
""".split()

# The settings that have no effect, and what to use instead. The first pattern that matches a name counts, and None
# means that the setting works. So settings of workers and brokers that a later Celery adds are also reported.
SETTINGS = [
    (r"broker_((read_|write_)?url|transport|transport_options|pool_limit|use_ssl)|result_backend", None),
    (r"worker_(disable_rate_limits|hijack_root_logger|(task_)?log_format)", None),
    (r"worker_(log_color|redirect_stdouts.*)", "what a task prints is its log"),
    (r"worker_concurrency|worker_autoscaler", "a node runs a task for each of its --cpus; for tasks that wait, "
                                              "set concurrency in [tool.pytasks]"),
    (r"worker_pool", "each task has a process, unless you set concurrency in [tool.pytasks]"),
    (r"worker_.*prefetch.*|worker_eta_task_limit", "the cluster gives a node tasks when it has room"),
    (r"worker_max_memory_per_child", "use --task-max-memory of the nodes, which fails a task that exceeds it"),
    (r"worker_max_tasks_per_child", "the nodes decide when to replace a process"),
    (r"worker_send_task_events|task_send_sent_event|event_.*", "use the dashboard or `pytasks events`"),
    (r"worker_.*shutdown.*", "use `pytasks node drain`"),
    (r"worker_.*|control_.*", "there are no Celery workers"),
    (r"beat_(enable_)?remote_control.*", "use `pytasks schedule`"),
    (r"broker_connection_.*|task_publish_retry.*", 'set broker_transport_options = {"wait": SECONDS}'),
    (r"broker_.*|task_default_(delivery_mode|queue_type)|task_create_missing_queue_.*", "there is no broker"),
]

# The same for the settings that have no effect if the cluster also stores the results.
BACKEND_SETTINGS = [
    (r"result_(failure_|chord_)?expires", "use --keep-finished of the nodes (24 h by default)"),
    (r"result_chord_.*", "chords do not poll"),
    (r"result_(backend_.*|exchange.*|persistent|compression)|(redis|database|cache|cassandra|s3|gcs|azureblockblob|"
     r"couchbase|arangodb|mongodb|cosmosdbsql|elasticsearch)_.*", "the cluster stores the results"),
]

TRANSPORT_OPTIONS = {"wait", "priority_steps"}  # those that work

# Signals of parts of Celery's worker that the cluster does not have.
SILENT_SIGNALS = ("heartbeat_sent", "eventlet_pool_started", "eventlet_pool_apply", "worker_before_create_process")


def report(app: Any, options: Mapping[str, Any], has_shared_pool: bool) -> List[str]:
    """Returns lines for the install. They name settings, but not their values, which may be secret."""
    lines = backend(app) + without_effect(app, options, has_shared_pool) + unknown(app)
    return lines + worker_parts(app) + routing(app, options)


def backend(app: Any) -> List[str]:
    url = app.backend_cls or app.conf.result_backend
    if not url:
        return ["there is no result_backend, so get() and chords do not work; to use them, set it to pytasks://"]
    if not _client.is_our_url(url):
        return ["result_backend is not pytasks://, so results go to that backend, which must keep running"]
    return []


def without_effect(app: Any, options: Mapping[str, Any], has_shared_pool: bool) -> List[str]:
    rules = SETTINGS + ([] if backend(app) else BACKEND_SETTINGS)
    if has_shared_pool:
        is_replaced = options.get("concurrency") is not None
        rules = [("worker_(pool|concurrency)", "concurrency of the pack replaces it" if is_replaced else None), *rules]
    names: Dict[str, List[str]] = {}  # by advice
    for name, default in sorted(DEFAULTS.items()):
        advice = next((advice for pattern, advice in rules if re.fullmatch(pattern, name)), None)
        if advice and not is_same(app.conf.get(name, default), default):
            names.setdefault(advice, []).append(name)
    for key in sorted(set(app.conf.broker_transport_options or ()) - TRANSPORT_OPTIONS):
        advice = "the tasks of a lost node move at once" if key == "visibility_timeout" else "there is no broker"
        names.setdefault(advice, []).append("broker_transport_options[%r]" % key)
    return ["%s %s no effect: %s" % (", ".join(found), "has" if len(found) == 1 else "have", advice)
            for advice, found in names.items()]


def unknown(app: Any) -> List[str]:
    """Reports the settings and the options of tasks that this Celery defines and the application sets, but that are
    newer than the lists above. Names that Celery does not define are the application's own."""
    known = "|".join([*KNOWN_SETTINGS, *(pattern for pattern, _ in SETTINGS + BACKEND_SETTINGS)])
    found = [
        "the setting " + name for name, default in sorted(DEFAULTS.items())
        if not re.fullmatch(known, name) and not is_same(app.conf.get(name, default), default)
    ]
    # Methods and properties are no options. One that follows a setting counts only if a task has its own value.
    defaults = {name: value for name, value in vars(Task).items() if not hasattr(type(value), "__get__")}
    defaults.update((name, app.conf.get(setting)) for name, setting in Task.from_config)
    for name, default in sorted(defaults.items()):
        if name not in KNOWN_OPTIONS and not name.startswith("_"):
            tasks = sorted(
                task.name for task in app.tasks.values()
                if not task.name.startswith("celery.") and not is_same(getattr(task, name), default)
            )
            found += ["the option %s of %s" % (name, some(tasks))] if tasks else []
    return ["pytasks does not know %s, so it may have no effect: test it, or upgrade pytasks" % one for one in found]


def is_same(value: Any, default: Any) -> bool:
    return bool(value == default or hasattr(default, "total_seconds") and value == default.total_seconds())


def worker_parts(app: Any) -> List[str]:
    """Reports code of the application that only Celery's own worker would run, or would run at other times."""
    lines = []
    if any(not step.__module__.startswith("celery.") for step in [*app.steps["worker"], *app.steps["consumer"]]):
        lines.append("bootsteps (app.steps) have no effect: use the signal worker_process_init")
    own_strategy = sorted(task.name for task in app.tasks.values() if task.Strategy != Task.Strategy)
    if own_strategy:
        lines.append("the Strategy of %s has no effect" % some(own_strategy))
    has_limits = app.conf.task_time_limit or app.conf.task_soft_time_limit or any(
        task.time_limit or task.soft_time_limit for task in app.tasks.values()
    )
    if has_limits and re.search("thread|solo", str(app.conf.worker_pool)):
        lines.append("the cluster enforces time limits, which the worker_pool of this application ignores")
    if re.search("gevent|eventlet", str(app.conf.worker_pool)):
        lines.append("tasks run in threads, and nothing patches the standard library for gevent or eventlet")
    silent = [name for name in SILENT_SIGNALS if has_receivers(name)]
    if silent:
        lines.append("the cluster never sends the signal %s" % ", ".join(silent))
    if has_receivers("worker_ready"):
        lines.append("worker_ready is sent in every worker process, before its first task, and not once for a machine")
    return lines


def has_receivers(name: str) -> bool:
    return hasattr(signals, name) and getattr(signals, name).has_listeners()


def routing(app: Any, options: Mapping[str, Any]) -> List[str]:
    lines = []
    anywhere = sorted(_options.known_queues(app) - {app.conf.task_default_queue})
    if anywhere and "queues" not in options:
        lines.append("the tasks of all queues (%s) share all nodes; to keep them apart, give the labels of their nodes "
                     "under queues in [tool.pytasks]" % some(anywhere))
    if "priorities" not in options:
        is_rabbit = "max" in _options.priority_order(app, options)
        order, other = ("last, as with RabbitMQ", "redis") if is_rabbit else ("first, as with Redis", "rabbitmq")
        lines.append('priority 0 goes %s; for the opposite, set priorities = "%s" in [tool.pytasks]' % (order, other))
    limited = sorted(name for name, task in app.tasks.items() if task.rate_limit and not name.startswith("celery."))
    if limited and not app.conf.worker_disable_rate_limits:
        lines.append("the rate_limit of %s applies to the whole cluster, not to each worker" % some(limited))
    return lines


def some(names: List[str]) -> str:
    return ", ".join(names[:5]) + (" and %d more" % (len(names) - 5) if len(names) > 5 else "")


READ = r"""(?:\.get\(|\[|\.)\s*["']?(?:celery_)?(broker_url|result_backend)\b(?!["']?\]?\s*=)"""
DIRECT = re.compile(r"redis[\w.]*\.from_url\(\s*(?:url=)?[\w.]*?" + READ, re.IGNORECASE)
FALLBACK = re.compile(r"\bconf" + READ, re.IGNORECASE)
OWN_SETTING = re.compile(r"""\(\s*["']((?!broker_)[a-z_]+_url)["']""")  # as in conf.get("singleton_backend_url")
BROKER_URL = re.compile(r"\w*broker(_\w*ur[li])?", re.IGNORECASE)
SCHEME = re.compile(r"""["'][(^]*(rediss?|sentinel|(py)?amqps?|sqs)\b""")  # at the start of a string or a pattern
NOT_READ = ("celery", "kombu", "pytasks", "__main__", "__mp_main__")
MAX_SOURCE = 1 << 20  # how much of a file is read, in bytes


def report_sources(app: Any) -> List[str]:
    """Finds code that expects another broker. It does not fail when it is imported, so the install reads its source."""
    lines = []
    for path, module in sources(app).items():
        try:
            with open(path, "rb") as file:
                text = file.read(MAX_SOURCE).decode(errors="replace")
        except OSError:
            continue
        lower = text.lower()
        if "redis" in lower:
            lines += redis_user(app, module, text)
        numbers = scheme_tests(text) if "broker" in lower and SCHEME.search(text) else []
        if numbers:
            lines.append("%s tests the scheme of the broker's URL in line %s: check what it does with pytasks://" % (
                module, some([str(number) for number in numbers])
            ))
    return lines


def redis_user(app: Any, module: str, text: str) -> List[str]:
    """Reports a module that takes the URL of the broker or of the result backend for that of Redis, as many add-ons do
    unless they have a URL of their own."""
    own = sorted(set(OWN_SETTING.findall(text)))
    read = sorted({name.lower() for name in DIRECT.findall(text) + (FALLBACK.findall(text) if own else [])})
    # Only the attributes of conf follow CELERY_BROKER_URL and CELERY_RESULT_BACKEND.
    urls = [getattr(app.conf, name, None) or app.conf.get(name.upper()) for name in own + read] if read else []
    has_redis = any(str(url).startswith(("redis", "sentinel", "unix")) for url in urls)
    if has_redis or not any(map(_client.is_our_url, urls)):
        return []
    return ["%s takes %s for the URL of Redis, which pytasks:// is not: keep a Redis running, and %s" % (
        module, " or ".join(read), "set %s to its URL" % " or ".join(own) if own else "give this code its URL"
    )]


def scheme_tests(text: str) -> List[int]:
    """Returns the lines that compare the broker's URL, or a variable that was made from it, with another broker's
    scheme. There are none if one such test knows pytasks."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # the import has already shown them
            nodes = list(ast.walk(ast.parse(text)))
    except (SyntaxError, ValueError, RecursionError):
        return []
    derived: Set[str] = set()

    def has_url(node: ast.AST) -> bool:
        return any(BROKER_URL.fullmatch(word) or word in derived for word in words_of(node))

    for assignment in sorted((node for node in nodes if isinstance(node, ast.Assign)), key=lambda node: node.lineno):
        if has_url(assignment.value):
            derived.update(target.id for target in assignment.targets if isinstance(target, ast.Name))
    numbers = set()
    for node in nodes:
        is_search = isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("startswith", "match", "search")
        if (is_search or isinstance(node, ast.Compare)) and has_url(node):
            texts = [repr(part.value) for part in ast.walk(node) if isinstance(part, ast.Constant)]
            if any("pytasks" in one for one in texts):
                return []
            if any(map(SCHEME.match, texts)):
                numbers.add(node.lineno)
    return sorted(numbers)


def words_of(tree: ast.AST) -> List[str]:
    """Returns the names, attributes and strings in an expression."""
    words = (getattr(node, field, None) for node in ast.walk(tree) for field in ("id", "attr", "value"))
    return [word for word in words if isinstance(word, str)]


def sources(app: Any) -> Dict[str, str]:
    """Returns the names of the imported modules by their files, and those of the scheduler, which only beat imports."""
    found = {}
    scheduler = re.split("[.:]", str(app.conf.beat_scheduler))[0]
    spec = importlib.util.find_spec(scheduler) if scheduler.isidentifier() and scheduler not in sys.modules else None
    for folder in spec and spec.submodule_search_locations or ():
        found.update({str(path): scheduler for path in sorted(Path(folder).glob("*.py"))})
    for name, module in list(sys.modules.items()):
        # Reading an attribute in the usual way would run the code of a lazy module.
        is_module = issubclass(type(module), type(sys))
        path = object.__getattribute__(module, "__dict__").get("__file__") if is_module else None
        if isinstance(path, str) and path.endswith(".py") and name.split(".")[0] not in NOT_READ:
            found[path] = name
    return found
