"""Makes the same calls on a node and in eager mode, and compares their values, errors and warnings."""

import asyncio
import concurrent.futures
import inspect
import os
import re
import sys
import tempfile
import uuid
import warnings

from pytasks import File, TaskFailed, cluster
from pytasks._calls import received
from pytasks.testing import eager

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "lab"))
import main as lab  # noqa: E402

FAST = {"initial": 0.001}
TRACE = "00-%s-%s-01" % ("a" * 32, "b" * 16)


def cases(t):
    """Yields the name of each case, and a function that returns a value or a future. t has the tasks."""
    for fn in lab.TYPED:
        for value in lab.VALUES:
            yield "%s(%r)" % (fn.__name__, value), lambda: t(fn.__name__).submit(value)
    for index, value in enumerate(lab.VALUES):
        yield "gives %r" % (value,), lambda: t("gives").submit(index)
        yield "exactly %r" % (value,), lambda: t("exactly").submit(value)
    for args, named in [((), {}), ((1, "x", 2, 3), {"c": 2, "a": True}), ((1, "x", "y"), {}), ((1,), {"d": 1})]:
        yield "variadic %r %r" % (args, named), lambda: t("variadic").submit(*args, **named)
    yield "typo", lambda: t("child").submit(y=1)
    yield "large", lambda: t("size").remote(b"x" * (3 << 20))[1]
    yield "large exact", lambda: t("exactly").remote(b"x" * (3 << 20))[1] == b"x" * (3 << 20)
    yield "file", lambda: (lambda f: (f.name, f.size, f.sha256, f.read_text()))(t("upper").remote(File("in.txt")))
    for how in lab.errors():
        yield "fails " + how, lambda: t("fails").submit(how, 3 if how == "retry" else 1000)
        yield "retries " + how, lambda: t("fails").options(retry=FAST).submit(how)
        yield "recovers " + how, lambda: t("fails").options(retry=FAST, retry_on=[LookupError]).submit(how, 2)
        yield "picky " + how, lambda: t("picky").options(retry=FAST).submit(how)
        yield "never " + how, lambda: t("fails").options(retry_on=[]).submit(how)
    yield "asks in vain", lambda: t("fails").submit("retry")
    yield "timeout", lambda: t("slow").options(timeout=0.05, max_attempts=2, retry=FAST).submit(0.3)
    for options in [
        {"priority": 10}, {"id": "a b"}, {"tags": [""]}, {"where": {"a": 1}}, {"max_attempts": 0}, {"gpu": -1},
        {"retry": {"facter": 2}}, {"retry": {"factor": 0}}, {"limit": {"running": 1}}, {"delay": 9, "expires": 1},
        {"lost_after": 14}, {"lost_after": "25h"},
        {"limit": {"key": "k", "rate": "fast"}}, {"timeout": 0}, {"traceparent": "00-1"}, {"after": ["a b"]},
        {"after": 3}, {"priority": 0, "tags": "t", "delay": 0.001, "traceparent": TRACE}, {"retry": {"on": "a b"}},
    ]:
        yield "options %r" % options, lambda: t("child").options(**options).submit(1)
    id = uuid.uuid4().hex
    yield "same id", lambda: [t("child").options(id=id).remote(x) for x in (1, 1)]
    yield "taken id", lambda: t("child").options(id=id).remote(2)
    yield "found", lambda: (lambda f: (f.args, f.status, f.parent, f.result(), f.cancel()))(cluster.task(id))
    yield "not found", lambda: cluster.task("nowhere")
    yield "after", lambda: t("child").options(after=[t("child").submit(0), id]).submit(1)
    yield "async", lambda: t("sleeps").remote(1)[::3]
    yield "await", lambda: asyncio.run(wait_for(t("takes_int"), 2))
    yield "parent", lambda: t("parent").options(traceparent=TRACE).submit(1)
    yield "child refused", lambda: t("parent").submit("x")
    yield "lost", lambda: t("loses").submit()
    yield "hook", lambda: t("hooked").submit()
    yield "generator", lambda: t("counts").submit(2)
    yield "stream", lambda: list(t("counts").stream(2)) + list(t("counts_async").stream(2))
    yield "stream fails", lambda: list(t("counts").stream(0, "own"))  # a node has items only until the task fails
    yield "stream of a list", lambda: list(t("gives").stream(lab.VALUES.index([1, 2])))
    yield "map", lambda: list(t("takes_float").map(range(3)))
    yield "map fails", lambda: list(t("fails").map(["key", "os"], errors="return"))
    yield "map refused", lambda: list(t("takes_int").map([1, "a"]))


async def wait_for(task, x):
    return await task.submit(x)


def describe(err):
    text = re.sub(r"0x[0-9a-f]+", "0x", str(err)).replace("tasks.packs.lab.", "")  # the pack's package on a node
    details = [getattr(err, key, None) for key in ("code", "reason", "errno")]
    if isinstance(err, TaskFailed):
        details.append(re.findall(r'main\.py", (line \d+, in \w+)', err.traceback))
    return [cls.__name__ for cls in type(err).__mro__], text, details


def outcome(get):
    """Returns a future, or the description of a value or an error. The warnings come with it."""
    received.shown.clear()
    with warnings.catch_warnings(record=True) as given:
        warnings.simplefilter("always")
        try:
            value = get()
            value = value if isinstance(value, concurrent.futures.Future) else repr(value)
        except Exception as err:
            value = describe(err)
    return value, [str(warning.message) for warning in given if warning.category is UserWarning]


def outcomes(t):
    """Runs one case at a time: if a node hands a waiting task back, the number of its attempt rises."""
    found = {}
    for name, call in cases(t):
        value, given = found[name] = outcome(call)
        if isinstance(value, concurrent.futures.Future):
            found[name] = outcome(value.result), value.is_queued() and value.info()["attempt"], given
    return found


def imported(name):
    return getattr(lab, name, None) or next(fn for fn in lab.TYPED if fn.__name__ == name)


def by_name(name):
    return cluster["lab.main." + name]


def compare(ways):
    differences = 0
    for t in ways:
        real = outcomes(t)
        signatures = [str(inspect.signature(by_name(fn.__name__))) for fn in [*lab.TYPED, lab.variadic]]
        with eager() as tasks:
            got = outcomes(t)
            assert signatures == [str(inspect.signature(by_name(fn.__name__))) for fn in [*lab.TYPED, lab.variadic]]
        assert len(tasks.calls) > 200, len(tasks.calls)
        for name in real:
            if got[name] != real[name]:
                differences += 1
                print("%s, %s:\n  node  %.700s\n  eager %.700s" % (t.__name__, name, real[name], got[name]))
    print("%d cases, %d differences" % (len(ways) * len(real), differences))
    return differences


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        with open("in.txt", "w") as file:
            file.write("text")
        sys.exit(compare([by_name] if "short" in sys.argv else [imported, by_name]) > 0)
