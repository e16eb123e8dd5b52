"""Prints docs/reference/python.md, from the docstrings of the package pytasks."""

import inspect
import re
import sys
from typing import Any, Iterator, List

import pytasks
from pytasks import django, testing
from pytasks._api.function import RemoteTask
from pytasks._api.schedules import Schedules
from pytasks.testing._records import RecordedCall

SECTIONS = {
    "Tasks": ["task"],
    "Calls": ["TaskFuture", "TaskMap", "TaskItems", "File"],
    "Pools": ["Executor", "Pool", "joblib_backend", "dask_get"],
    "Runs": ["run"],
    "Clusters": ["connect", "cluster", "Cluster", "local", "LocalCluster"],
    "Workflows": ["workflow", "Workflow", "Step", "item"],
    "In a running task": ["current", "Call", "progress"],
    "Hooks": ["on_worker_start", "around_task", "django.setup"],
    "Testing": ["testing.eager", "testing.Eager", "RecordedCall", "testing.EagerTasks"],
    "Exceptions": ["TaskFailed", "ClusterError", "RunCancelled", "Retry", "Permanent", "TaskStopped", "HookError"],
}
OTHER_NAMES = {"TaskTimeout", "TaskCancelled"}  # TaskStopped describes them
HELPERS = {"TYPE_CHECKING", "protect_package", "django", "testing"}  # of __init__.py
ELSEWHERE = {  # the names that are not directly in the package
    "django.setup": django.setup, "RecordedCall": RecordedCall,
    **{"testing." + name: getattr(testing, name) for name in testing.__all__},
}
CONSTRUCTED = {"Cluster", "Executor", "File", "Pool", "Retry"}  # the package creates objects of the other classes

# Members that only the package itself uses.
INTERNAL = {
    "TaskFuture.queued", "TaskFuture.refuse", "TaskFuture.is_queued", "TaskFuture.finish", "TaskFuture.fail",
    "Workflow.is_open", "testing.EagerTasks.setUpClass", "testing.EagerTasks.run",
}

INTRO = """# The Python package

These are all public names of the package `pytasks`, which needs Python 3.8 or later and nothing else.
`pytasks.__version__` is its version. To learn how to use it, read [Call tasks](../guide/calling.md).
"""

# What the docstrings leave out.
NOTES = {
    "task": "[Task options](task-options.md) lists what `task` and `options` take.",
    "cluster": "The `Cluster` that runs your tasks. `connect` and `local` change it.",
    "TaskFailed": """\
A timeout is a `TimeoutError`. You can catch your own classes, those of libraries such as `json.JSONDecodeError`, and
built-in ones such as `ExceptionGroup`. After a `StopIteration`, the error is only a `TaskFailed`.

Attributes such as `errno` are there if they are plain data and fit in 16 KiB. `id`, `url`, `type` and `reason` stay
those of the task, except for the `reason` of a `UnicodeError`. From Python 3.11 on, an uncaught error ends with the
`url`.""",
    "ClusterError": """\
If a connection breaks or the cluster has no leader, the client first repeats the request, at another node if
necessary, for as long as `wait` of [connect](#connect) allows. No task is queued twice. A future whose task is queued
fails after ten minutes without a working node; its task continues. [Errors](errors.md) lists the codes.""",
}

VARIABLES = {
    "PYTASKS_PROGRESS": "With `0`, there is no [progress display](runs.md#the-display).",
    "PYTASKS_REUSE": "With `any`, a named run [takes earlier results](runs.md#resuming) although its code has changed.",
    "PYTASKS_ADDR": "the URL of a node, or several with commas between them. The default is your current cluster, or"
    " `http://127.0.0.1:8080`",
    "PYTASKS_CONTEXT": "the name of [a remembered cluster](../guide/clusters.md) to use instead, or `none`",
    "PYTASKS_TOKEN": "a token. A node that you started on this machine needs none",
    "PYTASKS_USER": "the user to log in as. The default is `admin`",
    "PYTASKS_PASSWORD": "the user's password. With it, the client gets tokens by itself, and ignores `PYTASKS_TOKEN`",
    "PYTASKS_PASSWORD_FILE": "a file with that password",
    "PYTASKS_APPLICATION": "the [installed application](../guide/web.md#deploy) of all tasks that the program imports",
    "SSL_CERT_FILE": "your own CA certificate, if the nodes use HTTPS. `PYTASKS_CA` is only for the command line",
    "PYTASKS_PROXY": "an HTTP proxy for all nodes that are not on loopback: `http://[USER:PASSWORD@]HOST[:PORT]`",
}


