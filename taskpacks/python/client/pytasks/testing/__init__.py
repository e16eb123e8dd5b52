"""Runs tasks in the process of a unit test, without a cluster.

    from pytasks.testing import eager

    with eager() as tasks:
        checkout(order)  # calls charge.submit(order.id, 120)
    assert [call.args for call in tasks.calls_of(charge)] == [{"order": 1, "amount": 120}]

pytest has the fixture eager_tasks, and unittest the mixin EagerTasks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

if TYPE_CHECKING:
    from ._records import RecordedCall

__all__ = ["Eager", "EagerTasks", "eager"]


class Eager:
    """The eager mode, as eager returns it. Use it in a with statement, or call start and stop."""

    def __init__(self, run: bool = True, hooks: bool = True) -> None:
        from ._node import Node  # pytest loads this package in every run, also if no test needs it

        self._node = Node(run, hooks)

    def start(self) -> Eager:
        """Takes the place of every cluster, in all threads, until stop."""
        self._node.start()
        return self

    def stop(self) -> None:
        """Ends the eager mode. It raises a ClusterError if a call was refused and the program has not noticed."""
        self._node.stop(complain=True)

    def __enter__(self) -> Eager:
        return self.start()

    def __exit__(self, kind: object, *_: object) -> None:
        self._node.stop(complain=kind is None)

    @property
    def calls(self) -> list[RecordedCall]:
        """All calls so far, also those that tasks have made, oldest first."""
        return list(self._node.records.values())

    def calls_of(self, task: Any) -> list[RecordedCall]:
        """Returns the calls of a function with @task, a task of the cluster, or a type such as "shop.main.pay"."""
        wanted = self._node.tasks.resolve(task)
        return [call for call in self.calls if call._code is wanted]

    def run(self) -> None:
        """Runs the calls that run=False has held back, and those that they make."""
        self._node.run_ready()

    def define(self, type: str, function: Callable[..., Any]) -> None:
        """Makes a function answer the calls of a type, such as "billing.main.charge". Use it for a pack whose code the
        test does not have, or to replace a task."""
        self._node.tasks.define(type, function)


def eager(*, run: bool = True, hooks: bool = True) -> Eager:
    """Returns a context manager in which submit, remote, stream and map run tasks at once, in this process. Arguments,
    results and exceptions are checked and converted as by a node. Nothing contacts a cluster, or starts one.

    With run=False, calls are checked and recorded, but run only when you call run() or wait for a result.
    With hooks=False, the functions with @on_worker_start and @around_task do not run.
    """
    return Eager(run, hooks)


class EagerTasks:
    """A mixin for the TestCase of unittest or Django, to be named before it. Each test gets a new Eager as self.tasks.
    Tasks in setUpClass and setUpTestData are eager, too."""

    eager_options: dict[str, bool] = {}  # the arguments of eager
    tasks: Eager

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for base in cls.__mro__[1:cls.__mro__.index(EagerTasks)]:
            if base.__module__ == "unittest.case":  # its methods would hide ours, and tasks would go to a real cluster
                raise TypeError("%s: name EagerTasks before the TestCase among its base classes" % cls.__name__)

    @classmethod
    def setUpClass(cls) -> None:
        cls.tasks = eager(**cls.eager_options).start()
        getattr(cls, "addClassCleanup")(cls.tasks.stop)
        getattr(super(), "setUpClass")()

    def run(self, result: Any = None) -> Any:
        self.tasks = eager(**self.eager_options).start()
        getattr(self, "addCleanup")(self.tasks.stop)  # so that its error belongs to the test
        try:
            return getattr(super(), "run")(result)
        finally:
            self.tasks._node.stop(complain=False)  # a test that is skipped has no cleanup
