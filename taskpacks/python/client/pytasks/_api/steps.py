"""The steps of workflows. In the block of a workflow, a step stands for its result, which is not known yet. See
_api/workflow.py.

People will treat a step like its result. Where that cannot work, the errors say what to write instead."""

import asyncio
import json
import os
from typing import Optional
from urllib.parse import urlencode

from .._base.json_text import JSONError
from .._calls.future import TaskFuture
from .._calls.received import program_line
from .._values.failures import TaskFailed
from .function import block

FUTURE = ("args", "done", "id", "info", "logs", "progress", "stack", "status", "url")  # what steps have from TaskFuture


class Placeholder:
    """Stands for a value. placeholder["key"] and placeholder[0] stand for a part of it."""

    _path: tuple = ()  # the keys and indexes that lead to the part
    _short = "step"  # what the examples in errors call it

    def _named(self):
        """Returns what errors call the whole value."""
        raise NotImplementedError

    def _part(self, path):
        """Returns the placeholder for a part of the value."""
        raise NotImplementedError

    def _reference(self):
        """Returns the JSON that stands for the value in the arguments of a step."""
        raise NotImplementedError

    def _advise(self, advice):
        """Returns the error for code that needs the value. advice may contain %s for the placeholder."""
        example = self._short + "".join("[%r]" % (key,) for key in self._path)
        return TypeError("%s is not known before the workflow runs: %s" % (self._named(), advice.replace("%s", example)))

    def __repr__(self):
        return "<%s>%s" % (self._named(), "".join("[%r]" % (key,) for key in self._path))

    def __getitem__(self, key):
        if isinstance(key, str) or type(key) is int and key >= 0:
            return self._part(self._path + (key,))
        raise self._advise("%s[...] takes a text or a number from 0. For other parts, pass %s to a task")

    def __getattr__(self, name):
        if name.startswith("_"):  # for example, numpy and IPython look for methods
            raise AttributeError(name)
        raise AttributeError("%s has no attribute %s: for a part of it, write %s[%r]" % (self, name, self._short, name))

    def __eq__(self, other):
        return self is other if isinstance(other, Placeholder) else Condition(self, other)

    __hash__ = object.__hash__

    def __bool__(self):
        raise self._advise("instead of `if`, write f.options(when=%s).submit(...), which runs f only if it is true")

    def __iter__(self):
        raise self._advise(
            "to run f for each item, write f.map(%s). To work with all items, pass it to a task, as in f.submit(%s). The"
            " first item is %s[0]"
        )

    def __len__(self):
        raise self._advise("to count its items, pass it to a task, as in f.submit(%s)")

    def __contains__(self, _):
        raise self._advise("to search in it, pass it to a task, as in f.submit(%s)")

    def _compute(self, *_):
        raise self._advise("to compute with it, pass it to a task, as in f.submit(%s)")

    __ne__ = __lt__ = __le__ = __gt__ = __ge__ = _compute  # type: ignore[assignment]
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __rtruediv__ = _compute
    __floordiv__ = __rfloordiv__ = __mod__ = __rmod__ = __pow__ = __rpow__ = __matmul__ = __rmatmul__ = _compute
    __and__ = __rand__ = __or__ = __ror__ = __xor__ = __rxor__ = __neg__ = __pos__ = __invert__ = __abs__ = _compute
    __int__ = __float__ = __complex__ = __index__ = __round__ = _compute