def markdown(docstring: str, lists: bool = True) -> str:
    """Turns indented examples into fences, and lines that each describe an argument into a list."""
    paragraphs = []
    for text in inspect.cleandoc(docstring).split("\n\n"):
        lines = text.split("\n")
        if text.startswith("    "):
            text = "```python\n%s\n```" % "\n".join(line[4:] for line in lines)
        elif re.match(r"[\w.]+\(.*\)$", lines[0]):
            text = "```python\n%s\n```" % text
        elif lists and len(lines) > 4 and text[0].islower() and "(" not in lines[0].split()[0]:
            starts = [before.endswith(".") and line[0].islower() for before, line in zip([".", *lines], lines)]
            text = "\n".join(("- " if start else "  ") + line.strip() for start, line in zip(starts, lines))
        paragraphs.append(text)
    return "\n\n".join(paragraphs)


def signature(function: Any) -> str:
    """Leaves out the annotations, which each version of Python prints differently."""
    parameters = [
        p.replace(annotation=p.empty) for p in inspect.signature(function).parameters.values()
        if p.name not in ("self", "unknown")
    ]
    return str(inspect.Signature(parameters))


def members(prefix: str, owner: type, names: List[str]) -> Iterator[str]:
    """Yields a table of the methods and attributes."""
    rows, plain = [], []
    for name in names:
        if name.startswith("_") or prefix + "." + name in INTERNAL:
            continue
        member = getattr(owner, name)
        shown = "`%s%s`" % (name, signature(member) if inspect.isfunction(member) else "")
        if (inspect.isfunction(member) or isinstance(member, property)) and member.__doc__:
            text = re.sub(r"```python\n.*?```", "", markdown(member.__doc__, lists=False), flags=re.S)
            rows.append("| %s | %s |" % (shown, " ".join(text.split()).replace("|", "\\|")))
        else:
            plain.append(shown)
    if rows:
        yield "\n".join(["| member of `%s` | meaning |" % prefix, "|---|---|", *rows])
    if plain:
        yield "It %shas %s." % ("also " if rows else "", ", ".join(plain))


def describe(name: str) -> Iterator[str]:
    """Yields the paragraphs about a public name."""
    value: Any = ELSEWHERE.get(name) or getattr(pytasks, name)
    yield "### " + name
    if inspect.isfunction(value) or name in CONSTRUCTED:
        yield "`%s%s`" % (name, signature(value))
    if name != "cluster":
        yield markdown(value.__doc__)
    if name in NOTES:
        yield NOTES[name]
    if inspect.isclass(value):
        yield from members(name, value, list(vars(value)))
    if name == "task":
        yield from members("f", RemoteTask, ["remote", "submit", "map", "stream", "options"])
    if name == "Cluster":
        yield markdown(Schedules.__doc__ or "")
        yield from members("cluster.schedules", Schedules, list(vars(Schedules)))


def page() -> Iterator[str]:
    yield INTRO.strip()
    for title, names in SECTIONS.items():
        yield "## " + title
        for name in names:
            yield from describe(name)
    yield "## Environment variables"
    yield "\n".join(["| variable | meaning |", "|---|---|", *("| `%s` | %s |" % row for row in VARIABLES.items())])
    yield "In a task, `PYTASKS_TASK_ID`, `PYTASKS_ATTEMPT` and `PYTASKS_NODE` have the values of [current](#current)."


def main() -> None:
    public = {name for name in dir(pytasks) if not name.startswith("_")}
    missing = public - OTHER_NAMES - HELPERS - {name for names in SECTIONS.values() for name in names}
    if missing:
        sys.exit("add these names to SECTIONS: " + ", ".join(sorted(missing)))
    print("\n\n".join(page()))


if __name__ == "__main__":
    main()
