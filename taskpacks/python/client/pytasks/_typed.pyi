"""What editors and type checkers see instead of functions that run on the cluster. Programs do not load
this file."""

# mypy: disable-error-code="misc"
# The overloads of task overlap: the first one that fits counts.
import datetime
from typing import (
    Any, AsyncIterator, Callable, Coroutine, Generator, Generic, Iterable, Iterator, List, Literal, Mapping, Optional,
    Protocol, Sequence, Type, TypeVar, Union, overload
)
from typing_extensions import ParamSpec

from ._future import TaskFuture
from ._items import TaskItems
from ._map import TaskMap

P = ParamSpec("P")
Here = TypeVar("Here")  # what a function returns if it runs here
R = TypeVar("R")  # what callers get from the cluster
T = TypeVar("T")
Time = Union[float, str, datetime.timedelta]
Failure = Union[Type[BaseException], Literal["error", "timeout", "memory", "crash", "worker_lost"]]

class Future(TaskFuture, Generic[R]):
    """The future of a task. In the block of a workflow, it is a Step."""
    name: str
    future: TaskFuture
    def result(self, timeout: Optional[float] = None) -> R: ...
    def __await__(self) -> Generator[Any, None, R]: ...
    def __getitem__(self, key: Union[str, int]) -> Any: ...

class Results(TaskMap, Generic[R]):
    def __iter__(self) -> Iterator[R]: ...
    def __next__(self) -> R: ...
    def __aiter__(self) -> AsyncIterator[R]: ...
    async def __anext__(self) -> R: ...
    # These are for the steps of workflows.
    name: str
    future: TaskFuture
    def result(self, timeout: Optional[float] = None) -> List[R]: ...
    def __getitem__(self, key: Union[str, int]) -> Any: ...

Later = Union[Future[Any], Results[Any]]  # the result of another step, in a workflow

class Remote(Generic[R]):
    def stream(self, *args: Any, **kwargs: Any) -> TaskItems:
        """Runs a generator function on the cluster, and yields its items as they come."""
    def map(
        self, *iterables: Union[Iterable[Any], Future[Any]], ordered: Any = True, errors: Any = "raise",
        unpack: Any = False, window: Any = ..., progress: Any = None, **same: Any
    ) -> Results[R]:
        """Runs the task on the cluster for every item, and yields the results. Other named arguments go to
        every call, and so do these if the function has a parameter with that name."""
    def options(
        self: T, *, priority: int = ..., delay: Time = ..., eta: Union[datetime.datetime, Time] = ..., timeout: Time = ...,
        expires: Union[Time, datetime.datetime] = ..., deadline: Union[Time, datetime.datetime] = ...,
        cache: Union[bool, Time] = ...,
        max_attempts: int = ..., retry_on: Union[Failure, Sequence[Failure]] = ..., retry: Mapping[str, Any] = ..., id: str = ...,
        tags: Union[str, Sequence[str]] = ...,
        where: Mapping[str, str] = ..., cpu: Union[float, str] = ..., memory: Union[int, str] = ..., gpu: int = ..., release: str = ...,
        limit: Mapping[str, Any] = ...,
        ordered: bool = ..., errors: Literal["raise", "return", "skip"] = ..., unpack: bool = ..., window: int = ..., progress: bool = ...,
        name: str = ..., after: Any = ..., when: Any = ..., on_failure: Literal["stop", "continue"] = ...
    ) -> T:
        """Returns the task with other options for its calls, such as timeout="5m" or gpu=1. The last four are for
        steps: see workflow. The five before them are for map."""

class Function(Remote[R], Generic[P, Here, R]):
    """A function with @task."""
    __name__: str
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Here: ...
    def remote(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function on the cluster and returns its result."""
    # In a workflow, other steps can be arguments. If the first argument is none, and not all have names, only the first
    # overload fits: then checkers accept parts of steps, but not whole ones.
    @overload
    def submit(self, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        """Starts the function on the cluster and returns a future."""
    @overload
    def submit(self, step: Later, *args: Any, **kwargs: Any) -> Future[R]: ...
    @overload
    def submit(self, **kwargs: Any) -> Future[R]: ...

class Decorator(Protocol):
    @overload
    def __call__(self, fn: Callable[P, Coroutine[Any, Any, R]]) -> Function[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, fn: Callable[P, Iterator[R]]) -> Function[P, Iterator[R], List[R]]: ...
    @overload
    def __call__(self, fn: Callable[P, AsyncIterator[R]]) -> Function[P, AsyncIterator[R], List[R]]: ...
    @overload
    def __call__(self, fn: Callable[P, R]) -> Function[P, R, R]: ...

@overload
def task(fn: Callable[P, Coroutine[Any, Any, R]]) -> Function[P, Coroutine[Any, Any, R], R]: ...
@overload
def task(fn: Callable[P, Iterator[R]]) -> Function[P, Iterator[R], List[R]]: ...
@overload
def task(fn: Callable[P, AsyncIterator[R]]) -> Function[P, AsyncIterator[R], List[R]]: ...
@overload
def task(fn: Callable[P, R]) -> Function[P, R, R]: ...
@overload
def task(
    *, timeout: Time = ..., max_attempts: int = ..., protected: bool = False, name: str = ..., secrets: Sequence[str] = (),
    cpu: float = ..., memory: Union[int, str] = ..., gpu: int = ..., where: Mapping[str, str] = ...,
    retry_on: Union[Failure, Sequence[Failure]] = ..., expires: Time = ..., deadline: Time = ...,
    cache: Union[bool, Time] = ..., version: Union[int, str] = ...
) -> Decorator:
    """Makes a function a task. You can still call it as before, and f.remote(...) runs it on the cluster.

    timeout limits each attempt: seconds, a timedelta, or text such as "30s" or "1m30s".
    expires is how long a task waits before it is revoked, and deadline limits all attempts together.
    max_attempts limits how often the task is tried, and retry_on after which failures.
    protected requires callers to have a token that allows this task.
    name replaces the name of the function.
    secrets lists the environment variables that the task needs.
    cpu, memory, gpu and where say what it needs of a node: 2, "4GB", 1 or {"zone": "eu"}.
    """