class Step(Placeholder):
    """A step of a workflow. Inside the block, it stands for its result: pass it, or a part such as step["id"], to other
    calls. After the block, it is like the future of a task: result() waits for the result and returns it.

    The result of map is a list. The result of a step that was skipped is None.
    """

    def __init__(self, workflow, name, request=None, line=""):
        """request is the step as a Submission, and line says where the program has made it."""
        self.name, self._workflow, self._request, self._line = name, workflow, request, line
        self._future = None

    def _named(self):
        return "step %s" % self.name

    def _part(self, path):
        return Part(self, path)

    def _advise(self, advice):
        if self._workflow._id:
            return TypeError("the step %s is not its result: call result() first" % self.name)
        return super()._advise(advice)

    def _reference(self, path=()):
        owner = self._workflow
        if not owner.is_open or block.get() is not owner:
            use = "pass its result()" if owner._id else "make the call in the same block"
            raise JSONError("is a step of the workflow %s, and only its other steps can take it: %s" % (owner.name, use))
        return {"$from": self.name, "path": pointer(path)} if path else {"$from": self.name}

    @property
    def error(self):
        """The error of the step as text, such as "ValueError: no orders", or "" if the step has not failed. Pass it to a
        step that runs after a failure: alarm.options(when="failure").submit(step.error)."""
        return StepError(self)

    @property
    def future(self) -> TaskFuture:
        """The TaskFuture of the step's task, for example for concurrent.futures.wait. It changes if the step runs
        again."""
        owner = self._workflow
        if owner._id is None and owner.is_open:
            raise RuntimeError(
                "the step %s has not run: the workflow %s starts at the end of its block. Until then, pass the step itself"
                " to other tasks" % (self.name, owner.name)
            )
        if owner._id is None:
            raise RuntimeError("the step %s has not run: %s" % (self.name, owner._state))
        if not owner._tasks:
            owner._ask("?results=0")
        if self._future is None or self._future.id != owner._tasks[self.name]:
            self._future = TaskFuture(owner._cluster._queue, id=owner._tasks[self.name])
            self._future.queue.watcher.add([self._future])
        return self._future

    def result(self, timeout: Optional[float] = None):
        """Waits for the step and returns its result. Raises a TaskFailed if it failed."""
        error = self.exception(timeout)
        if error is not None:
            raise error
        return self.future.result()

    def exception(self, timeout: Optional[float] = None):
        """Waits for the step and returns its exception, or None. For a step from map, it is the exception of one of
        the calls that failed."""
        return self._cause(self.future.exception(timeout))

    def _cause(self, error):
        """Returns the exception of a failed part if error only says that some have failed."""
        if getattr(error, "reason", "") != "parts":
            return error
        query = urlencode({"workflow": self._workflow.id, "step": self.name, "status": "FAILURE", "limit": 2})
        queue = self._workflow._cluster._queue
        failed = [task["id"] for task in queue.nodes.request("GET", "/task?" + query)["items"] if "part" in task]
        if not failed:
            return error
        part = TaskFuture(queue, id=failed[0])
        queue.watcher.add([part])
        return part.exception()

    def __await__(self):
        return self._wait().__await__()

    async def _wait(self):
        try:
            return await self.future
        except TaskFailed as err:
            error = err
        raise await asyncio.get_running_loop().run_in_executor(None, self._cause, error)

    def __getattr__(self, name):
        if name in FUTURE:
            return getattr(self.future, name)
        if not name.startswith("_") and hasattr(TaskFuture, name):
            raise AttributeError("a step has no %s, but its future has: write step.future.%s" % (name, name))
        return super().__getattr__(name)

    def __dir__(self):
        return sorted({*super().__dir__(), *FUTURE})


class Part(Placeholder):
    """A part of the result of a step."""

    def __init__(self, step, path):
        self._step, self._path = step, path

    def _named(self):
        return self._step._named()

    def _part(self, path):
        return Part(self._step, path)

    def _reference(self):
        return self._step._reference(self._path)


class StepError(Placeholder):
    """The error of a step, as text."""

    _short = "step.error"

    def __init__(self, step):
        self._step = step

    def _named(self):
        return "the error of " + self._step._named()

    def _advise(self, advice):
        if self._step._workflow._id:
            return TypeError("the workflow has started: call exception() of the step %s" % self._step.name)
        return super()._advise(advice)

    def _part(self, path):
        raise TypeError("%s is a text, which has no parts" % self._named())

    def _reference(self):
        return {**self._step._reference(), "error": True}


def line_of_caller():
    """Returns the line of the program that has called this package."""
    file, line, _ = program_line()
    return "%s, line %d" % (os.path.basename(file), line)


# ---- Options and arguments ----


class Condition:
    """The comparison of a placeholder with a value, for the option when."""

    def __init__(self, placeholder, value):
        self.placeholder, self.value = placeholder, value

    def __repr__(self):
        return "%r == %r" % (self.placeholder, self.value)

    def __bool__(self):
        raise self.placeholder._advise("instead of `if`, write f.options(when=%%s == %r).submit(...)" % (self.value,))


class Item(Placeholder):
    """In the arguments of map, item stands for the item of each call, and item["id"] for a part of it:

    charge.map(orders, order=item["id"], amount=item["total"])
    """

    _short = "item"

    def __init__(self, path=()):
        self._path = path

    def _named(self):
        return "item of map"

    def _part(self, path):
        return Item(path)

    def _reference(self):
        return {"$item": pointer(self._path)}


item = Item()


def pointer(path):
    """Returns a JSON pointer."""
    return "".join("/" + str(key).replace("~", "~0").replace("/", "~1") for key in path)


def condition(when):
    """Converts the option when to what the API expects."""
    if isinstance(when, Condition):
        return {**when.placeholder._reference(), "equals": when.value}
    if isinstance(when, Placeholder) and not isinstance(when, Item):
        return when._reference()
    if isinstance(when, str) and when in ("failure", "always"):
        return when
    raise TypeError(
        'when=%r: use a step, a comparison such as step["status"] == "open", "failure" or "always". If you know the'
        " value already, use an ordinary `if`" % (when,)
    )


def refuse_texts(arguments, placeholders):
    """Raises an error if a text was made with a placeholder, for example with an f-string. arguments are JSON."""
    for placeholder in placeholders if "<step " in arguments or "<item " in arguments else ():
        if json.dumps(repr(placeholder))[1:-1] in arguments:
            raise JSONError(
                "a text in the arguments contains %r instead of its result, which is not known yet: pass it to the task,"
                " and make the text there" % placeholder
            )


Step.__module__ = Item.__module__ = "pytasks"
